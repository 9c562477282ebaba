package lifecycle

import (
	"context"

	"github.com/ncnkit/lifecycle/internal/runenv"
)

// Execution identifies the run and the step that change a target. Run and Epoch form a fencing
// token: a target that can store the token keeps it with the change, and rejects an older epoch.
type Execution struct {
	Run     string
	Target  string
	Step    string
	Epoch   int64
	Begun   bool // the step's intent is recorded, so its effect may have happened
	Resumed bool // this process continues a run that was interrupted or has failed
	Actor   string
	Request string
}

// ExecutionFrom returns the execution that ctx belongs to, or false outside a run.
func ExecutionFrom(ctx context.Context) (Execution, bool) {
	e, ok := ctx.Value(runenv.ExecutionKey{}).(Execution)
	return e, ok
}

// InDryRun reports whether ctx belongs to a dry run.
func InDryRun(ctx context.Context) bool {
	on, _ := ctx.Value(runenv.DryRunKey{}).(bool)
	return on
}

// CheckLease returns a [Conflict] if this process has lost the run's lease or its [Reservation].
// Steps call CheckLease right before they change a target that cannot store a fencing token, such
// as a BMC.
//
// Temporary failures of the journal are retried for 10 seconds. If the step then fails, the run
// stops and can be resumed. Outside a run, CheckLease returns nil.
func CheckLease(ctx context.Context) error {
	executor, ok := ctx.Value(runenv.ExecutorKey{}).(runenv.Executor)
	if !ok {
		return nil
	}
	return executor.CheckLease(ctx)
}

// SafePoint returns an error if the run was canceled or asked to stop. A step that may wait for
// hours before its effect, for example for batch jobs to finish, should call SafePoint periodically
// and return its error. Once a step with [Step.Disrupts] has started, SafePoint ignores a job stop
// and [WithWindDown]. Inside the Do of such a step, only [BeginEffect] reports a stop.
//
// In a Finally step, SafePoint ignores the cancellation that ended the run, and reports only later
// ones. Outside a run, SafePoint returns nil.
func SafePoint(ctx context.Context) error {
	executor, ok := ctx.Value(runenv.ExecutorKey{}).(runenv.Executor)
	if !ok {
		return nil
	}
	return executor.SafePoint(ctx)
}

// BeginEffect returns an error if the job was canceled or stopped before the step made its first
// change. A [Step.Do] that reads or waits first should call BeginEffect right before each attempt
// at a change, and return its error; the step then counts as not started. Once an attempt has been
// made and not retracted with [RetractEffect], BeginEffect always returns nil.
//
// When an interrupted step is repeated, the previous owner's attempt counts as already made.
// BeginEffect returns nil outside a run and in a Finally step.
func BeginEffect(ctx context.Context) error {
	if effects, ok := ctx.Value(runenv.EffectsKey{}).(runenv.Effects); ok {
		return effects.Begin()
	}
	return nil
}

// RetractEffect reports that an attempt is known to have changed nothing, for example because a
// service rejected it. A cancel or a stop can then prevent the next attempt: see [BeginEffect].
// Call RetractEffect at most once for each attempt, and never for one whose outcome is unknown.
func RetractEffect(ctx context.Context) {
	if effects, ok := ctx.Value(runenv.EffectsKey{}).(runenv.Effects); ok {
		effects.Retract()
	}
}

// StepBegan reports whether the current run has ever recorded the intent of a step, so that the
// step may have changed the target. A step whose precondition failed, or whose intent was
// withdrawn, has not started.
func StepBegan(ctx context.Context, step string) bool {
	executor, ok := ctx.Value(runenv.ExecutorKey{}).(runenv.Executor)
	return ok && executor.StepBegan(step)
}

// NotifyWaiting reports to the run's observers which condition a step is waiting for, and why the
// condition does not hold yet. Outside a job, NotifyWaiting does nothing.
//
// The journal keeps both texts as the step's blocker, until [NotifyWaitEnded] or the end of the
// step, so they must contain no secrets. A blocker is recorded once it has lasted for a second. A
// text that keeps changing is recorded less and less often, and at least every 9 minutes.
func NotifyWaiting(ctx context.Context, waitingFor, reason string) {
	detail := waitingFor
	if reason != "" {
		detail += ": " + reason
	}
	if blockers, ok := ctx.Value(runenv.BlockersKey{}).(runenv.Blockers); ok {
		blockers.Set(waitingFor, detail)
	}
	if executor, ok := ctx.Value(runenv.ExecutorKey{}).(runenv.Executor); ok {
		e, _ := ExecutionFrom(ctx)
		executor.NotifyWaiting(e.Step, detail)
	}
}

// NotifyWaitEnded removes the blocker that [NotifyWaiting] has set for waitingFor, if any. [Wait]
// calls both functions.
func NotifyWaitEnded(ctx context.Context, waitingFor string) {
	if blockers, ok := ctx.Value(runenv.BlockersKey{}).(runenv.Blockers); ok {
		blockers.End(waitingFor)
	}
}

// SetStepMessage attaches a text to the result of the current step, in the journal and in events.
// Use the message for facts that an operator must know, such as a check that could not be run. The
// last call wins, and a step that fails reports its error text instead. Outside a run,
// SetStepMessage does nothing.
func SetStepMessage(ctx context.Context, text string) {
	if executor, ok := ctx.Value(runenv.ExecutorKey{}).(runenv.Executor); ok {
		executor.SetStepMessage(text, false)
	}
}

// SetStepWarning is like [SetStepMessage], for a step that succeeds but leaves something for an
// operator to deal with, such as a cordon. Such a step is displayed with a warning.
func SetStepWarning(ctx context.Context, text string) {
	if executor, ok := ctx.Value(runenv.ExecutorKey{}).(runenv.Executor); ok {
		executor.SetStepMessage(text, true)
	}
}
