package machine

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

// maxSafeLength fits the longest prefix of a backup, and any ID or name of an image.
const maxSafeLength = 512

// IsSafeValue reports whether an ID or a name from a node is safe to pass on. Such values reach the
// journal, the lock table, terminals and a site's own installer commands, which may expand
// them in a shell. A safe value is short and printable, is no option, and cannot start a command.
func IsSafeValue(value string) bool {
	isUnprintable := func(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) }
	if len(value) > maxSafeLength || strings.HasPrefix(value, "-") {
		return false
	}
	return !strings.ContainsAny(value, "$`;&|<>\\'\"") && !strings.ContainsFunc(value, isUnprintable)
}
