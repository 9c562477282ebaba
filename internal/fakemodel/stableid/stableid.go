// Package stableid derives IDs, names and keys that look random, but are the same in each run of a
// test.
package stableid

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
)

// UUID returns the UUID that belongs to parts.
func UUID(parts ...any) string {
	h := sha256.Sum256([]byte(fmt.Sprintln(parts...)))
	return fmt.Sprintf("%x-%x-%x-%x-%x", h[0:4], h[4:6], h[6:8], h[8:10], h[10:16])
}

// HostKey returns the SSH host key of a generation of a node's operating system.
func HostKey(name string, generation int) ed25519.PrivateKey {
	seed := sha256.Sum256(fmt.Appendf(nil, "host key %s %d", name, generation))
	return ed25519.NewKeyFromSeed(seed[:])
}

// AuthorizedKey returns the public half in authorized_keys form (RFC 8709, section 4).
func AuthorizedKey(key ed25519.PrivateKey) string {
	var b []byte
	for _, part := range [][]byte{[]byte("ssh-ed25519"), key.Public().(ed25519.PublicKey)} {
		b = binary.BigEndian.AppendUint32(b, uint32(len(part)))
		b = append(b, part...)
	}
	return "ssh-ed25519 " + base64.StdEncoding.EncodeToString(b)
}

// DiskWWNAndSerial derives the WWN and the serial number of a disk from seed.
func DiskWWNAndSerial(seed ...any) (wwn, serial string) {
	id := UUID(slices.Concat([]any{"disk"}, seed)...)
	return "0x5" + strings.ReplaceAll(id, "-", "")[:15], "S" + strings.ToUpper(id[:8])
}

// PodSuffix returns five letters and digits from Kubernetes' alphabet for names (apimachinery,
// rand.SafeEncodeString).
func PodSuffix(parts ...any) string {
	const letters = "bcdfghjklmnpqrstvwxz2456789"
	sum := sha256.Sum256([]byte(fmt.Sprintln(parts...)))
	suffix := make([]byte, 5)
	for i := range suffix {
		suffix[i] = letters[int(sum[i])%len(letters)]
	}
	return string(suffix)
}
