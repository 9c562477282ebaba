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
	hosts  string // comma-separated patterns, or one hashed name
	key    ssh.PublicKey
}

// knownHosts holds the valid lines of a known_hosts file. We cannot use package knownhosts to read
// the file, because it rejects the whole file if one line is malformed and treats CA keys as host
// keys.
type knownHosts []knownHost

// readKnownHosts reads a known_hosts file. A missing file is treated as empty.
func readKnownHosts(path string) (knownHosts, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return parseKnownHosts(text), nil
}

// parseKnownHosts skips malformed lines, as OpenSSH does (hostfile.c).
func parseKnownHosts(text []byte) (known knownHosts) {
	for i, line := range strings.Split(string(text), "\n") {
		entry := knownHost{line: i + 1}
		fields := strings.Fields(line)
		if len(fields) == 0 {
			continue
		}
		if fields[0] == markerCA || fields[0] == markerRevoked {
			entry.marker = fields[0]
			fields = fields[1:]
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
		entry.hosts = fields[0]
		entry.key = key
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

// keysForPeer returns the host keys for the first of the peer's names that has any.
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

// findRevocationLine returns the number of the line that revokes key or, for a certificate, its key
// or CA. It returns 0 if there is none. Unlike OpenSSH, it applies a revocation to all hosts,
// regardless of which hosts the line names.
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
