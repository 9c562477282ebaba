package bootsrv

import (
	"context"
	"net/netip"
	"strings"
	"unicode/utf8"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv/internal/nodekey"
)

// Node is a machine that boots, with the attributes of its groups merged into its own. Nodes are
// shared: do not change one that [Nodes] returned.
type Node struct {
	Name       string       // unique, an RFC 1123 label
	UID        string       // name of the node's Ignition config in /ignition/{uid}; may be empty
	Addrs      []netip.Addr // source addresses of the node's requests
	MACs       []string     // lower case, with colons: "52:54:00:12:34:56"
	UUID       string       // system board UUID, in lower case
	Serial     string
	Arch       string            // "x86_64" or "aarch64"; empty means unknown
	Groups     []string          // see [ResolveGroups]
	Attributes map[string]string // "_boot_config", "_ignition", and values for templates
}

// Attributes that the server interprets. Names that begin with "_" are reserved for them. An empty
// value means unset, so that a node can override the value of its group.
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
	ByMAC    KeyKind = "mac" // with colons, dashes, dots or nothing between the digits
	ByUUID   KeyKind = "uuid"
	BySerial KeyKind = "serial"
)

// Nodes looks up nodes. Implementations are safe for concurrent use, and serve lookups from memory,
// because each boot request needs a lookup. Package bootsrvtest has tests for implementations.
type Nodes interface {
	// Find returns the node with that key. Errors: NotFound for an unknown or malformed key,
	// Unavailable while the nodes are not loaded, Invalid for an unknown kind of key.
	Find(ctx context.Context, kind KeyKind, key string) (*Node, error)
	// All calls yield for each node, in a fixed order, until yield returns false.
	All(ctx context.Context, yield func(*Node) bool) error
}

// maxAttributeBytes is the maximum length of an attribute's value.
const maxAttributeBytes = 64 << 10

// validateAndNormalizeKeys returns n with its keys in normal form, or an Invalid error. It does not
// change the caller's slices.
func (n Node) validateAndNormalizeKeys() (Node, error) {
	if err := lifecycle.CheckName(n.Name); err != nil {
		return n, err
	}
	refuse := func(format string, args ...any) (Node, error) {
		return n, lifecycle.Wrap(lifecycle.Invalid.Errorf(format, args...), n.Name)
	}
	if strings.Contains(n.Name, ".") { // it could be taken for an address
		return refuse("the name has a dot: want an RFC 1123 label such as ncn-w001")
	}

	if n.UID != "" && !nodekey.IsValidUID(n.UID) {
		return refuse("UID %.80q: want letters, digits and ._:- only, %d at most, and not just dots", n.UID,
			nodekey.MaxBytes)
	}
	if n.UID == "bin" {
		return refuse("UID bin: /ignition/bin is the Ignition binary")
	}
	n.UID = nodekey.NormalizeUID(n.UID)

	uuid, ok := nodekey.NormalizeUUID(n.UUID)
	if !ok && n.UUID != "" {
		return refuse("UUID %.80q: want the form 123e4567-e89b-12d3-a456-426614174000", n.UUID)
	}
	n.UUID = uuid

	if !nodekey.IsValidSerial(n.Serial) {
		return refuse("serial number %.80q: want printable ASCII without spaces around, %d bytes at most", n.Serial,
			nodekey.MaxBytes)
	}

	arch, ok := nodekey.NormalizeArch(n.Arch)
	if !ok {
		return refuse("architecture %.80q: want x86_64 or aarch64", n.Arch)
	}
	n.Arch = arch

	macs := make([]string, len(n.MACs))
	for i, mac := range n.MACs {
		macs[i], ok = nodekey.NormalizeMAC(mac)
		if !ok {
			return refuse("MAC address %.80q: want a unicast address such as 52:54:00:12:34:56", mac)
		}
	}

	addrs := make([]netip.Addr, len(n.Addrs))
	for i, addr := range n.Addrs {
		addrs[i] = nodekey.NormalizeAddr(addr)
		if !addr.IsValid() || addr.IsUnspecified() || addr.IsMulticast() {
			return refuse("address %s: want a unicast address", addr)
		}
	}

	n.MACs = macs
	n.Addrs = addrs
	return n, nil
}

// checkAttributes returns an Invalid error for names that templates cannot use, and for values that
// are too long or not text.
func checkAttributes(attrs map[string]string) error {
	if len(attrs) > maxNodeAttributes {
		return attributeCountError()
	}

	for name, value := range attrs {
		switch {
		case !isIdentifier(name):
			return lifecycle.Invalid.Errorf("attribute name %.80q: expected a letter or _, then letters, digits and _",
				name)
		case len(value) > maxAttributeBytes:
			return lifecycle.Invalid.Errorf("attribute %s has %d bytes, more than the limit of %d: put long "+
				"text into a file", name, len(value), maxAttributeBytes)
		case !utf8.ValidString(value) || strings.ContainsRune(value, 0):
			return lifecycle.Invalid.Errorf("attribute %s is not valid text", name)
		}
	}
	return nil
}

func isIdentifier(s string) bool {
	if s == "" || len(s) > nodekey.MaxBytes {
		return false
	}
	if s[0] >= '0' && s[0] <= '9' {
		return false
	}

	for i := range len(s) {
		if !nodekey.IsAlnum(s[i]) && s[i] != '_' {
			return false
		}
	}
	return true
}
