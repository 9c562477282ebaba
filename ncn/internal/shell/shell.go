// Package shell builds text for a POSIX shell.
package shell

import "strings"

// Quote returns text as one word that the shell does not expand.
func Quote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'"'"'`) + "'" }
