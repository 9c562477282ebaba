package job

import (
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// maxIdleTime is how long an unfinished job can be idle before an equal request without an ID is
// more likely new work, such as next month's rebuild, than a retry. It is a day plus an hour, so
// that a caller that sleeps for a day between its retries still continues its job.
const maxIdleTime = 25 * time.Hour

// maxHarmlessIdleTime is maxIdleTime for work that is safe to repeat. It is less than a day, so
// that tonight's backup is not mistaken for a retry of last night's.
const maxHarmlessIdleTime = 12 * time.Hour

// isAbandoned reports whether an unfinished job has been idle for longer than maxIdle.
func (s *Service) isAbandoned(ctx context.Context, status Status, maxIdle time.Duration) (bool, error) {
	now := s.runConfig().Now()
	isRecent := func(t time.Time) bool { return now.Sub(t) < maxIdle }
	if isRecent(status.Updated) || isRecent(status.Policy.NotBefore) {
		return false, nil
	}

	owner, err := s.journal.Owner(ctx, status.ID)
	if err != nil {
		return false, err
	}
	waitsForOperator := status.Paused != "" || status.hasHostInState(HostHeld)
	canProgress := status.hasHostInState(HostRunning) || !waitsForOperator
	if owner != "" && canProgress {
		return false, nil
	}

	for _, h := range status.Hosts {
		if h.State != HostRunning { // the job's own records show when every other host ended
			continue
		}
		attempts, err := s.readAttempts(ctx, h)
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(attempts.activity, isRecent) {
			return false, nil
		}
	}
	return true, nil
}

// checkNotAbandoned keeps an erasing request without an ID from continuing an old job.
func (s *Service) checkNotAbandoned(ctx context.Context, j scheduler.Status) error {
	isAbandoned, err := s.isAbandoned(ctx, statusFromRollout(j), maxIdleTime)
	if err != nil {
		return err
	}
	if !isAbandoned {
		return nil
	}

	return newOldJobError(j, "has been idle for over a day")
}

func newOldJobError(j scheduler.Status, detail string) error {
	problem := "job " + j.Run + " for the same request is unfinished and " + detail
	if j.State != lifecycle.StateOpen {
		return lifecycle.Conflict.Errorf("%s; continue that job, cancel it, or give the request an ID", problem)
	}
	// An open job claims its hosts, so an ID alone would conflict too.
	locked := &lifecycle.LockedError{Resource: "the request", Run: j.Run, Owner: j.Actor}
	return lifecycle.Conflict.Errorf("%s%.0w; continue or cancel that job before you make a new request",
		problem, locked)
}

// listOldHosts returns the hosts on which a job did its work before it was abandoned, even if a
// process has resumed the job since. A request without an ID must not report that work as its own.
func (s *Service) listOldHosts(ctx context.Context, kind Kind, j scheduler.Status) (hosts []string, err error) {
	status := statusFromRollout(j)
	now := s.runConfig().Now()
	if now.Sub(status.Began) < maxHarmlessIdleTime {
		return nil, nil
	}

	maxIdle := maxHarmlessIdleTime
	var activity []time.Time
	firstWork := map[string]time.Time{}
	for _, h := range status.Hosts {
		attempts, err := s.readAttempts(ctx, h)
		if err != nil {
			return nil, err
		}
		activity = append(activity, attempts.activity...)
		if attempts.planKind != "" && !slices.Contains(kind.harmlessPlans, attempts.planKind) {
			maxIdle = maxIdleTime
		}
		if !rollout.IsJobPhase(h.Name) && h.State != HostSkipped {
			firstWork[h.Name] = attempts.firstWork
		}
	}

	abandonedUntil, err := s.findEndOfAbandonment(ctx, status, activity, maxIdle)
	if err != nil {
		return nil, err
	}
	for _, h := range status.Hosts {
		if at := firstWork[h.Name]; !at.IsZero() && at.Before(abandonedUntil) {
			hosts = append(hosts, h.Name)
		}
	}
	return hosts, nil
}

// findEndOfAbandonment returns when a job was last resumed after more than maxIdle, the present
// time if it is still abandoned, or zero. activity has the times of the records of its runs.
func (s *Service) findEndOfAbandonment(
	ctx context.Context, status Status, activity []time.Time, maxIdle time.Duration,
) (time.Time, error) {
	isAbandoned, err := s.isAbandoned(ctx, status, maxIdle)
	if err != nil {
		return time.Time{}, err
	}
	if isAbandoned {
		return s.runConfig().Now(), nil
	}

	records, err := s.journal.Records(ctx, status.ID)
	if err != nil {
		return time.Time{}, err
	}
	for _, r := range records {
		activity = append(activity, r.Time)
	}

	for _, r := range slices.Backward(records) {
		isResumed := r.Type == journal.RecordResume || r.Type == journal.RecordRetry
		isShortlyBefore := func(t time.Time) bool { return t.Before(r.Time) && r.Time.Sub(t) < maxIdle }
		if isResumed && !slices.ContainsFunc(activity, isShortlyBefore) {
			return r.Time, nil
		}
	}
	return time.Time{}, nil
}
