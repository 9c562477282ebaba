package sshrun

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"github.com/ncnkit/lifecycle"
)

var errEncrypted = errors.New("the key is encrypted with a passphrase")

// identity holds the user name and keys for one login.
type identity struct {
	user    string
	signers []ssh.Signer // in the order in which they are offered
	agent   net.Conn     // nil without an agent
}

// closeAgentConn closes the agent connection. The agent's keys need it until the handshake is over.
func (id *identity) closeAgentConn() {
	if id.agent != nil {
		_ = id.agent.Close()
	}
}

// LoginUser returns the login name for a node, without connecting to it or consulting
// Config.Credentials. The error is [lifecycle.Invalid] if the node's address, or its settings in
// Config.ConfigFile, are unusable.
func (r *Runner) LoginUser(node lifecycle.Node) (string, error) {
	p, err := r.peerFromNode(r.base, node)
	if err != nil {
		return "", err
	}
	return cmp.Or(r.cfg.User, p.settings.get("user"), "root"), nil
}

// loadIdentity fills in id. It re-reads the keys for each connection, because keys are rotated. The
// caller must call id.closeAgentConn, even after an error.
func (r *Runner) loadIdentity(ctx context.Context, p peer, id *identity) error {
	userName := cmp.Or(r.cfg.User, r.jumpUser)
	fromFile := p.settings.get("user")
	if fromFile != "" && fromFile != localAccount().Username { // the local user is only ssh's default
		userName = fromFile
	}
	id.user = cmp.Or(userName, fromFile, "root")
	id.signers = slices.Clone(r.cfg.Signers)

	socket := r.cfg.AgentSocket
	if setting := p.settings.get("identityagent"); setting != "" && setting != "SSH_AUTH_SOCK" {
		socket = cmp.Or(p.settings.paths("identityagent")...)
	}
	agentKeys, keyErrs := id.listAgentKeys(ctx, socket) // reported only if a key is missing

	if r.cfg.KeyFile != "" {
		signer, err := r.signerFromKeyFile(r.cfg.KeyFile, agentKeys)
		if err != nil {
			return p.errorf(lifecycle.Invalid, "private key %s: %w", r.cfg.KeyFile, errors.Join(err, keyErrs))
		}
		id.signers = append(id.signers, signer)
	}
	if r.cfg.Credentials != nil {
		cred, err := r.cfg.Credentials.Credential(ctx, r.cfg.Credential)
		if err != nil {
			return p.errorf(lifecycle.KindOf(err), "credential %q: %w", r.cfg.Credential, err)
		}
		signer, err := r.parsePrivateKey([]byte(cred.Password.Reveal()))
		if err != nil {
			return p.errorf(lifecycle.Invalid, "credential %q: %w", r.cfg.Credential, err)
		}
		id.user = cmp.Or(userName, cred.Username, id.user)
		id.signers = append(id.signers, signer)
	}

	keyErrs = errors.Join(keyErrs, r.addOpenSSHKeys(p, id, agentKeys))
	if len(id.signers) == 0 {
		return p.errorf(lifecycle.Invalid, "no key to log in with: %w",
			cmp.Or(keyErrs, errors.New("configure a key file, or an SSH agent (SSH_AUTH_SOCK)")))
	}

	// Like OpenSSH, ignore an unusable certificate unless it was configured explicitly.
	certificate := r.cfg.certificateFile()
	if err := id.prependCertificateSigner(certificate); err != nil && r.cfg.CertificateFile != "" {
		return p.errorf(lifecycle.Invalid, "certificate %s: %w", certificate, err)
	}
	return nil
}

// addOpenSSHKeys adds the IdentityFiles and the agent's keys. The order is that of OpenSSH, because
// sshd disconnects after six rejected keys (MaxAuthTries). The error names files that were skipped.
func (r *Runner) addOpenSSHKeys(p peer, id *identity, agentKeys []ssh.Signer) (skipped error) {
	var inBoth, onlyInFile []ssh.Signer
	certificates := p.settings.paths("certificatefile")
	for _, name := range p.settings.paths("identityfile") {
		signer, err := r.signerFromKeyFile(name, agentKeys)
		switch {
		case errors.Is(err, fs.ErrNotExist) && strings.HasPrefix(filepath.Base(name), "id_"): // ssh's defaults
		case err != nil:
			skipped = errors.Join(skipped, fmt.Errorf("IdentityFile %s: %w", name, err))
		case findSigner(agentKeys, signer.PublicKey()) != nil:
			inBoth = append(inBoth, signer)
		default:
			onlyInFile = append(onlyInFile, signer)
		}
		certificates = append(certificates, strings.TrimSuffix(name, ".pub")+"-cert.pub")
	}

	if p.settings.get("identitiesonly") == "yes" {
		agentKeys = nil
	}
	for _, signer := range slices.Concat(inBoth, agentKeys, onlyInFile) {
		if findSigner(id.signers, signer.PublicKey()) == nil {
			id.signers = append(id.signers, signer)
		}
	}
	for _, name := range slices.Backward(certificates) {
		_ = id.prependCertificateSigner(name)
	}
	return skipped
}

// listAgentKeys connects to the agent, if there is a socket, and returns its keys and certificates.
func (id *identity) listAgentKeys(ctx context.Context, socket string) (keys []ssh.Signer, err error) {
	if socket == "" {
		return nil, nil
	}

	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
	if err != nil {
		return nil, fmt.Errorf("the SSH agent cannot be reached: %w", err)
	}
	id.agent = conn
	defer context.AfterFunc(ctx, id.closeAgentConn)()
	if keys, err = agent.NewClient(id.agent).Signers(); err != nil {
		return nil, fmt.Errorf("cannot list the keys of the SSH agent at %s: %w", socket, err)
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("the SSH agent at %s has no keys: run ssh-add", socket)
	}
	return keys, nil
}

// signerFromKeyFile returns a signer for a key file. It falls back to the agent's copy of the key
// if the file is encrypted, is a public key, or belongs to a hardware token.
func (r *Runner) signerFromKeyFile(name string, agentKeys []ssh.Signer) (ssh.Signer, error) {
	pem, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	signer, err := r.parsePrivateKey(pem)
	if err == nil {
		// Unlike OpenSSH, let a group read the key, as in a pod with fsGroup.
		if info, err := os.Stat(name); err == nil && info.Mode().Perm()&0o004 != 0 {
			return nil, fmt.Errorf("every user can read it: run `chmod 600 %s`", quoteIfNeeded(name))
		}
		return signer, nil
	}

	public, _ := readPublicPart(name)
	if signer := findSigner(agentKeys, public); signer != nil {
		return signer, nil
	}
	if errors.Is(err, errEncrypted) {
		return nil, fmt.Errorf("%w: run `ssh-add %s`", err, quoteIfNeeded(name))
	}
	return nil, err
}

// parsePrivateKey parses a PEM private key, decrypting it if necessary. It does not wrap parser
// errors, because they may quote the key.
func (r *Runner) parsePrivateKey(pem []byte) (ssh.Signer, error) {
	signer, err := ssh.ParsePrivateKey(pem)
	if errors.As(err, new(*ssh.PassphraseMissingError)) {
		if r.cfg.Passphrase.IsZero() {
			return nil, errEncrypted
		}
		signer, err = ssh.ParsePrivateKeyWithPassphrase(pem, []byte(r.cfg.Passphrase.Reveal()))
	}
	if err != nil {
		return nil, errors.New("not a private key in PEM form, or the passphrase is wrong")
	}
	return signer, nil
}

// prependCertificateSigner loads the user certificate at path, to be offered before any key.
func (id *identity) prependCertificateSigner(path string) error {
	key, err := readPublicKey(path)
	if err != nil {
		return err
	}
	cert, ok := key.(*ssh.Certificate)
	if !ok || cert.CertType != ssh.UserCert {
		return errors.New("the file does not contain a user certificate: create one with ssh-keygen -s")
	}
	signer := findSigner(id.signers, cert.Key)
	if signer == nil {
		return fmt.Errorf("the certified key %s is not among the login keys", ssh.FingerprintSHA256(cert.Key))
	}
	if signer, err = ssh.NewCertSigner(cert, signer); err != nil {
		return err
	}
	id.signers = slices.Insert(id.signers, 0, signer)
	return nil
}

func readPublicKey(path string) (ssh.PublicKey, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	key, _, _, _, err := ssh.ParseAuthorizedKey(text)
	if err != nil {
		return nil, errors.New("the file does not contain a public key") // err may quote a private key
	}
	return key, nil
}

// findSigner returns the signer of a public key, or nil. The key may be nil.
func findSigner(signers []ssh.Signer, key ssh.PublicKey) ssh.Signer {
	for _, signer := range signers {
		if key != nil && sameKey(signer.PublicKey(), key) {
			return signer
		}
	}
	return nil
}
