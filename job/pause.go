package job

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/scheduler"
)

// This file handles the other jobs that a job pauses: see [Definition].JobsToPause.

// listJobsToPause returns the IDs of the open jobs that j pauses, with the reasons.
func (s *Service) listJobsToPause(ctx context.Context, j scheduler.Job) (map[string]string, error) {
	kind, err := s.findKind(j.Kind)
	if err != nil {
		return nil, err
	}
	return kind.jobsToPause(ctx, s, j)
}

// pauseOthersAndAdmit pauses the jobs from listJobsToPause, and then calls admit. In this order, a
// crash cannot leave j admitted while those jobs keep running. If admit fails, they stay paused,
// because they may be what blocks j. The error then names them.
func (s *Service) pauseOthersAndAdmit(ctx context.Context, j scheduler.Job, admit func() error) error {
	reasons, err := s.listJobsToPause(ctx, j)
	if err != nil {
		return err
	}

	var note string
	for _, id := range slices.Sorted(maps.Keys(reasons)) {
		err := s.pauseAndNotify(ctx, id, reasons[id])
		if errors.Is(err, lifecycle.Precondition) { // the job has just ended
			continue
		}
		if err != nil {
			return fmt.Errorf("cannot pause job %s: %w%s", id, err, note)
		}
		note += fmt.Sprintf("; job %s is paused, because %s", id, reasons[id])
	}

	err = admit()
	if err != nil && note != "" {
		return fmt.Errorf("%w%s", err, note)
	}
	return err
}

// pauseAndNotify pauses a job and sends [lifecycle.EventPause]. A job that is already paused keeps
// its reason.
func (s *Service) pauseAndNotify(ctx context.Context, id, reason string) error {
	status, err := s.getStatus(ctx, id)
	if err != nil {
		return err
	}
	if status.Paused == "" {
		if err := s.newRolloutControl(id).Pause(ctx, reason); err != nil {
			return err
		}
	}

	config := s.runConfig()
	guard.NewObservers[lifecycle.Event](config.Observers).Notify(lifecycle.Event{
		Time: config.Now(), Type: lifecycle.EventPause, Job: id, Operation: status.Operation, Request: config.Request,
		Detail: reason,
	})
	return nil
}

// addPausedJobs sets Pauses, and adds the advice to cancel each of those jobs. Errors are
// ignored, as for other advice.
func (s *Service) addPausedJobs(ctx context.Context, status Status) Status {
	reasons, _ := s.listJobsToPause(ctx, status.recordedJob())
	maps.DeleteFunc(reasons, func(id, _ string) bool {
		other, err := s.getStatus(ctx, id)
		return err == nil && other.Paused == ""
	})
	if len(reasons) == 0 {
		return status
	}

	status.Pauses = reasons
	firstAlternative := slices.IndexFunc(status.Advice, func(a Advice) bool { return a.Alternative })
	if firstAlternative < 0 {
		firstAlternative = len(status.Advice)
	}
	var cancels []Advice
	for _, id := range slices.Sorted(maps.Keys(reasons)) {
		cancels = append(cancels, Advice{
			Remedy: RemedyCancel, Job: id, Reason: "to end the job that was paused because " + reasons[id],
		})
	}
	status.Advice = slices.Insert(status.Advice, firstAlternative, cancels...)
	return status
}
