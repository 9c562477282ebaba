package tarfile

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/url"
	"strconv"
	"strings"
)

// The extended attributes that hold POSIX ACLs and file capabilities; see xattr(7).
const (
	AccessACL  = "system.posix_acl_access"
	DefaultACL = "system.posix_acl_default"
	Capability = "security.capability"
)

const attributePrefix = "SCHILY.xattr."

// GNU tar escapes these characters in the key of a pax record.
var (
	escapeName   = strings.NewReplacer("%", "%25", "=", "%3D")
	unescapeName = strings.NewReplacer("%25", "%", "%3D", "=")
)

// IsKept reports whether backups keep the extended attribute with this name.
func IsKept(name string) bool {
	return name == AccessACL || name == DefaultACL || name == Capability || strings.HasPrefix(name, "user.")
}

// Attributes are the values of a file's extended attributes, by name.
type Attributes map[string]string

// Attributes returns the extended attributes of the entry that backups keep, or nil.
func (h Header) Attributes() (all Attributes) {
	for key, value := range h.PAXRecords {
		if name, ok := strings.CutPrefix(key, attributePrefix); ok && IsKept(name) {
			if all == nil {
				all = Attributes{}
			}
			all[unescapeName.Replace(name)] = value
		}
	}
	return all
}

// Encode returns the attributes as a URL query, sorted by name.
func (a Attributes) Encode() string {
	query := url.Values{}
	for name, value := range a {
		query.Set(name, value)
	}
	return query.Encode()
}

// DecodeAttributes reads the result of [Attributes.Encode]. Unlike url.ParseQuery, it has no limit.
func DecodeAttributes(query string) Attributes {
	all := Attributes{}
	for pair := range strings.SplitSeq(query, "&") {
		if name, value, ok := strings.Cut(pair, "="); ok {
			name, _ = url.QueryUnescape(name)
			all[name], _ = url.QueryUnescape(value)
		}
	}
	return all
}

// Records returns the pax records that GNU tar's --xattrs writes for the attributes.
func (a Attributes) Records() map[string]string {
	records := map[string]string{}
	for name, value := range a {
		records[attributePrefix+escapeName.Replace(name)] = value
	}
	return records
}

// RecordsWithTextACLs is like Records, but has ACLs as text with numeric IDs, for GNU tar's --acls.
// That option sets an ACL after the mode, whereas --xattrs sets it before.
func (a Attributes) RecordsWithTextACLs() map[string]string {
	records := a.Records()
	maps.DeleteFunc(records, func(key, _ string) bool { return strings.HasPrefix(key, attributePrefix+"system.") })
	for name, key := range map[string]string{AccessACL: "SCHILY.acl.access", DefaultACL: "SCHILY.acl.default"} {
		var text strings.Builder
		for _, e := range parseACL(a[name]) {
			rwx := []byte("rwx")
			for i := range rwx {
				if e.permissions&(4>>i) == 0 {
					rwx[i] = '-'
				}
			}
			fmt.Fprintf(&text, "%s:%s:%s\n", e.class, e.id, rwx)
		}
		if text.Len() > 0 {
			records[key] = text.String()
		}
	}
	return records
}

// ParseTextACLs returns the attributes for entries such as "default:user:7:rw-", in the order in
// which getfacl -n prints them.
func ParseTextACLs(entries []string) Attributes {
	tags := map[string]uint16{"user": 1, "group": 4, "mask": 16, "other": 32} // doubled for an ID
	values := map[string][]byte{}
	for _, entry := range entries {
		name := AccessACL
		if rest, isDefault := strings.CutPrefix(entry, "default:"); isDefault {
			name, entry = DefaultACL, rest
		}
		class, rest, _ := strings.Cut(entry, ":")
		digits, rwx, _ := strings.Cut(rest, ":")
		tag, id := tags[class], uint64(1<<32-1)
		if n, err := strconv.ParseUint(digits, 10, 32); err == nil {
			tag, id = 2*tag, n
		}
		permissions := 4*strings.Count(rwx, "r") + 2*strings.Count(rwx, "w") + strings.Count(rwx, "x")
		values[name] = binary.LittleEndian.AppendUint64(values[name], uint64(tag)|uint64(permissions)<<16|id<<32)
	}

	all := Attributes{}
	for name, value := range values {
		all[name] = aclVersion + string(value)
	}
	return all
}

// HasValidACLs reports whether the ACLs among the attributes are well-formed.
func (a Attributes) HasValidACLs() bool {
	for _, name := range []string{AccessACL, DefaultACL} {
		if value, ok := a[name]; ok && parseACL(value) == nil {
			return false
		}
	}
	return true
}

// ModeWithoutACL returns the most permissive mode that gives nobody more access if the file loses
// its ACL. With an ACL, the group bits of mode are only a mask. Without it, the users and groups
// that it names get the group's or the others' permissions instead. See acl(5).
func (a Attributes) ModeWithoutACL(mode int64) int64 {
	mask := mode >> 3 & 7
	group, other := mask, mode&7
	for _, e := range parseACL(a[AccessACL]) {
		isNamed := e.id != ""
		if isNamed {
			other &= e.permissions & mask
		}
		isNamedUser := e.class == "user" && isNamed
		isOwningGroup := e.class == "group" && !isNamed
		if isNamedUser || isOwningGroup {
			group &= e.permissions
		}
	}
	return mode&^0o77 | group<<3 | other
}

type aclEntry struct {
	class, id   string // id is empty except for a named user or group
	permissions int64
}

const aclVersion = "\x02\x00\x00\x00"

// aclClasses are the tags in linux/posix_acl.h.
var aclClasses = map[uint16]string{1: "user", 2: "user", 4: "group", 8: "group", 16: "mask", 32: "other"}

// parseACL parses the format of linux/posix_acl_xattr.h. It returns nil for a malformed ACL.
func parseACL(value string) (acl []aclEntry) {
	const entrySize, namedUser, namedGroup = 8, 2, 8
	entries, ok := strings.CutPrefix(value, aclVersion)
	if !ok || len(entries)%entrySize != 0 {
		return nil
	}
	for rest := []byte(entries); len(rest) > 0; rest = rest[entrySize:] {
		tag := binary.LittleEndian.Uint16(rest)
		e := aclEntry{class: aclClasses[tag], permissions: int64(rest[2] & 7)}
		if e.class == "" {
			return nil
		}
		if tag == namedUser || tag == namedGroup {
			e.id = fmt.Sprint(binary.LittleEndian.Uint32(rest[4:]))
		}
		acl = append(acl, e)
	}
	return acl
}
