package job

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Watch calls f with the result of [Service.Get], immediately and after each change to the job,
// until the job has ended or f returns an error. Progress between the steps of a host does not
// count as a change. Temporary failures of the journal are retried until ctx ends.
func (s *Service) Watch(ctx context.Context, id string, f func(Status) error) error {
	var last Status
	var seen int64
	for {
		status, err := s.getWithOwner(ctx, id)
		if err == nil {
			if !isSameJobStatus(last, status) {
				last = status
				if err := f(status); err != nil {
					return lifecycle.Wrap(err, "")
				}
				if status.State != lifecycle.StateOpen {
					return nil
				}
			}
			seen, err = s.waitForChange(ctx, status, seen)
		}

		// The read and the wait can both fail temporarily.
		if lifecycle.KindOf(err).Temporary() && ctx.Err() == nil {
			err = s.sleepPollInterval(ctx)
		}
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return lifecycle.Wrap(err, "")
		}
	}
}

// ownerCheckInterval is how often Watch checks whether the owner has died, since that writes no
// record.
const ownerCheckInterval = 30 * time.Second

// waitForChange is like [journal.Journal.Wait], but returns after ownerCheckInterval if the job has
// an owner.
func (s *Service) waitForChange(ctx context.Context, status Status, seen int64) (int64, error) {
	if status.Owner == "" {
		return s.journal.Wait(ctx, status.ID, seen)
	}

	within, cancel := context.WithTimeout(ctx, ownerCheckInterval)
	defer cancel()
	revision, err := s.journal.Wait(within, status.ID, seen)
	if within.Err() != nil {
		return seen, ctx.Err()
	}
	return revision, err
}

func isSameJobStatus(a, b Status) bool {
	isSameHost := func(x, y HostStatus) bool { return x.State == y.State && x.DisplayState == y.DisplayState }
	return a.Activity == b.Activity && a.Updated.Equal(b.Updated) && a.Paused == b.Paused && a.Canceled == b.Canceled &&
		slices.EqualFunc(a.Hosts, b.Hosts, isSameHost)
}

// Wait blocks until a job has ended, and returns its state; see [Status.Err]. Wait does not run
// the job.
func (s *Service) Wait(ctx context.Context, id string) (last Status, err error) {
	err = s.Watch(ctx, id, func(status Status) error {
		last = status
		return nil
	})
	return last, err
}
