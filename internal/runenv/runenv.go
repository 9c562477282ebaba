// Package runenv holds what the root package and the engine share: option settings, the context
// keys of a step, and the signal handler. It exists because the engine imports the root package,
// which therefore cannot import the engine.
package runenv

import (
	"context"
	"time"
)

// Option changes Settings.
type Option func(*Settings)

// Settings are the values that options set.
type Settings struct {
	Journal   any   // a journal.Journal, or nil
	Observers []any // each a lifecycle.Observer
	Actor     string
	Request   string
	Owner     string
	Now       func() time.Time
	Stop      <-chan struct{}
	WindDown  <-chan struct{}

	JobRequests any // an engine.JobRequestReader, or nil
}

// ExecutorKey is the context key for a step's [Executor].
type ExecutorKey struct{}

// ExecutionKey is the context key for a step's lifecycle.Execution.
type ExecutionKey struct{}

// DrainPolicyKey is the context key for the kube.Policy of the drain that makes a call. The fakes
// use it to tell a pod that was skipped on purpose from one that was forgotten.
type DrainPolicyKey struct{}

// MergedPodsSuffix follows the pod's name if a drain has recorded a directory in place of the
// hostPath volumes within it.
const MergedPodsSuffix = ",..."

// AwaitsPowerOnKey is the context key that marks the polls of a wait for a machine to be on. A
// machine that still has power, but is about to lose it, must not end that wait.
type AwaitsPowerOnKey struct{}

// EffectsKey is the context key for the [Effects] of a call to Do.
type EffectsKey struct{}

// Effects implements lifecycle.BeginEffect and lifecycle.RetractEffect for one call of Do.
type Effects interface {
	Begin() error
	Retract()
}

// InterruptKey is the context key for the func() error that [CheckInterrupt] calls.
type InterruptKey struct{}

// ConcurrentWithStep replaces the value under [InterruptKey] in a goroutine that runs concurrently
// with its step.
type ConcurrentWithStep struct{}

// ReservationKey is the context key for the node on whose behalf a call accesses the lock table.
// Simulations need it to replay deterministically, because outside a step nothing else
// distinguishes these calls.
type ReservationKey struct{}

// BeforeQueueKey is the context key for a func(writer string) that each writer of the lock table
// calls before it queues. Simulations use it to order the writers that arrive at once.
type BeforeQueueKey struct{}

// CheckInterrupt returns an error if a wait or a transfer should end early; both poll it. It acts
// as a safe point while the step in ctx is only reading, or is making a change that it can abandon,
// such as a backup. Anywhere else, or once ctx is done, it returns nil.
func CheckInterrupt(ctx context.Context) error {
	if check, ok := ctx.Value(InterruptKey{}).(func() error); ok && ctx.Err() == nil {
		return check()
	}
	return nil
}

// DryRunKey is the context key whose value is true during a dry run.
type DryRunKey struct{}

// Executor is a step's view of its run. The methods are documented on the root package's functions
// of the same names.
type Executor interface {
	CheckLease(ctx context.Context) error
	SafePoint(ctx context.Context) error
	StepBegan(step string) bool
	NotifyWaiting(step, detail string)
	SetStepMessage(text string, isWarning bool)
}

// BlockersKey is the context key for the [Blockers] of a step, or of a host that is being planned.
type BlockersKey struct{}

// Blockers records what a step or a host is waiting for, keyed by the name of the wait.
type Blockers interface {
	Set(wait, text string)
	End(wait string)
}

// OutsideRun returns ctx without the values of its run, for a goroutine that outlives its step.
func OutsideRun(ctx context.Context) context.Context {
	for _, key := range []any{ExecutorKey{}, ExecutionKey{}, EffectsKey{}, InterruptKey{}, BlockersKey{}} {
		ctx = context.WithValue(ctx, key, nil)
	}
	return ctx
}
