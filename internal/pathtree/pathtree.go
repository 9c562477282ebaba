// Package pathtree tests whether one slash-separated path is beneath another.
package pathtree

import "strings"

// IsWithin reports whether name is dir or is beneath it. It compares only text, so the caller must
// clean both paths and resolve their symbolic links. An empty dir means the root.
func IsWithin(name, dir string) bool {
	return strings.HasPrefix(name+"/", strings.TrimSuffix(dir, "/")+"/")
}
