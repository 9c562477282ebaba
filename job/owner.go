package job

import (
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/journal"
)

// CheckCanExecute returns nil if this program has everything that it needs to run the job, and
// changes nothing. Call it before [Service.Continue], which unpauses the job for every process.
//
// Errors: NotFound (the job, its kind, or something that the job needs: see
// [Definition].CheckCanExecute), and those of the kind's [lifecycle.Planner] for each open run.
func (s *Service) CheckCanExecute(ctx context.Context, id string) error {
	j, err := scheduler.Load(ctx, s.journal, id)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	r, err := s.restoreRunnableRollout(j)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}

	for _, h := range statusFromRollout(j).Hosts {
		if h.State != HostRunning {
			continue
		}
		if err := s.checkCanRestoreRun(ctx, h.Run, r.Planner); err != nil {
			return lifecycle.Wrap(lifecycle.Wrap(err, h.Name), "")
		}
	}
	return nil
}

func (s *Service) checkCanRestoreRun(ctx context.Context, run string, restore lifecycle.Planner) error {
	records, err := s.journal.Records(ctx, run)
	if err != nil {
		return ignoreNotFound(err)
	}
	if records[0].Plan == nil || journal.StatusOf(records).State != lifecycle.StateOpen {
		return nil
	}

	plan := records[0].Plan
	return guard.Call("Planner", func() error {
		_, err := restore(ctx, plan.Kind, plan.Args, plan.Facts)
		return err
	})
}

// WaitStopped blocks until a [Service.Stop] has taken effect, so that no process runs the job, or
// until the job has ended.
//
// Errors: Precondition (the job was not stopped, or was continued or canceled since), NotFound.
func (s *Service) WaitStopped(ctx context.Context, id string) error {
	for {
		err := s.checkStopped(ctx, id)
		if !errors.As(err, new(*lifecycle.LockedError)) {
			return lifecycle.Wrap(err, "")
		}
		// The caller's own channels are usually closed by now, and must not end the wait.
		if err := s.With(lifecycle.Interrupts{}.Option()).sleepPollInterval(ctx); err != nil {
			return lifecycle.Wrap(err, "")
		}
	}
}

// checkStopped returns a [lifecycle.LockedError] while a stopped job still has an owner.
func (s *Service) checkStopped(ctx context.Context, id string) error {
	status, err := s.getStatus(ctx, id)
	switch {
	case err != nil:
		return err
	case status.State != lifecycle.StateOpen:
		return nil
	case !status.Stopped || status.Canceled != "":
		return lifecycle.Precondition.Errorf("job %s is not stopped; somebody has continued or canceled it", id)
	}
	return s.checkNoOwner(ctx, id)
}

// checkNoOwner returns a [lifecycle.LockedError] while an open job has an owner.
func (s *Service) checkNoOwner(ctx context.Context, id string) error {
	owner, err := s.journal.Owner(ctx, id)
	if err != nil {
		return err
	}
	if owner == "" {
		return nil
	}
	locked := &lifecycle.LockedError{Resource: "job " + id, Run: id, Owner: owner}
	return lifecycle.Conflict.Errorf("%w: wait for that process to end, or cancel the job", locked)
}
