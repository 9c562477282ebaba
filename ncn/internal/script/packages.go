package script

import (
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/journal"
)

var packagesPattern = regexp.MustCompile(
	`(?m)^packages: \d+ (pending|changed)(?: \((.*)\))?; \d+ held back(?: \((.*)\))?$`)

// ParsePackages returns the result that [Patch] has printed last, if the output has one.
func ParsePackages(output string) (p journal.Packages, ok bool) {
	all := packagesPattern.FindAllStringSubmatch(output, -1)
	if all == nil {
		return p, false
	}

	last := all[len(all)-1]
	p.Held = splitNames(last[3])
	if last[1] == "pending" {
		p.Pending = splitNames(last[2])
	} else {
		p.Changed = splitNames(last[2])
	}
	return p, true
}

func splitNames(list string) (names []string) {
	for name := range strings.FieldsSeq(strings.ReplaceAll(list, ",", " ")) {
		names = append(names, printable.SanitizeLine(name, 200))
	}
	slices.Sort(names)
	return names
}
