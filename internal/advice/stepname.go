package advice

import (
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// WithStepNames returns a host's error text with a [stepid.Name] in place of each "ID: " label.
// It names a check only once, and applies [Reword].
func WithStepNames(text string, steps []journal.StepStatus) string {
	text = " " + text
	for _, s := range steps {
		name := stepid.Name(s.ID, s.Summary)
		if before, after, hasLabel := strings.Cut(text, " "+s.ID+": "); hasLabel {
			text = before + " " + name + ": " + strings.Replace(after, " waiting for the "+name+":", ":", 1)
		}
	}
	return Reword(text[1:])
}

// nameStepOf returns the [stepid.Name] of a step of one of the hosts.
func nameStepOf(hosts []job.HostStatus, id string) string {
	for _, h := range hosts {
		if i := slices.IndexFunc(h.Steps, func(s journal.StepStatus) bool { return s.ID == id }); i >= 0 {
			return stepid.Name(id, h.Steps[i].Summary)
		}
	}
	return id
}
