package machine

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

// maxSafeLength is long enough for any backup prefix, image ID or image name.
const maxSafeLength = 512

// IsSafeValue reports whether an ID or name reported by a node is safe to pass on. Such values end
// up in the journal, the lock table, terminals and a site's own installer commands, which may
// expand them in a shell. A safe value is short and printable, does not look like an option, and
// cannot start a command.
func IsSafeValue(value string) bool {
	isUnprintable := func(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) }
	if len(value) > maxSafeLength || strings.HasPrefix(value, "-") {
		return false
	}
	return !strings.ContainsAny(value, "$`;&|<>\\'\"") && !strings.ContainsFunc(value, isUnprintable)
}
