package lifecycle

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle/internal/printable"
)

// Outcome is how a step ended, or what a dry run expects of it.
type Outcome string

// The outcomes of a step.
const (
	OutcomeDone      Outcome = "done"      // Do ran and succeeded
	OutcomeUnchanged Outcome = "unchanged" // the step was already done, so Do was not called
	OutcomeSkipped   Outcome = "skipped"   // an operator skipped the step
	OutcomeFailed    Outcome = "failed"
)

// OutcomeDeferred is the outcome of a host that could not be started now, and was left unchanged.
const OutcomeDeferred Outcome = "deferred"

// OutcomeInterrupted is the outcome of a step or host that this process stopped working on before
// it had a result. It appears only in events.
const OutcomeInterrupted Outcome = "interrupted"

// The outcomes of a step in a dry run.
const (
	OutcomeWouldRun     Outcome = "would run"
	OutcomeAlreadyDone  Outcome = "already done"
	OutcomeCheckedLater Outcome = "checked later"
	OutcomeRefused      Outcome = "refused"
)

// State is the state of a run.
type State string

// The states of a run. All except StateOpen are final.
const (
	StateOpen           State = "open"            // running, or stopped and resumable
	StateDone           State = "done"            // every step is done
	StateRefused        State = "refused"         // a precondition failed before anything was changed
	StateDeferred       State = "deferred"        // jobs only: not halted by a failure, but some hosts were deferred
	StateFailed         State = "failed"          // a step failed after something was changed
	StateCanceled       State = "canceled"        // the run was canceled on request
	StateUnknown        State = "unknown"         // an effect may or may not have happened, and could not be checked
	StateNeedsAttention State = "needs-attention" // a Finally step failed, so an operator must clean up
)

// StateError carries the state of a run or job that did not complete. Errors of operations and jobs
// have a StateError in their chain, unless the request was refused before a run began.
type StateError struct {
	Run   string // the ID of the job; in the error of a single run, the ID of that run
	State State
	Err   error
	// IsHostRun is true if Run is the ID of a single run rather than a job.
	IsHostRun bool
}

// Error describes the state, its consequence for the caller, and the cause.
func (e *StateError) Error() string {
	subject := "job " + e.Run
	if e.IsHostRun {
		subject = "run " + e.Run
	}
	switch e.State {
	case StateRefused:
		return fmt.Sprintf("refused, nothing was changed: %v", e.Err)
	case StateOpen:
		return fmt.Sprintf("%s stopped and can be resumed: %v", subject, e.Err)
	case StateDeferred:
		return fmt.Sprintf("deferred: %v", e.Err)
	case StateNeedsAttention:
		return fmt.Sprintf("%s needs manual intervention: %v", subject, e.Err)
	case StateUnknown:
		return fmt.Sprintf("%s: the outcome is unknown, inspect the target: %v", subject, e.Err)
	default:
		return fmt.Sprintf("%s %s: %v", subject, e.State, e.Err)
	}
}

// Unwrap returns the cause. Unless the run was refused, [errors.Is] does not find [Precondition]
// in the cause, because that kind promises that nothing was changed.
func (e *StateError) Unwrap() error {
	if e.State == StateRefused || !errors.Is(e.Err, Precondition) {
		return e.Err
	}
	return withoutPrecondition{e.Err}
}

// withoutPrecondition hides the kind Precondition in an error's chain from errors.Is.
type withoutPrecondition struct{ error }

func (p withoutPrecondition) Is(target error) bool {
	return target != Precondition && errors.Is(p.error, target)
}

func (p withoutPrecondition) As(target any) bool { return errors.As(p.error, target) }

// CauseText returns the text of err for a place that already shows its host and its run. It omits
// the host of the outermost [Error], and the run's ID and state, which [StateError] adds. If the
// cause is on another host, it names that host. To omit a particular host from any error, call
// CauseText(Wrap(err, host)). CauseText returns "" for nil.
func CauseText(err error) string {
	var host, text string
	for err != nil && text == "" {
		switch outer := err.(type) { //nolint:errorlint // only the outer layers are taken off
		case *Error:
			host = cmp.Or(host, outer.Host)
			err = outer.Err
			if outer.Host != "" && outer.Host != host {
				text = outer.Error()
			} else if err == nil || outer.ownStep() != "" {
				text = outer.describeCause()
			}
		case *StateError:
			err = outer.Err
		default:
			text, err = err.Error(), nil
		}
	}
	return printable.ReplaceControls(withoutHost(text, host))
}

// StateOf returns the state in err's [StateError]. StateOf returns [StateDone] for nil, and "" for
// an error without a StateError.
func StateOf(err error) State {
	if err == nil {
		return StateDone
	}
	var s *StateError
	if errors.As(err, &s) {
		return s.State
	}
	return ""
}
