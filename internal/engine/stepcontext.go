package engine

import (
	"context"
	"encoding/json"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/journal"
)

// Steps reach these methods through their context: see runenv.Executor.

func (d *executor) CheckLease(ctx context.Context) error {
	err := readJournalWithRetry(ctx, func(ctx context.Context) error { return d.Journal.CheckLease(ctx, d.lease) })
	// If ctx is done, the journal is not at fault: the step timed out or failed for another reason.
	if err != nil && lifecycle.KindOf(err) != lifecycle.Conflict && ctx.Err() == nil {
		d.journalUnreachable.Store(true)
	}
	if err != nil {
		return err
	}
	if d.plan.Reservation == nil {
		return nil
	}
	return d.plan.Reservation.Check(ctx)
}

func (d *executor) StepBegan(step string) bool { return d.begun[step] }

func (d *executor) LastRecord(step string) journal.Record {
	if d.intents[step] {
		return journal.Record{Type: journal.RecordIntent, Run: d.plan.ID, Step: step, Time: d.intentTimes[step]}
	}
	return d.results[step]
}

func (d *executor) NotifyWaiting(step, detail string) {
	d.emitEvent(lifecycle.Event{Type: lifecycle.EventWait, Step: step, Detail: detail})
}

func (d *executor) SetStepMessage(text string, isWarning bool) {
	d.stepMessage.Store(stepMessage{text, isWarning})
}

// SetStepData sets the [journal.Record].Data of the current step's result. The last call wins.
// Outside a run, SetStepData does nothing.
func SetStepData(ctx context.Context, data json.RawMessage) {
	if d, ok := ctx.Value(runenv.ExecutorKey{}).(*executor); ok {
		d.stepData.Store(data)
	}
}

type stepMessage struct {
	text      string
	isWarning bool
}

// Plan lets package fakes look up the calling step's plan, whichever journal stores the run.
func (d *executor) Plan() *lifecycle.Plan { return d.plan }
