package engine

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
)

// enterReservation enters the plan's reservation, if any, and returns an error if the step may not
// begin.
func (d *executor) enterReservation(ctx context.Context, s lifecycle.Step) error {
	if d.plan.Reservation == nil {
		return nil
	}
	blockers := d.newBlockers(ctx)
	defer blockers.Close()
	d.journalUnreachable.Store(false)
	err := guard.CallContext(ctx, "the reservation", func() error {
		return d.plan.Reservation.Enter(d.stepContext(blockers.Attach(ctx), s))
	})
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return stopError{lifecycle.KindOf(ctx.Err()).Errorf("interrupted before step %s: %w", s.ID, err)}
	case d.journalUnreachable.Load():
		return stopError{err}
	case d.changed && lifecycle.KindOf(err).Temporary():
		return stopError{markIfTimedOut(err)}
	}
	return err
}

func (d *executor) leaveReservation(ctx context.Context, state lifecycle.State) {
	if d.plan.Reservation == nil {
		return
	}
	_ = guard.CallContext(ctx, "the reservation", func() error { // the run's state is recorded already
		d.plan.Reservation.Leave(ctx, state != lifecycle.StateOpen && !d.changed)
		return nil
	})
}
