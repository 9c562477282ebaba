package bootsrv

import (
	"context"
	"encoding/hex"
	"net/netip"
	"strings"
	"unicode/utf8"

	"github.com/ncnkit/lifecycle"
)

// Node is a machine that boots, with the attributes of its groups merged into its own. Nodes are shared: do not change one that
// [Nodes] returned.
type Node struct {
	Name       string       // unique, an RFC 1123 label
	UID        string       // name of the node's Ignition config in /ignition/{uid}; may be empty
	Addrs      []netip.Addr // source addresses of the node's requests
	MACs       []string     // lower case, with colons: "52:54:00:12:34:56"
	UUID       string       // of its system board, lower case
	Serial     string
	Arch       string            // "x86_64" or "aarch64"; empty means unknown
	Groups     []string          // see [Inherit]
	Attributes map[string]string // "_boot_config", "_ignition", and values for templates
}

// Attributes that the server uses. Names that begin with "_" are reserved for them. An empty value means unset, so that a node
// can override the value of its group.
const (
	AttrBootConfig = "_boot_config" // "ztp:<script>" for a node that boots by ZTP
	AttrIgnition   = "_ignition"    // a file in kickstarts/, a URL or a git URL
)

// KeyKind is the kind of a key for [Nodes].Find.
type KeyKind string

// The kinds of keys.
const (
	ByName   KeyKind = "name"
	ByUID    KeyKind = "uid" // case-insensitive if the UID has the form of a UUID
	ByAddr   KeyKind = "address"
	ByMAC    KeyKind = "mac" // in any form that [NormalMAC] accepts
	ByUUID   KeyKind = "uuid"
	BySerial KeyKind = "serial"
)

// Nodes looks up nodes. Implementations are safe for concurrent use, and answer from memory, because each boot request needs a
// lookup. Package bootsrvtest has tests for implementations.
type Nodes interface {
	// Find returns the node with that key. Errors: NotFound for an unknown or malformed key, Unavailable while the nodes are
	// not loaded, Invalid for an unknown kind of key.
	Find(ctx context.Context, kind KeyKind, key string) (*Node, error)
	// All calls yield for each node, in a fixed order, until yield returns false.
	All(ctx context.Context, yield func(*Node) bool) error
}

// Maximum lengths in bytes.
const (
	maxIdentityBytes  = 128
	maxAttributeBytes = 64 << 10
)

// normalizeKeys returns n with its keys in normal form, or an Invalid error. normal does not change the caller's slices.
func (n Node) normalizeKeys() (Node, error) {
	if err := lifecycle.CheckName(n.Name); err != nil {
		return n, err
	}
	refuse := func(format string, args ...any) (Node, error) {
		return n, lifecycle.Errorf(lifecycle.Invalid, "", n.Name, format, args...)
	}
	if strings.Contains(n.Name, ".") { // it could be taken for an address
		return refuse("the name has a dot: want an RFC 1123 label such as ncn-w001")
	}
	if n.UID != "" && !isValidUID(n.UID) {
		return refuse("UID %.80q: want letters, digits and ._:- only, %d at most, and not just dots", n.UID, maxIdentityBytes)
	}
	if n.UID == "bin" {
		return refuse("UID bin: /ignition/bin is the Ignition binary")
	}
	n.UID = normalizeUID(n.UID)
	if uuid, ok := normalizeUUID(n.UUID); ok || n.UUID == "" {
		n.UUID = uuid
	} else {
		return refuse("UUID %.80q: want the form 123e4567-e89b-12d3-a456-426614174000", n.UUID)
	}
	if !isValidSerial(n.Serial) {
		return refuse("serial number %.80q: want printable ASCII without spaces around, %d bytes at most", n.Serial, maxIdentityBytes)
	}
	arch, ok := normalizeArch(n.Arch)
	if !ok {
		return refuse("architecture %.80q: want x86_64 or aarch64", n.Arch)
	}
	n.Arch = arch
	macs := make([]string, len(n.MACs))
	for i, mac := range n.MACs {
		if macs[i], ok = NormalMAC(mac); !ok {
			return refuse("invalid MAC address %.80q: want a unicast address such as 52:54:00:12:34:56", mac)
		}
	}
	addrs := make([]netip.Addr, len(n.Addrs))
	for i, addr := range n.Addrs {
		addrs[i] = normalizeAddr(addr)
		if !addr.IsValid() || addr.IsUnspecified() || addr.IsMulticast() {
			return refuse("invalid address %s: want a unicast address", addr)
		}
	}
	n.MACs, n.Addrs = macs, addrs
	return n, nil
}

// normalizeUID returns a UID in the form of a UUID (with or without dashes) in lower case, because firmware uses either case.
// Other UIDs are returned unchanged.
func normalizeUID(s string) string {
	if len(s) != 32 && len(s) != 36 {
		return s
	}
	for i := range len(s) {
		if c := s[i]; c != '-' && !isHex(c) {
			return s
		}
	}
	return strings.ToLower(s)
}

// isValidUID reports whether s can safely be the last part of a URL's path, also behind proxies.
func isValidUID(s string) bool {
	if len(s) > maxIdentityBytes || strings.Trim(s, ".") == "" {
		return false
	}
	for i := range len(s) {
		if c := s[i]; !isAlnum(c) && !strings.ContainsRune("._:-", rune(c)) {
			return false
		}
	}
	return true
}

// normalizeUUID returns a UUID (8-4-4-4-12 hexadecimal digits) in lower case. UUIDs with 32 equal digits are refused, because
// firmware uses them for "none".
func normalizeUUID(s string) (string, bool) {
	if len(s) != 36 {
		return "", false
	}
	alike := true
	for i := range len(s) {
		switch i {
		case 8, 13, 18, 23:
			if s[i] != '-' {
				return "", false
			}
		default:
			if !isHex(s[i]) {
				return "", false
			}
			alike = alike && s[i] == s[0]
		}
	}
	return strings.ToLower(s), !alike
}

// NormalMAC returns a MAC address in the form of [Node].MACs. NormalMAC accepts "52:54:00:12:34:56", "52-54-00-12-34-56",
// "5254.0012.3456" and "525400123456", in upper and lower case. Addresses of all zeros, multicast and broadcast addresses are
// refused.
func NormalMAC(s string) (string, bool) {
	var bare [12]byte
	n := 0
	for i := range len(s) {
		switch c := s[i]; {
		case c == ':' || c == '-' || c == '.':
		case !isHex(c) || n == len(bare):
			return "", false
		default:
			bare[n] = c | 0x20 // digits have that bit already
			n++
		}
	}
	var raw [6]byte
	if _, err := hex.Decode(raw[:], bare[:n]); err != nil || n != len(bare) || raw[0]&1 != 0 || raw == [6]byte{} {
		return "", false
	}
	var usual [17]byte
	for i := range raw {
		if i > 0 {
			usual[3*i-1] = ':'
		}
		copy(usual[3*i:], bare[2*i:2*i+2])
	}
	switch {
	case s == string(usual[:]):
		return s, true
	case hasValidMACSeparators(s):
		return string(usual[:]), true
	}
	return "", false
}

// hasValidMACSeparators reports whether the separators of a MAC address are at the usual positions.
func hasValidMACSeparators(s string) bool {
	for i := range len(s) {
		digit := isHex(s[i])
		switch len(s) {
		case 12:
		case 14: // 5254.0012.3456
			if digit == (i == 4 || i == 9) {
				return false
			}
		case 17: // 52-54-00-12-34-56
			if digit == (i%3 == 2) || i%3 == 2 && s[i] != s[2] {
				return false
			}
		default:
			return false
		}
	}
	return true
}

func isValidSerial(s string) bool {
	if len(s) > maxIdentityBytes || s != strings.TrimSpace(s) {
		return false
	}
	for i := range len(s) {
		if s[i] < ' ' || s[i] > '~' {
			return false
		}
	}
	return true
}

// normalizeArch returns an architecture's name in rpm, for the names of rpm and Debian. "" stays "".
func normalizeArch(s string) (string, bool) {
	switch s {
	case "", "x86_64", "aarch64":
		return s, true
	case "amd64":
		return "x86_64", true
	case "arm64", "aarm64":
		return "aarch64", true
	}
	return "", false
}

func normalizeAddr(a netip.Addr) netip.Addr { return a.Unmap().WithZone("") }

// checkAttributes returns an Invalid error for names that templates cannot use, and for values that are too long or not text.
func checkAttributes(attrs map[string]string) error {
	if len(attrs) > maxNodeAttributes {
		return attributeCountError()
	}
	for name, value := range attrs {
		switch {
		case !isIdentifier(name):
			return lifecycle.Errorf(lifecycle.Invalid, "", "",
				"attribute name %.80q: want a letter or _, then letters, digits and _", name)
		case len(value) > maxAttributeBytes:
			return lifecycle.Errorf(lifecycle.Invalid, "", "",
				"attribute %s has %d bytes, more than the limit of %d: put long text into a file", name, len(value), maxAttributeBytes)
		case !utf8.ValidString(value) || strings.ContainsRune(value, 0):
			return lifecycle.Errorf(lifecycle.Invalid, "", "", "attribute %s is not valid text", name)
		}
	}
	return nil
}

func isIdentifier(s string) bool {
	if s == "" || len(s) > maxIdentityBytes || s[0] >= '0' && s[0] <= '9' {
		return false
	}
	for i := range len(s) {
		if !isAlnum(s[i]) && s[i] != '_' {
			return false
		}
	}
	return true
}

func isHex(c byte) bool {
	return c >= '0' && c <= '9' || c >= 'a' && c <= 'f' || c >= 'A' && c <= 'F'
}

func isAlnum(c byte) bool {
	return c >= '0' && c <= '9' || c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z'
}
