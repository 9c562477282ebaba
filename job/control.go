package job

import (
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/scheduler"
)

// A control request is durable when its method returns. Running hosts read the requests at each
// safe point, and before and after recording each intent. An unknown job is NotFound, and a missing
// reason is Invalid.

func (s *Service) newRolloutControl(id string) scheduler.Control {
	c := s.runConfig()
	return scheduler.Control{Rollout: id, Journal: s.journal, Actor: c.Actor, Now: c.Now}
}

// Pause keeps a job from starting further hosts, until [Service.Unpause] or [Service.Continue].
// Running hosts continue.
//
// Errors: Precondition (the job has ended), Invalid (the reason is empty), NotFound.
func (s *Service) Pause(ctx context.Context, id, reason string) error {
	return s.finishPauseChange(ctx, id, true, s.newRolloutControl(id).Pause(ctx, reason))
}

// Stop is like [Service.Pause], but also stops the running hosts that are still intact, in
// whichever process runs the job. Once Stop has returned, no further change to such a host begins.
// Its run stays open, so the node may remain cordoned or armed, and its databases may remain
// stopped for a backup. The current owner finishes each host that is already erased, powered off or
// removed from etcd: see [lifecycle.Step.Disrupts]. After that, no process runs the job until it is
// unpaused or canceled.
//
// Errors: Conflict (the job is canceling), and those of Pause.
func (s *Service) Stop(ctx context.Context, id, reason string) error {
	return s.finishPauseChange(ctx, id, true, s.newRolloutControl(id).Stop(ctx, reason))
}

// Unpause ends a pause. Held hosts remain held.
//
// Errors: Conflict (the job is canceling), Precondition (the job has ended), NotFound.
func (s *Service) Unpause(ctx context.Context, id string) error {
	defer s.wakeServeLoop()
	return s.finishPauseChange(ctx, id, false, s.newRolloutControl(id).Resume(ctx, "resumed"))
}

// finishPauseChange returns the error of a control request, or else calls the kind's Paused hook.
func (s *Service) finishPauseChange(ctx context.Context, id string, isPaused bool, err error) error {
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	s.notifyKind(ctx, id, "Paused", func(r *scheduler.Rollout) {
		if r.Paused != nil {
			r.Paused(ctx, isPaused)
		}
	})
	return nil
}

// Hold keeps a job from starting one host, until [Service.Unhold] or [Service.Skip]. Other jobs may
// claim the host in the meantime.
//
// Errors: Precondition (the host has started; the job has ended), Invalid (the reason is empty),
// NotFound.
func (s *Service) Hold(ctx context.Context, id, host, reason string) error {
	return lifecycle.Wrap(s.newRolloutControl(id).Hold(ctx, host, reason), "")
}

// Unhold lets a job start a held host.
//
// Errors: Conflict (another job or run has claimed the host; the job is canceling), Precondition
// (the job has ended), NotFound.
func (s *Service) Unhold(ctx context.Context, id, host string) error {
	if err := s.checkHostsUnclaimed(ctx, id, host); err != nil {
		return lifecycle.Wrap(err, "")
	}
	return lifecycle.Wrap(s.newRolloutControl(id).Unhold(ctx, host, "released"), "")
}

// checkHostsUnclaimed applies the admission rule to hosts that a job is about to claim again.
func (s *Service) checkHostsUnclaimed(ctx context.Context, id string, hosts ...string) error {
	if len(hosts) == 0 {
		return nil
	}
	job, err := scheduler.Load(ctx, s.journal, id)
	if err != nil {
		return err
	}

	wanted := toSet(hosts)
	claims := slices.DeleteFunc(job.Job.Claims, func(name string) bool { return !wanted[name] })
	return checkClaimConflicts(ctx, s.runConfig(), claimSet{id: id, claims: claims, start: job.Policy.NotBefore})
}

// Skip removes a host from a job's work. The host must be waiting, held, deferred or failed. A
// failed host stays as its run left it. If the job has ended, call [Service.Continue] for the
// remaining hosts. A job that has left a skipped host out of service may still end failed: see
// [rollout.Rollout.CheckLeftBehind].
//
// Errors: Precondition (the host is running or done; the job is done), Invalid (the reason is
// empty), NotFound.
func (s *Service) Skip(ctx context.Context, id, host, reason string) error {
	if err := s.newRolloutControl(id).Skip(ctx, host, reason); err != nil {
		return lifecycle.Wrap(err, "")
	}
	s.notifyKind(ctx, id, "Skipped", func(r *scheduler.Rollout) {
		if r.Skipped != nil {
			r.Skipped(ctx, host)
		}
	})
	return nil
}

// notifyKind calls a hook of the job's kind. Errors are ignored, because a control request is valid
// even if this program does not support that kind.
func (s *Service) notifyKind(ctx context.Context, id, hook string, call func(*scheduler.Rollout)) {
	j, err := scheduler.Load(ctx, s.journal, id)
	if err != nil {
		return
	}
	r, err := s.restoreRollout(j)
	if err != nil {
		return
	}

	_ = guard.Call(hook, func() error {
		call(r)
		return nil
	})
}

// Cancel ends a job. Once Cancel has returned, no further host starts, and running hosts start only
// their Finally steps, even if they are already erased; but see [lifecycle.Step.Commits]. A second
// Cancel interrupts the waits in those steps. If no process is running the job, the job ends at the
// next [Service.Execute] or [Service.Serve].
//
// A job that has ended failed or deferred can be canceled too, so that no retry continues it.
//
// Errors: Precondition (the job is done, or has ended canceled), Invalid (the reason is empty),
// NotFound.
func (s *Service) Cancel(ctx context.Context, id, reason string) error {
	return lifecycle.Wrap(s.newRolloutControl(id).Cancel(ctx, reason), "")
}

// DeferWaiting ends a job without canceling any work: running hosts are finished, and the hosts
// that have not started are deferred. [Service.Continue] retries them once the job has ended.
//
// Errors: Precondition (the job has ended), Invalid (the reason is empty), NotFound.
func (s *Service) DeferWaiting(ctx context.Context, id, reason string) error {
	return lifecycle.Wrap(s.newRolloutControl(id).DeferWaiting(ctx, reason), "")
}

// Delete cancels a job and hides the job once it has ended. Its records stay in the journal.
func (s *Service) Delete(ctx context.Context, id, reason string) error {
	if err := s.newRolloutControl(id).Delete(ctx, reason); err != nil {
		return lifecycle.Wrap(err, "")
	}
	return lifecycle.Wrap(s.runCleanUpHooks(ctx), "")
}

func (s *Service) runCleanUpHooks(ctx context.Context) (err error) {
	for _, k := range s.kinds {
		if k.cleanUp != nil {
			err = errors.Join(err, guard.Call("CleanUp", func() error { return k.cleanUp(ctx, s) }))
		}
	}
	return err
}

// reopenUnchanged reopens a job that failed or was canceled, unless this program could not run it.
func (s *Service) reopenUnchanged(ctx context.Context, id string) error {
	return s.reopenJob(ctx, id, func(old scheduler.Status) (*scheduler.Rollout, error) {
		if old.State == lifecycle.StateDone {
			return nil, lifecycle.Precondition.Errorf("job %s is done, so there is nothing to continue", id)
		}
		_, err := s.restoreRunnableRollout(old)
		return nil, err
	})
}

// Update replaces the spec of a job that failed or was canceled, and reopens the job as
// [Service.Continue] does. The new spec must have the same kind, and must keep the hosts that have
// started; see also [Definition].Update.
//
// Errors: Conflict (the job is open; or as for Submit), Precondition (the job is done; a host
// that has started is missing), NotFound, and those of [Service.Submit].
func (s *Service) Update(ctx context.Context, id string, spec Spec) error {
	return lifecycle.Wrap(s.reopenJob(ctx, id, func(old scheduler.Status) (*scheduler.Rollout, error) {
		return s.buildUpdatedRollout(ctx, old, spec, nil)
	}), "")
}

// ContinueWith is like [Service.Update], but represents an operator's decision: like
// [Service.Continue], it also ends a pause and releases held hosts.
//
// Errors: those of Update and of Continue.
func (s *Service) ContinueWith(ctx context.Context, id string, spec Spec) error {
	status, err := s.getStatus(ctx, id)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}
	return lifecycle.Wrap(s.unblock(ctx, status, func() error { return s.Update(ctx, id, spec) }), "")
}

// buildUpdatedRollout returns the rollout that would replace old, and changes nothing. pv is nil
// except in a preview.
func (s *Service) buildUpdatedRollout(
	ctx context.Context, old scheduler.Status, spec Spec, pv *previewer,
) (*scheduler.Rollout, error) {
	id := old.Run
	req, err := newSubmitRequest(spec, []Option{WithID(id), WithLabels(old.Job.Labels)})
	switch {
	case err != nil:
		return nil, err
	case req.kind != old.Job.Kind:
		return nil, lifecycle.Invalid.Errorf("job %s is of the kind %q, not %q", id, old.Job.Kind, req.kind)
	case old.State == lifecycle.StateOpen:
		return nil, lifecycle.Conflict.Errorf("job %s has not ended; wait for it to finish, or cancel it", id)
	case old.State == lifecycle.StateDone:
		return nil, lifecycle.Precondition.Errorf("job %s is done; submit a new one", id)
	}

	// Check the new spec against the old facts. New facts would omit whatever this program is
	// missing, but the new spec may waive it.
	updated := old
	updated.Job.Args = req.spec
	if _, err := s.restoreRunnableRollout(updated); err != nil {
		return nil, err
	}

	req.previewer = pv
	req.replaces = new(statusFromRollout(old))
	return s.buildRolloutForRequest(ctx, req)
}

// reopenJob reopens an ended job with the rollout that replace returns, or unchanged if that is
// nil.
func (s *Service) reopenJob(
	ctx context.Context, id string, replace func(scheduler.Status) (*scheduler.Rollout, error),
) error {
	old, err := scheduler.Load(ctx, s.journal, id)
	if err != nil {
		return err
	}
	r, err := replace(old)
	if err != nil {
		return err
	}

	reopened := old.Job
	if r != nil {
		reopened = r.Job
	}
	return s.pauseOthersAndAdmit(ctx, reopened, func() error {
		unlock, err := s.lockAdmission(ctx)
		if err != nil {
			return err
		}
		defer unlock()
		return s.reopenUnderLock(ctx, old, scheduler.Reopening{Replacement: r})
	})
}

func (s *Service) reopenUnderLock(ctx context.Context, old scheduler.Status, r scheduler.Reopening) error {
	defer s.wakeServeLoop()
	return scheduler.Reopen(ctx, old, r, func(reopened scheduler.Status) error {
		return checkClaimConflicts(ctx, s.runConfig(), remainingClaims(reopened))
	}, s.runOptions()...)
}

// Continue unblocks a job of any kind after a crash, a pause, a failure or a cancellation. It
// reopens the job if it has ended, ends a pause, and releases held hosts. An open job that is not
// blocked stays unchanged. Continue records an operator's decision and does not run the job. To
// retry automatically, a program should repeat its [Service.Run] call instead.
//
// Failed and deferred hosts start again, followed by the remaining hosts. The kind decides whether
// a failed host gets a new plan, or continues at the step that failed: see
// [rollout.Rollout.Replan].
//
// A job that is canceling or halted has to end before it can continue: run it, or call
// [Service.Wait], and then call Continue.
//
// Errors: Precondition (the job is done), Conflict (the job is canceling; it has halted, and its
// owner is still ending it; or as for Submit), NotFound (the job; the job has ended, and this
// program is missing its kind, or something that the job needs).
func (s *Service) Continue(ctx context.Context, id string) error {
	return lifecycle.Wrap(s.unblockJob(ctx, id), "")
}

func (s *Service) unblockJob(ctx context.Context, id string) error {
	status, err := s.getStatus(ctx, id)
	if err != nil {
		return err
	}
	if err := s.checkNotEnding(ctx, status); err != nil {
		return err
	}

	return s.unblock(ctx, status, func() error {
		if status.State == lifecycle.StateOpen {
			return nil
		}
		return s.reopenUnchanged(ctx, id)
	})
}

// unblock calls reopen, and then ends the holds and the pause of a job.
func (s *Service) unblock(ctx context.Context, status Status, reopen func() error) error {
	id := status.ID
	var held []string
	for _, h := range status.Hosts {
		if h.State == HostHeld {
			held = append(held, h.Name)
		}
	}

	// Check for conflicts before anything is written.
	if err := s.checkHostsUnclaimed(ctx, id, held...); err != nil {
		return err
	}

	if err := reopen(); err != nil {
		return err
	}
	for _, host := range held {
		if err := s.newRolloutControl(id).Unhold(ctx, host, "released"); err != nil {
			return err
		}
	}
	if status.Paused != "" {
		return s.Unpause(ctx, id)
	}
	return nil
}

// checkNotEnding returns an error if an open job would end even if it were continued. A halted job
// without an owner is accepted, so that Continue and Execute still work after a crash or a stop.
func (s *Service) checkNotEnding(ctx context.Context, status Status) error {
	switch {
	case status.State != lifecycle.StateOpen:
		return nil
	case status.Canceled != "":
		return scheduler.CancelingError(status.ID)
	case status.Halted == "":
		return nil
	}

	err := s.checkNoOwner(ctx, status.ID)
	if errors.As(err, new(*lifecycle.LockedError)) {
		return lifecycle.Conflict.Errorf("job %s has halted and is waiting for its running nodes; "+
			"continue it once it has ended", status.ID)
	}
	return err
}
