package lifecycle

import (
	"context"
	"encoding/json"
	"regexp"
	"strings"
	"time"
)

// Effect tells whether a step can be repeated.
type Effect string

// The effects.
const (
	Read       Effect = "read"       // changes nothing on the target
	Idempotent Effect = "idempotent" // a second execution changes nothing more
	OneShot    Effect = "one-shot"   // must not happen twice; Done tells whether it happened
)

// Step is one thing that a plan does. Its functions may be called by one goroutine at a time.
type Step struct {
	ID      string // unique in the plan: "power-off"
	Summary string // for people: "turn ncn-w001 off, and check that it is off"
	Effect  Effect
	// Help tells an operator what to check when the step fails. Default: none.
	Help string
	// Args are the values that the step was made from, such as the version to install. A run is resumed only with the same Args.
	Args json.RawMessage
	// Done reports whether the step's effect is in place already, and changes nothing. nil means that no check is possible. While
	// the effect is still under way, because an earlier driver of the run was killed, Done must wait or return an [Unavailable]
	// error, which is retried: after false, Do is called again.
	Done func(ctx context.Context) (bool, error)
	// Before checks the step's preconditions, and changes nothing. nil means no preconditions. In a dry run, Before returns
	// [NotYet] when a condition depends on an earlier step.
	Before func(ctx context.Context) error
	// Do makes the change. The run calls Do after the intent is durable. Read steps have no intent.
	Do func(ctx context.Context) error
	// Timeout bounds Done, Before and Do together; 0 means [DefaultStepTimeout]. The check after a failed Do has the same time
	// again.
	Timeout time.Duration
	// Temporary marks an effect that a Finally step undoes, such as a drain. [Retry] does such a step again, unless all other
	// steps are done.
	Temporary bool
	// Commits marks the point of no return, such as a reboot. Once this step has begun, a request to
	// cancel no longer ends the run. The run can still be stopped, and its steps can fail.
	Commits bool
	// Recover is called with the temporary error that failed the step, and has no time limit but its
	// own. Recover may wait for the cause to pass, and reports whether to attempt the step again, as a
	// resumed run would. After an error of Recover, the run stops and stays open, unless the error is
	// the cancellation that [SafePoint] returns. nil lets the step fail.
	Recover func(ctx context.Context, cause error) (again bool, err error)
}

// DefaultStepTimeout is the timeout of a step whose Timeout is 0.
const DefaultStepTimeout = 10 * time.Minute

// NotYet is the error of [Step.Before] in a dry run when the condition depends on an earlier step.
const NotYet = Kind("not yet: checked when its turn comes")

// Plan describes the changes to one target: data, and the steps made from the data. Making a plan reads the cluster and writes
// nothing. Once the run has begun, Facts are never read from the cluster again.
type Plan struct {
	ID      string          // of the run: unique, and usable as a file name
	Kind    string          // selects the planner that makes the steps: "ncn.rebuild"
	Target  string          // usually a node's name
	Args    json.RawMessage // what the caller asked for
	Facts   json.RawMessage // what was read while planning
	Steps   []Step
	Finally []Step // run, in order, however the run ends, unless nothing was changed
	// Exclusive locks the target although all steps are Read steps. Set it when the target must not
	// change meanwhile, as during a backup. Default: a plan that only reads takes no lock.
	Exclusive bool
	// Lock is locked instead of Target, so that the run can begin while Target has an unfinished run.
	// The steps must then keep other drivers from Target themselves. Default: Target.
	Lock string
}

// Planner makes the steps of a plan again from the kind, arguments and facts in the journal, without I/O. The steps do the I/O.
type Planner func(ctx context.Context, kind string, args, facts json.RawMessage) (*Plan, error)

// InsertAfter inserts steps after the step with that ID.
func (p *Plan) InsertAfter(id string, steps ...Step) error { return p.insertSteps(id, 1, steps) }

// InsertBefore inserts steps before the step with that ID.
func (p *Plan) InsertBefore(id string, steps ...Step) error { return p.insertSteps(id, 0, steps) }

func (p *Plan) insertSteps(id string, offset int, steps []Step) error {
	for i, s := range p.Steps {
		if s.ID == id {
			at := i + offset
			p.Steps = append(p.Steps[:at:at], append(steps, p.Steps[at:]...)...)
			return nil
		}
	}
	return Errorf(NotFound, "lifecycle.Plan", p.Target, "the plan %s has no step %q", p.Kind, id)
}

var runIDPattern = regexp.MustCompile(`^[0-9A-Za-z._-]{1,200}$`)

// CheckRunID refuses, as [Invalid], a run ID that cannot be a file name.
func CheckRunID(id string) error {
	if runIDPattern.MatchString(id) && strings.Trim(id, ".") != "" {
		return nil
	}
	return Errorf(Invalid, "", "", "%q is not the ID of a run: use 1 to 200 of 0-9 A-Z a-z . _ -, and not only dots", id)
}
