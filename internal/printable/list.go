package printable

import (
	"fmt"
	"strings"
)

// JoinNames joins the first four names and counts the rest, as in "a, b, c, d and 3 more".
func JoinNames(names []string) string {
	const limit = 4
	if len(names) <= limit {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
}

// JoinReasons joins the first five reasons with semicolons, because they may contain commas, and
// counts the rest.
func JoinReasons(reasons []string) string {
	const limit = 5
	if len(reasons) <= limit {
		return strings.Join(reasons, "; ")
	}
	return fmt.Sprintf("%s; and %d more", strings.Join(reasons[:limit], "; "), len(reasons)-limit)
}
