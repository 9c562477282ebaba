package sshrun

import (
	"encoding/base64"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"
)

const (
	markerCA      = "@cert-authority"
	markerRevoked = "@revoked"
)

// knownHost is one line of a known_hosts file (sshd(8), SSH_KNOWN_HOSTS FILE FORMAT).
type knownHost struct {
	line   int    // counted from 1
	marker string // markerCA, markerRevoked, or "" for a host's own key
	hosts  string // patterns with commas between them, or one hashed name
	key    ssh.PublicKey
}

// knownHosts holds the readable lines of a file. Package knownhosts cannot be used to read one: it
// refuses the whole file for one damaged line, and takes the key of a CA for the key of a host.
type knownHosts []knownHost

// readKnownHosts reads a file. A missing file is empty.
func readKnownHosts(path string) (knownHosts, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return parseKnownHosts(text), err
}

// parseKnownHosts skips lines that it cannot read, as OpenSSH does (hostfile.c).
func parseKnownHosts(text []byte) (known knownHosts) {
	for i, line := range strings.Split(string(text), "\n") {
		entry, fields := knownHost{line: i + 1}, strings.Fields(line)
		if len(fields) == 0 {
			continue
		}
		if fields[0] == markerCA || fields[0] == markerRevoked {
			entry.marker, fields = fields[0], fields[1:]
		}
		if len(fields) < 3 || fields[0][0] == '#' || fields[0][0] == '@' {
			continue
		}

		blob, err := base64.StdEncoding.DecodeString(fields[2])
		if err != nil {
			continue
		}
		key, err := ssh.ParsePublicKey(blob)
		if err != nil {
			continue
		}
		entry.hosts, entry.key = fields[0], key
		if fields[1] == entry.key.Type() || slices.Contains(signatureAlgorithmsOf(entry.key), fields[1]) {
			known = append(known, entry)
		}
	}
	return known
}

// findEntries returns the lines with that marker for an address of the form "host:port".
func (k knownHosts) findEntries(marker, address string) (found knownHosts) {
	name := knownhosts.Normalize(address)
	for _, entry := range k {
		if entry.marker != marker {
			continue
		}
		if matchesHashedName(entry.hosts, name) || matchesHostPatterns(strings.Split(entry.hosts, ","), name) {
			found = append(found, entry)
		}
	}
	return found
}

// keysForPeer returns the host keys of the first of the peer's names that has any.
func (k knownHosts) keysForPeer(p peer) knownHosts {
	for _, name := range p.hostKeyLookupAddresses() {
		if found := k.findEntries("", name); len(found) > 0 {
			return found
		}
	}
	return nil
}

func (k knownHosts) containsKey(key ssh.PublicKey) bool {
	return slices.ContainsFunc(k, func(entry knownHost) bool { return sameKey(entry.key, key) })
}

// findRevocationLine returns the number of the line that revokes a key, a certificate's key or its
// CA, or
// 0. Unlike in OpenSSH, a revoked key is refused for all hosts, whatever hosts the line names.
func (k knownHosts) findRevocationLine(key ssh.PublicKey) int {
	cert, isCert := key.(*ssh.Certificate)
	for _, entry := range k {
		if entry.marker != markerRevoked {
			continue
		}
		revoked := unwrapCertificateKey(entry.key)
		if sameKey(revoked, unwrapCertificateKey(key)) {
			return entry.line
		}
		if isCert && sameKey(revoked, cert.SignatureKey) {
			return entry.line
		}
	}
	return 0
}
