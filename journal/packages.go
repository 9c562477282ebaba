package journal

import (
	"fmt"
	"strings"
)

// Packages lists a host's software packages by name, in alphabetical order.
type Packages struct {
	Pending []string `json:"pending,omitempty"` // would be installed; only in a preview
	Changed []string `json:"changed,omitempty"` // were upgraded or newly installed
	Held    []string `json:"held,omitempty"`    // have an update that a hold or a dependency keeps back
}

// String returns a summary such as "1 changed (shop); 0 held back", with up to ten names per list.
func (p Packages) String() string {
	first := countPackages("pending", p.Pending)
	if len(p.Changed) > 0 {
		first = countPackages("changed", p.Changed)
	}
	return first + "; " + countPackages("held back", p.Held)
}

func countPackages(state string, names []string) string {
	const limit = 10
	switch n := len(names); {
	case n == 0:
		return "0 " + state
	case n > limit:
		return fmt.Sprintf("%d %s (%s, ...)", n, state, strings.Join(names[:limit], ", "))
	default:
		return fmt.Sprintf("%d %s (%s)", n, state, strings.Join(names, ", "))
	}
}
