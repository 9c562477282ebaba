package sshrun

import (
	"errors"
	"os"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"

	"github.com/ncnkit/lifecycle"
)

// KeysToAuthorize returns authorized_keys lines for a newly installed system that allow a login
// with KeyFile. listed holds the site's own lines, which are validated and returned unchanged. If
// listed is empty, the result is the public key of KeyFile.
//
// The error is [lifecycle.Invalid] if the key cannot be read, if listed would lock the key out, or
// if the key has a certificate and listed is empty.
func (c Config) KeysToAuthorize(listed []string) ([]string, error) {
	key, err := readPublicPart(c.KeyFile)
	if err != nil {
		return nil, lifecycle.Invalid.Errorf("cannot read the key to authorize on a new system: %w", err)
	}
	line := strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key)))
	certified, _ := readPublicKey(c.certificateFile())
	certificate, hasCertificate := certified.(*ssh.Certificate)

	const asKey, asAuthority = false, true
	switch {
	case len(listed) == 0 && hasCertificate: // authorizing the bare key would bypass the certificate's expiry
		return nil, lifecycle.Invalid.Errorf(`the key has a certificate: list its authority as "cert-authority KEY"`)
	case len(listed) == 0:
		return []string{line}, nil
	case listsKey(listed, key, asKey):
		return listed, nil
	case hasCertificate && listsKey(listed, certificate.SignatureKey, asAuthority):
		return listed, nil
	}
	return nil, lifecycle.Invalid.Errorf("a new system would not accept the key: add %q", line)
}

func listsKey(lines []string, key ssh.PublicKey, asAuthority bool) bool {
	return slices.ContainsFunc(lines, func(line string) bool {
		listed, _, options, _, err := ssh.ParseAuthorizedKey([]byte(line))
		return err == nil && slices.Equal(listed.Marshal(), key.Marshal()) &&
			slices.Contains(options, "cert-authority") == asAuthority
	})
}

// readPublicPart returns the public part of a key file, even if the key is encrypted or only in
// the agent.
func readPublicPart(name string) (ssh.PublicKey, error) {
	text, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	signer, err := ssh.ParsePrivateKey(text)
	if err == nil {
		return signer.PublicKey(), nil
	}
	if encrypted, ok := errors.AsType[*ssh.PassphraseMissingError](err); ok && encrypted.PublicKey != nil {
		return encrypted.PublicKey, nil
	}
	return readPublicKey(strings.TrimSuffix(name, ".pub") + ".pub")
}

// certificateFile returns the path of the user certificate, which need not exist, or "".
func (c Config) certificateFile() string {
	if c.CertificateFile != "" || c.KeyFile == "" {
		return c.CertificateFile
	}
	return strings.TrimSuffix(c.KeyFile, ".pub") + "-cert.pub"
}
