package rollout

import (
	"context"
	"errors"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Check refuses a wrong policy or list of hosts as [lifecycle.Invalid].
func (r *Rollout) Check() error {
	a, err := r.args()
	if err == nil {
		_, err = newRules(a.Policy, a.state().Hosts)
	}
	return lifecycle.Wrap(err, "rollout.Check", "")
}

// Create records the rollout without running it; [Rollout.Run] with the same ID then drives it.
// confirm is called when the record is durable, and before any process can drive the rollout. If
// confirm fails, the rollout ends [lifecycle.Refused]. After an error with the state
// [lifecycle.Open], the rollout may exist.
func (r *Rollout) Create(ctx context.Context, confirm func(context.Context) error, opts ...lifecycle.Option) error {
	d := r.driver(opts)
	err := d.begin(ctx)
	if err == nil {
		err = d.handOver(ctx, confirm(ctx))
	}
	return lifecycle.Wrap(err, "rollout.Create", "")
}

// handOver releases an open rollout to its next driver, or ends it because of a refusal.
func (d *driver) handOver(ctx context.Context, refusal error) error {
	var err error
	if refusal != nil {
		d.recordEnd(ctx, lifecycle.Refused, refusal)
		err = d.stopped
	}
	if released := d.release(ctx); refusal == nil {
		err = released
	}
	if err == nil {
		return refusal
	}
	err = errors.Join(refusal, err)
	return lifecycle.Wrap(&lifecycle.StateError{Run: d.rollout.ID, State: lifecycle.Open, Err: err}, "", "")
}

// Reopen opens a rollout again that has ended in the state old. Its failed hosts then continue at the
// step that failed, and older requests to cancel are ignored. A replacement that is not nil gives the
// rollout new hosts, a new policy and a new job; hosts that have begun must stay.
//
// admit gets the state of the reopened rollout twice: before anything is written, and as the confirm
// of [Rollout.Create]. A rollout that has changed since old is a [lifecycle.Conflict].
func Reopen(ctx context.Context, old Status, replacement *Rollout, admit func(context.Context, Status) error, opts ...lifecycle.Option) error {
	const op = "rollout.Reopen"
	d := (&Rollout{ID: old.Run}).driver(opts)
	err := lifecycle.Wait(ctx, "the last driver of job "+old.Run, time.Second, 10*time.Second, func(ctx context.Context) (_ bool, _ string, err error) {
		d.lease, err = d.Journal.Acquire(ctx, old.Target, old.Run, d.Owner)
		if errors.As(err, new(*lifecycle.LockedError)) {
			if now, unread := Load(ctx, d.Journal, old.Run); unread == nil && now.rev == old.rev {
				return false, err.Error(), nil // that driver has ended the rollout, and is about to release it
			}
		}
		return err == nil, "", err
	})
	if err != nil {
		return lifecycle.Wrap(err, op, "")
	}
	reopened, err := d.reopenIfAdmitted(ctx, old, replacement, admit)
	if err != nil {
		return lifecycle.Wrap(errors.Join(err, d.release(ctx)), op, "")
	}
	return lifecycle.Wrap(d.handOver(ctx, admit(ctx, reopened)), op, "")
}

func (d *driver) reopenIfAdmitted(ctx context.Context, old Status, replacement *Rollout, admit func(context.Context, Status) error) (s Status, err error) {
	records, err := d.Journal.Records(ctx, old.Run)
	if err != nil {
		return s, err
	}
	if len(records) != old.rev || old.State == lifecycle.Open {
		return s, lifecycle.Conflict.Errorf("somebody else has continued job %s", old.Run)
	}
	requests, err := lifecycle.Signals(ctx, d.Journal, old.Run)
	if err == nil {
		err = notDeleted(old.Run, requests)
	}
	// One record does both, so that a crash cannot leave a new plan that is halted.
	retry := lifecycle.Record{Type: lifecycle.RecordRetry, Asked: len(requests)}
	if err == nil && replacement != nil {
		retry.Plan, err = replacement.replacePlan(old)
	}
	if err == nil {
		s, err = summarize(append(records[:len(records):len(records)], retry), requests)
	}
	if err == nil {
		err = admit(ctx, s)
	}
	if err != nil {
		return s, err
	}
	return s, d.write(ctx, retry)
}

// replacePlan returns the plan record with which r replaces a recorded rollout.
func (r *Rollout) replacePlan(old Status) (*lifecycle.PlanRecord, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	a, _ := r.args() // checked
	state := a.state()
	index := state.index()
	for _, h := range old.Hosts.Hosts {
		if _, stays := index[h.Host]; !stays && h.Attempts > 0 {
			return nil, lifecycle.Precondition.Errorf("%s has begun, and must stay in job %s", h.Host, old.Run)
		}
	}
	if r.ReadOnly != old.ReadOnly {
		return nil, lifecycle.Invalid.Errorf("job %s cannot change between reading and writing; submit a new one", old.Run)
	}
	return a.plan(old.Run)
}
