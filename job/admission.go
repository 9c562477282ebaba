package job

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// claimSet is the part of a job that the admission rule checks.
type claimSet struct {
	id     string
	claims []string
	hosts  []string // the hosts that its runs will lock
	start  time.Time
}

// claimsOfNewJob returns the claims of a job that has not started.
func claimsOfNewJob(r *scheduler.Rollout) claimSet {
	if r.ReadOnly {
		return claimSet{id: r.ID}
	}

	set := claimSet{id: r.ID, claims: r.Job.Claims, start: r.Policy.NotBefore}
	if !r.Job.IgnoresOpenRuns {
		isDeferred := func(host string) bool { return r.Deferred[host] != nil }
		set.hosts = slices.DeleteFunc(withoutJobPhases(r.Hosts), isDeferred)
	}
	return set
}

// remainingClaims returns the claims that a recorded job still holds.
func remainingClaims(s scheduler.Status) claimSet {
	set := claimSet{id: s.Run, start: s.Policy.NotBefore}
	if s.ReadOnly || s.Job.DefersClaimedHosts {
		return set
	}

	released := map[string]bool{}
	for _, h := range s.Hosts.Hosts {
		isHeldOrCanceled := h.Held != "" || s.Hosts.Canceled != ""
		isSetAside := h.Started.IsZero() && isHeldOrCanceled
		isReleased := h.Outcome != "" || isSetAside
		released[h.Host] = isReleased
		if !isReleased && !s.Job.IgnoresOpenRuns {
			set.hosts = append(set.hosts, h.Host)
		}
	}

	set.hosts = withoutJobPhases(set.hosts)
	set.claims = slices.DeleteFunc(slices.Clone(s.Job.Claims), func(name string) bool { return released[name] })
	return set
}

func withoutJobPhases(hosts []string) []string {
	return slices.DeleteFunc(slices.Clone(hosts), rollout.IsJobPhase)
}

// openWork is a snapshot of a journal's open jobs and runs.
type openWork struct {
	journal journal.Journal
	jobs    []scheduler.Status
	runs    []journal.RunSummary
	readErr error // set if a job cannot be read: its claims are unknown, and its owner may still be running
}

// readOpenJobsAndRuns omits the jobs in except, whose records may be long.
func readOpenJobsAndRuns(ctx context.Context, j journal.Journal, except ...string) (openWork, error) {
	w := openWork{journal: j}
	heads, err := j.Find(ctx, journal.Query{Open: true})
	if err != nil {
		return w, err
	}

	for _, head := range heads {
		if slices.Contains(except, head.Run) {
			continue
		}
		if !journal.IsJob(head.Kind) {
			w.runs = append(w.runs, head)
			continue
		}

		s, err := scheduler.Load(ctx, j, head.Run)
		switch {
		case err == nil && s.State == lifecycle.StateOpen:
			w.jobs = append(w.jobs, s)
		case ctx.Err() != nil || lifecycle.KindOf(err).Temporary():
			return w, cmp.Or(err, ctx.Err())
		case err != nil && !errors.Is(err, lifecycle.NotFound):
			w.readErr = lifecycle.Precondition.Errorf("cannot read job %s, which may have the same nodes; "+
				"stop its program and move its record out of the journal: %w", head.Run, err)
		}
	}
	return w, nil
}

// findEqualJob returns an open, uncanceled job that was created by an equal request, or nil.
func (w openWork) findEqualJob(req submitRequest) *scheduler.Status {
	for _, j := range w.jobs {
		if req.isEqualTo(j) && j.Hosts.Canceled == "" {
			return &j
		}
	}
	return nil
}

// checkConflicts implements the admission rule; see [Service.Submit].
func (w openWork) checkConflicts(ctx context.Context, set claimSet, now time.Time) error {
	if w.readErr != nil && len(set.claims) > 0 {
		return w.readErr
	}
	if err := w.checkJobConflicts(ctx, set, now); err != nil {
		return err
	}
	if set.start.After(now) { // the open runs may have ended by then
		return nil
	}
	return w.checkRunConflicts(ctx, set)
}

// checkJobConflicts returns an error if an open job with the same start has one of the claims.
func (w openWork) checkJobConflicts(ctx context.Context, set claimSet, now time.Time) error {
	startOf := func(c claimSet) time.Time { return slices.MaxFunc([]time.Time{c.start, now}, time.Time.Compare) }
	claims := toSet(set.claims)
	for _, s := range w.jobs {
		other := remainingClaims(s)
		i := slices.IndexFunc(other.claims, func(name string) bool { return claims[name] })
		if i < 0 || other.id == set.id || isRunOfJob(other.id, set.id, other.claims[i]) {
			continue
		}
		if !startOf(other).Equal(startOf(set)) {
			continue
		}

		return w.newJobConflict(ctx, other.claims[i], s)
	}
	return nil
}

// checkRunConflicts returns an error if another job's open run has locked one of the hosts.
func (w openWork) checkRunConflicts(ctx context.Context, set claimSet) error {
	hosts, claims := toSet(set.hosts), toSet(set.claims)
	for _, run := range w.runs {
		isOwn := run.Run == set.id || isRunOfJob(set.id, run.Run, run.Target)
		isWanted := hosts[run.Target] || claims[run.Target]
		if isOwn || run.ReadOnly || !isWanted {
			continue
		}

		holdsByThisRun := func(s scheduler.Status) bool { // such a job has no claim that would name it
			return s.Job.DefersClaimedHosts && isRunOfJob(s.Run, run.Run, run.Target)
		}
		if i := slices.IndexFunc(w.jobs, holdsByThisRun); i >= 0 {
			return w.newJobConflict(ctx, run.Target, w.jobs[i])
		}

		locked := &lifecycle.LockedError{Resource: run.Target, Run: run.Run, Owner: run.Owner}
		if w.hasNoOwner(ctx, run.Run) {
			return lifecycle.Conflict.Errorf("%w, which was interrupted; continue that run, or cancel it", locked)
		}
		return lifecycle.Conflict.Errorf("%w; wait for that run, or cancel it", locked)
	}
	return nil
}

// checkUnclaimed applies the admission rule to one host that job id is about to start.
func (w openWork) checkUnclaimed(ctx context.Context, id, host string, now time.Time) error {
	err := w.checkConflicts(ctx, claimSet{id: id, claims: []string{host}}, now)
	if locked, isLocked := errors.AsType[*lifecycle.LockedError](err); isLocked {
		return lifecycle.Conflict.Errorf("the node is part of open job %s%.0w; wait for that job, or cancel it",
			locked.Run, locked)
	}
	return err
}

// checkNewJob applies the admission rule to a job that has not started. If the job defers claimed
// hosts, it returns the reason for each host that would be deferred now.
func (w openWork) checkNewJob(ctx context.Context, r *scheduler.Rollout, now time.Time) (map[string]error, error) {
	if !r.Job.DefersClaimedHosts {
		return nil, w.checkConflicts(ctx, claimsOfNewJob(r), now)
	}
	if w.readErr != nil {
		return nil, w.readErr
	}
	if r.Policy.NotBefore.After(now) {
		return nil, nil
	}

	hosts := withoutJobPhases(r.Hosts)
	claimed := map[string]error{}
	for _, host := range hosts {
		if err := w.checkUnclaimed(ctx, r.ID, host, now); err != nil {
			claimed[host] = err
		}
	}
	if len(hosts) > 0 && len(claimed) == len(hosts) {
		return nil, lifecycle.Conflict.Errorf("every selected node belongs to another job; %s: %w",
			hosts[0], claimed[hosts[0]])
	}
	return claimed, nil
}

// newJobConflict returns the Conflict error for a resource that job s has claimed. It suggests
// waiting only if the job may be making progress.
func (w openWork) newJobConflict(ctx context.Context, resource string, s scheduler.Status) error {
	state, next := "queued", "continue that job, or cancel it"
	switch {
	case s.Hosts.Canceled != "":
		state, next = "canceled", "run that job to its end"
	case s.Hosts.Paused != "":
		state = "paused"
	case !w.hasNoOwner(ctx, s.Run):
		state, next = "running", "wait for that job, or cancel it"
	case s.Hosts.WasOwned:
		state = ActivityInterrupted
	}

	holder := state + " job " + s.Run
	if s.Actor != "" {
		holder += ", started by " + s.Actor
	}
	locked := &lifecycle.LockedError{Resource: resource, Run: s.Run, Owner: s.Actor}
	// %.0w wraps the error without printing its text.
	return lifecycle.Conflict.Errorf("%s belongs to %s%.0w; %s", resource, holder, locked, next)
}

// hasNoOwner reports whether it is certain that no process is running a job or run.
func (w openWork) hasNoOwner(ctx context.Context, id string) bool {
	owner, err := w.journal.Owner(ctx, id)
	return err == nil && owner == ""
}

// isRunOfJob reports whether a run on host belongs to the job.
func isRunOfJob(job, run, host string) bool {
	parent, ok := journal.JobOfRun(run, host)
	return ok && parent == job
}

func toSet(names []string) map[string]bool {
	set := make(map[string]bool, len(names))
	for _, name := range names {
		set[name] = true
	}
	return set
}

// checkClaimConflicts applies the admission rule to the journal as it is now.
func checkClaimConflicts(ctx context.Context, c engine.Config, set claimSet) error {
	return lifecycle.Wait(ctx, "the journal", time.Second, 10*time.Second,
		func(ctx context.Context) (bool, string, error) {
			work, err := readOpenJobsAndRuns(ctx, c.Journal)
			if err != nil {
				return false, "", err
			}
			err = work.checkConflicts(ctx, set, c.Now())
			return err == nil, "", err
		})
}

const (
	admissionLock    = "job_admission" // cannot collide: host names have no underscore
	admissionTimeout = 2 * time.Minute
)

// checkSameJournal returns an error if k uses a different journal from the service. The caller
// holds the admission lock, so if acquiring that lock through the kind's journal conflicts, both
// are the same journal, even if one is behind a wrapper.
func (s *Service) checkSameJournal(ctx context.Context, k Kind) error {
	if k.journal == nil {
		return nil
	}
	if reflect.ValueOf(k.journal).Comparable() && k.journal == s.journal {
		return nil
	}

	lease, err := k.journal.Acquire(ctx, admissionLock, admissionLock+"_probe", s.runConfig().Owner)
	if errors.As(err, new(*lifecycle.LockedError)) {
		return nil
	}
	if err != nil {
		return err
	}
	_ = k.journal.Release(ctx, lease)
	return errOtherJournal(k)
}

func errOtherJournal(k Kind) error {
	return lifecycle.Invalid.Errorf("jobs of the kind %q use a different journal from this service; "+
		"give job.New the journal of their site", k.name)
}

// lockAdmission serializes admission across all processes, so that equal requests join the same job
// and conflicting ones are rejected immediately. Safety does not depend on this lock.
func (s *Service) lockAdmission(ctx context.Context) (unlock func(), err error) {
	select {
	case s.admitting <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	var lease journal.Lease
	var refusal error
	const what = "another program to submit its job"
	const interval = 50 * time.Millisecond
	err = lifecycle.Wait(ctx, what, interval, admissionTimeout, func(ctx context.Context) (bool, string, error) {
		lease, refusal = s.journal.Acquire(ctx, admissionLock, admissionLock, s.runConfig().Owner)
		if locked, ok := errors.AsType[*lifecycle.LockedError](refusal); ok {
			return false, locked.Owner, nil
		}
		return true, "", nil
	})
	if err = cmp.Or(err, refusal); err != nil {
		<-s.admitting
		return nil, err
	}

	return func() {
		// The error is ignored because it would make an admitted job look rejected. The lock is
		// released anyway when the process exits.
		_ = s.journal.Release(context.WithoutCancel(ctx), lease)
		<-s.admitting
	}, nil
}
