package job

import (
	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// Err returns the error of a host that has failed or was refused, even in a dry run, or else
// nil. [errors.As] finds each [lifecycle.DurableError] of the failure, in any process.
func (h HostStatus) Err() error {
	if h.ErrorKind == "" {
		return h.findRefusedStep()
	}

	recorded := scheduler.HostState{
		Host: h.Name, Run: h.Run, State: lifecycle.State(h.State), Kind: h.ErrorKind, Message: h.Message,
		Causes: h.Causes,
	}
	if h.State == HostSkipped { // a skipped host has an error only if it was required, and was refused
		recorded.State = lifecycle.StateRefused
	}
	return recorded.Err()
}

func (h HostStatus) needsAttention() bool {
	return scheduler.NeedsAttention(lifecycle.State(h.State), h.restoreCause())
}

func (h HostStatus) restoreCause() error {
	return journal.Record{Kind: h.ErrorKind, Message: h.Message, Causes: h.Causes}.Err()
}

// findRefusedStep returns the error of the first step that a dry run has refused, or nil.
func (h HostStatus) findRefusedStep() error {
	for _, step := range h.Steps {
		if step.Outcome == lifecycle.OutcomeRefused {
			refusal := journal.Record{
				Kind:    lifecycle.Precondition,
				Message: step.ID + ": " + step.Message,
				Causes:  h.Causes,
			}
			return lifecycle.Wrap(refusal.Err(), h.Name)
		}
	}
	return nil
}

// restoreEndError returns the cause that the job's last owner returned.
func (s Status) restoreEndError() *rollout.EndError {
	end := &rollout.EndError{Message: s.Message}
	for _, h := range s.Hosts {
		if err := h.Err(); err != nil {
			end.Hosts = append(end.Hosts, err)
		}
	}
	return end
}
