package advice

import (
	"slices"

	"github.com/ncnkit/lifecycle/job"
)

// Text is advice expressed as hints and ncnctl commands.
type Text struct {
	Hints   []string  `json:"hints,omitempty"`   // things to check
	Details []Command `json:"details,omitempty"` // commands that only show more information
	Next    []Command `json:"next"`              // the recommended commands, in order
	// Alternatives are command sequences that can be run instead of Next.
	Alternatives [][]Command `json:"alternatives,omitempty"`
}

// Next returns advice to run these command lines in order.
func Next(lines ...string) (t Text) {
	for _, line := range lines {
		t.Next = append(t.Next, Command{Line: line})
	}
	return t
}

// NextRetry returns advice whose only command is a [Retry].
func NextRetry(line, when string) Text { return Text{Next: []Command{Retry(line, when)}} }

// add appends the command for a to the matching list. command is zero if a has no command.
func (t *Text) add(a job.Advice, command Command) {
	if a.Alternative {
		t.Alternatives = append(t.Alternatives, []Command{})
	}
	commands := &t.Next
	switch {
	case a.Remedy == job.RemedyDetail, a.Remedy == job.RemedyReadRun:
		commands = &t.Details
	case len(t.Alternatives) > 0:
		commands = &t.Alternatives[len(t.Alternatives)-1]
	}
	if command.Line != "" && !slices.Contains(*commands, command) {
		*commands = append(*commands, command)
	}
}

// WithNext gives the advice a next command if it has none: its first detail, or else fallback,
// which may be zero.
func (t Text) WithNext(fallback Command) Text {
	switch {
	case len(t.Next) > 0:
	case len(t.Details) > 0:
		t.Next, t.Details = t.Details[:1:1], t.Details[1:]
	case fallback.Line != "":
		t.Next = []Command{fallback}
	}
	return t
}

// IsEmpty reports whether there is no advice.
func (t Text) IsEmpty() bool { return len(t.Hints)+len(t.Details)+len(t.Next)+len(t.Alternatives) == 0 }
