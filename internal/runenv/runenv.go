// Package runenv connects the public vocabulary to the engine, which imports that vocabulary: it
// has the values that options set, the keys of a step's context, and the signal handler.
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

// ExecutorKey is the key of the Owner in a step's context.
type ExecutorKey struct{}

// CacheKey is the key of a *sync.Map that the steps of a run share. It is not journaled, so a
// resumed run starts with an empty one. Planning has its own.
type CacheKey struct{}

// ExecutionKey is the key of the lifecycle.Execution in a step's context.
type ExecutionKey struct{}

// EffectsKey is the key of the Effects in the context of Do.
type EffectsKey struct{}

// Effects implements lifecycle.BeginEffect and lifecycle.RetractEffect for one call of Do.
type Effects interface {
	Begin() error
	Retract()
}

// InterruptKey is the key of the func() error behind CheckInterrupt.
type InterruptKey struct{}

// BesideStep replaces that function in a goroutine that runs beside its step.
type BesideStep struct{}

// ReservationKey is the key of the node for which a call uses the lock table. Outside a step,
// nothing else tells such calls apart, which a simulation needs in order to replay.
type ReservationKey struct{}

// CheckInterrupt is for the polls of any wait. The result is that of a safe point while the step of
// ctx only reads, and nil anywhere else, or once ctx has ended the wait.
func CheckInterrupt(ctx context.Context) error {
	if check, ok := ctx.Value(InterruptKey{}).(func() error); ok && ctx.Err() == nil {
		return check()
	}
	return nil
}

// DryRunKey is the key of the value true in the context of a dry run.
type DryRunKey struct{}

// Executor is the run, as its steps see it. The root package documents the functions of these
// names.
type Executor interface {
	CheckLease(ctx context.Context) error
	SafePoint(ctx context.Context) error
	StepBegan(step string) bool
	NotifyWaiting(step, detail string)
	SetStepMessage(text string, isWarning bool)
}

// BlockersKey is the key of the Blockers in the context of a step, or of the planning of a host.
type BlockersKey struct{}

// Blockers records the waits of a step or a host, by name.
type Blockers interface {
	Set(wait, text string)
	End(wait string)
}

// OutsideRun hides the run of ctx, for a goroutine that outlives its step.
func OutsideRun(ctx context.Context) context.Context {
	for _, key := range []any{ExecutorKey{}, ExecutionKey{}, EffectsKey{}, InterruptKey{}, BlockersKey{}, CacheKey{}} {
		ctx = context.WithValue(ctx, key, nil)
	}
	return ctx
}
