package job

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// Execute runs a job in this process until it has ended. Execute returns nil for a job that is
// done, and otherwise an error with a [lifecycle.StateError] that carries the job's state. For a
// job that has already ended, Execute returns the recorded result. A job whose remaining hosts need
// another process stays open (see [Status.NeedsHandover]), as does a job after [Service.Stop].
//
// Other errors: Conflict with a [lifecycle.LockedError] (another process runs the job), NotFound
// (the job, its kind, or something that the job needs: see [Definition].CheckCanExecute).
func (s *Service) Execute(ctx context.Context, id string) error {
	return lifecycle.Wrap(s.executeJobByID(ctx, id), "")
}

// Join is like [Service.Execute], but waits while another process is running the job, and takes
// over if that process dies. Canceling ctx only detaches the caller and leaves the job open; use
// [Service.Cancel] to end it.
func (s *Service) Join(ctx context.Context, id string) error {
	err := s.Execute(ctx, id)
	for IsOwnedElsewhere(err, id) {
		if err = s.sleepPollInterval(ctx); err != nil {
			return lifecycle.Wrap(&lifecycle.StateError{Run: id, State: lifecycle.StateOpen, Err: err}, "")
		}
		err = s.Execute(ctx, id)
	}

	isTransient := ctx.Err() != nil || lifecycle.KindOf(err).Temporary()
	if lifecycle.StateOf(err) == "" && isTransient {
		// Another process may be running the job, so the error must not look like a refusal.
		return lifecycle.Wrap(&lifecycle.StateError{Run: id, State: lifecycle.StateOpen, Err: err}, "")
	}
	return err
}

func (s *Service) executeJobByID(ctx context.Context, id string) error {
	j, err := scheduler.Load(ctx, s.journal, id)
	if err != nil {
		return err
	}
	if j.State != lifecycle.StateOpen {
		return endedJobError(statusFromRollout(j))
	}

	err = s.executeJob(ctx, j)
	if errors.Is(err, lifecycle.Precondition) && lifecycle.StateOf(err) == "" { // another owner may have ended it
		if status, readErr := s.getStatus(ctx, id); readErr == nil && status.State != lifecycle.StateOpen {
			return endedJobError(status)
		}
	}
	return err
}

// endedJobError returns the result of Execute for a job that has ended.
func endedJobError(s Status) error {
	if s.State == lifecycle.StateDone {
		return nil
	}
	cause := &lifecycle.StateError{Run: s.ID, State: s.stateOfRequest(s.State), Err: s.restoreEndError()}
	return &lifecycle.Error{Kind: lifecycle.KindOf(s.Err()), Err: cause}
}

func (s *Service) executeJob(ctx context.Context, j scheduler.Status) error {
	r, err := s.restoreRolloutToExecute(ctx, j)
	if err != nil {
		return err
	}

	// Without these checks, a server would write a record at each poll.
	if err := cmp.Or(j.Hosts.CheckNotStopped(), r.CheckHandover(j, s.runConfig().Now())); err != nil {
		return j.Hosts.KindOfFailure(lifecycle.KindOf(err)).Errorf("%w",
			&lifecycle.StateError{Run: j.Run, State: lifecycle.StateOpen, Err: err})
	}
	if kind, _ := s.findKind(j.Job.Kind); kind.journal != nil {
		if _, err := kind.journal.Records(ctx, j.Run); errors.Is(err, lifecycle.NotFound) {
			return errOtherJournal(kind)
		}
	}

	s.addAdmissionHooks(r, j.Run)
	own := engine.NewConfig(s.options...) // a server acts on behalf of the submitter
	opts := append(s.runOptions(), lifecycle.WithActor(cmp.Or(own.Actor, j.Actor)),
		lifecycle.WithRequestID(cmp.Or(own.Request, j.Request)))
	return r.Run(jobscope.WithExecution(ctx), opts...)
}

// addAdmissionHooks makes the rollout apply the admission rule again before it starts hosts.
func (s *Service) addAdmissionHooks(r *scheduler.Rollout, id string) {
	r.Confirm = func(ctx context.Context) error {
		current, err := scheduler.Load(ctx, s.journal, id)
		if err != nil {
			return err
		}
		return checkClaimConflicts(ctx, s.runConfig(), remainingClaims(current))
	}

	if r.Job.DefersClaimedHosts {
		r.CheckUnclaimed = func(ctx context.Context, host string) error {
			work, err := readOpenJobsAndRuns(ctx, s.journal, id)
			if err != nil {
				return err
			}
			return work.checkUnclaimed(ctx, id, host, s.runConfig().Now())
		}
	}
}

// restoreRolloutToExecute is like restoreRunnableRollout, but accepts a canceled job that this
// program could not run, because such a job only has to end.
func (s *Service) restoreRolloutToExecute(ctx context.Context, j scheduler.Status) (*scheduler.Rollout, error) {
	r, err := s.restoreRunnableRollout(j)
	if err == nil {
		return r, nil
	}
	if j.Hosts.Canceled == "" {
		return nil, err
	}

	r, err = s.restoreRollout(j)
	if err != nil {
		return s.newCancelOnlyRollout(ctx, j, err)
	}
	return r, nil
}

// restoreRollout rebuilds the rollout of a recorded job.
func (s *Service) restoreRollout(j scheduler.Status) (*scheduler.Rollout, error) {
	kind, err := s.findKind(j.Job.Kind)
	if err != nil {
		return nil, err
	}
	return kind.build(j.Run, j.Job)
}

// restoreRunnableRollout is like restoreRollout, but fails unless this program has everything that
// it needs to run the job.
func (s *Service) restoreRunnableRollout(j scheduler.Status) (*scheduler.Rollout, error) {
	kind, err := s.findKind(j.Job.Kind)
	if err != nil {
		return nil, err
	}
	if err := kind.checkCanExecute(j.Job); err != nil {
		return nil, err
	}
	return kind.build(j.Run, j.Job)
}

// newCancelOnlyRollout returns a rollout that can only end a canceled job. It stands in for the
// job's own rollout, which failed to build with cause. It returns an error if a host still has an
// open run, because ending that run requires its steps.
func (s *Service) newCancelOnlyRollout(
	ctx context.Context,
	j scheduler.Status,
	cause error,
) (*scheduler.Rollout, error) {
	var unfinished []string
	for _, h := range statusFromRollout(j).Hosts {
		if h.State != HostRunning {
			continue
		}
		run, err := journal.ReadStatus(ctx, s.journal, h.Run)
		if errors.Is(err, lifecycle.NotFound) { // the host has not been planned
			continue
		}
		if err != nil {
			return nil, err
		}
		if run.State == lifecycle.StateOpen {
			unfinished = append(unfinished, h.Name)
		}
	}
	if len(unfinished) > 0 {
		return nil, lifecycle.KindOf(cause).Errorf("job %s is canceled, but its runs on %s are unfinished; "+
			"start a program that runs jobs of the kind %q: %w", j.Run, strings.Join(unfinished, ", "),
			j.Job.Kind, cause)
	}

	refuse := func(context.Context, string) (*lifecycle.Plan, error) { return nil, cause }
	refusing := rollout.Rollout{Plan: refuse, PollInterval: s.PollInterval}
	return &scheduler.Rollout{Rollout: refusing, ID: j.Run, Job: j.Job}, nil
}
