package stub

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/journal"
)

// RunID is the ID of every Run.
const RunID = "this-run"

// Run is the state of a run. The zero Run has not begun any step.
type Run struct {
	Done     []string                  // IDs of the steps that have succeeded
	Began    []string                  // IDs of the steps that have only an intent
	Failed   map[string]lifecycle.Kind // by step ID; with Precondition, the step has not begun
	Begun    bool                      // the current step has an intent without a result
	Dry      bool
	Resumed  bool
	Canceled bool
	LeaseErr error
	Message  string // set by the step
	Warned   bool   // set when a step leaves a warning
}

// Context returns the context of a step of the run.
func (r *Run) Context(ctx context.Context) context.Context {
	execution := lifecycle.Execution{Run: RunID, Epoch: 1, Begun: r.Begun, Resumed: r.Resumed}
	ctx = context.WithValue(ctx, runenv.ExecutionKey{}, execution)
	ctx = context.WithValue(ctx, runenv.DryRunKey{}, r.Dry)
	return context.WithValue(ctx, runenv.ExecutorKey{}, runenv.Executor(executor{r}))
}

// Step calls Done, Precondition and Do in the order of the engine. A dry run leaves out Do.
func Step(ctx context.Context, s lifecycle.Step) error {
	if s.Effect == lifecycle.Read {
		ctx = context.WithValue(ctx, runenv.InterruptKey{}, func() error { return lifecycle.SafePoint(ctx) })
	}

	if s.Done != nil {
		isDone, err := s.Done(ctx)
		if err != nil {
			return err
		}
		if isDone {
			return nil
		}
	}

	if s.Precondition != nil {
		if err := s.Precondition(ctx); err != nil {
			return err
		}
	}

	if lifecycle.InDryRun(ctx) {
		return nil
	}
	return s.Do(ctx)
}

// Fault is the error of the call that [Calls] fails. No wait retries this kind, and no check
// returns it by itself.
const Fault = lifecycle.Unauthenticated

// Calls counts the calls of a test's transports, and fails one of them.
type Calls struct {
	Count  int
	FailAt int // 1 is the first call, and 0 is none
}

// Next counts a call, and returns [Fault] if the call must fail.
func (c *Calls) Next() error {
	c.Count++
	if c.Count == c.FailAt {
		return Fault
	}
	return nil
}

type executor struct{ *Run }

func (e executor) CheckLease(context.Context) error { return e.LeaseErr }

func (e executor) SafePoint(context.Context) error {
	if e.Canceled {
		return lifecycle.Canceled
	}
	return nil
}

func (e executor) LastRecord(step string) journal.Record {
	switch {
	case slices.Contains(e.Done, step):
		return journal.Record{Type: journal.RecordResult, Outcome: lifecycle.OutcomeDone}
	case slices.Contains(e.Began, step):
		return journal.Record{Type: journal.RecordIntent}
	case e.Failed[step] != "":
		return journal.Record{Type: journal.RecordResult, Outcome: lifecycle.OutcomeFailed, Kind: e.Failed[step]}
	}
	return journal.Record{}
}

func (e executor) StepBegan(step string) bool {
	return e.LastRecord(step).Type != "" && e.Failed[step] != lifecycle.Precondition
}

func (e executor) NotifyWaiting(_, _ string) {}

func (e executor) SetStepMessage(text string, isWarning bool) {
	e.Message = text
	e.Warned = isWarning
}
