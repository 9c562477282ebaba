package advice

import (
	"cmp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// StepName returns what an operator calls a step: "backup", "check lb-is-up" or "action patch". For
// an ID that does not explain itself, such as "up-after-patch", it returns the first clause of
// the step's summary.
func StepName(id, summary string) string {
	kind, name, isCompound := strings.Cut(id, "-")
	switch prefix := kind + "-"; {
	case !isCompound, slices.Contains([]string{stepid.PowerOff, stepid.PowerOn, stepid.Return}, id):
		return id
	case prefix == stepid.CheckPrefix, prefix == stepid.SettlePrefix:
		return "check " + name
	case prefix == stepid.ActionPrefix:
		return "action " + name
	}
	clause, _, _ := strings.Cut(summary, "; ")
	return cmp.Or(clause, id)
}

// WithStepNames returns a host's error text with a [StepName] in place of each step's "ID: " label.
func WithStepNames(text string, steps []journal.StepStatus) string {
	text = " " + text
	for _, s := range steps {
		text = strings.Replace(text, " "+s.ID+": ", " "+StepName(s.ID, s.Summary)+": ", 1)
	}
	return text[1:]
}

// nameStepOf returns the [StepName] of a step of one of the hosts.
func nameStepOf(hosts []job.HostStatus, id string) string {
	for _, h := range hosts {
		if i := slices.IndexFunc(h.Steps, func(s journal.StepStatus) bool { return s.ID == id }); i >= 0 {
			return StepName(id, h.Steps[i].Summary)
		}
	}
	return id
}
