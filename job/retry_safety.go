package job

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// lateReadTimeout limits the journal reads after the caller's context has ended.
const lateReadTimeout = 5 * time.Second

// ForbidUnsafeRetry returns err, the error of a request's job, but changes a temporary error to
// [lifecycle.Incomplete] unless it is safe to submit spec with opts: see "Retries" in
// [Service.Submit]. [Service.Run] does this itself; use it after [Service.Join] or [Service.Wait].
func (s *Service) ForbidUnsafeRetry(ctx context.Context, err error, spec Spec, opts ...Option) error {
	req, invalid := newSubmitRequest(spec, opts)
	if invalid != nil {
		return lifecycle.Wrap(invalid, "")
	}
	return s.forbidUnsafeRetry(ctx, req, err)
}

// forbidUnsafeRetry changes a temporary error to Incomplete, unless repeating the same call is safe
// and may succeed.
func (s *Service) forbidUnsafeRetry(ctx context.Context, req submitRequest, err error) error {
	ended, hasJob := errors.AsType[*lifecycle.StateError](err)
	if !lifecycle.KindOf(err).Temporary() || !hasJob || ended.State == lifecycle.StateRefused {
		return err
	}

	// Only the kind knows what a retry would repeat.
	kind, kindErr := s.findKind(req.kind)
	if kindErr == nil && s.isRetrySafe(ctx, kind, req, ended) {
		return err
	}
	return lifecycle.Incomplete.Errorf("%w", err)
}

// isRetrySafe reports whether the request may be repeated after its job has stopped or ended.
func (s *Service) isRetrySafe(ctx context.Context, kind Kind, req submitRequest, ended *lifecycle.StateError) bool {
	// The error may be the caller's deadline, after which the journal must still be read.
	isInterrupted := ctx.Err() != nil
	if isInterrupted {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), lateReadTimeout)
		defer cancel()
	}

	status, statusErr := s.getStatus(ctx, ended.Run)
	erases := kind.erases(req.spec)
	mayHaveFailedHost := isInterrupted || statusErr != nil || status.hasFailedHost()
	switch {
	case slices.ContainsFunc(status.Hosts, HostStatus.needsAttention):
		return false
	case req.id != "" && req.id != ended.Run: // a new job repeats all work
		return statusErr == nil && !status.MayHaveChanged
	case req.id != "":
		return !slices.ContainsFunc(status.Hosts, func(h HostStatus) bool { return s.isStuck(ctx, kind, h) })
	case kind.restartsFailedHosts && mayHaveFailedHost:
		return false // a new job would take more hosts out of service
	case statusErr != nil:
		// A retry joins an open job. Otherwise it starts a job that may repeat a disruption.
		return !erases && !isInterrupted && ended.State == lifecycle.StateOpen
	case erases && ended.State != lifecycle.StateFailed:
		// Another owner may finish the open job, which makes the next call a new job.
		return false
	}

	return !slices.ContainsFunc(status.Hosts, func(h HostStatus) bool {
		attempts, readErr := s.readAttempts(ctx, h)
		// A new job would repeat one-shot steps. An erasing request continues this job instead,
		// unless someone repairs its failed host.
		wouldRepeatWork := attempts.hasBegunOneShot
		if erases {
			wouldRepeatWork = h.isDoneNode()
		}
		return readErr != nil || attempts.hasDisrupted || wouldRepeatWork
	})
}

func (s Status) hasFailedHost() bool {
	return slices.ContainsFunc(s.Hosts, func(h HostStatus) bool { return h.State.IsFailure() })
}

func (h HostStatus) isDoneNode() bool { return h.State == HostDone && !rollout.IsJobPhase(h.Name) }

// maxFruitlessRetries is how many times a disrupted host may fail again without reaching a new step
// before its error stops being temporary.
const maxFruitlessRetries = 3

// isStuck reports whether a retry would disrupt a failed host again, or retries make no progress on
// a host that the job has disrupted.
func (s *Service) isStuck(ctx context.Context, kind Kind, h HostStatus) bool {
	if !h.State.IsFailure() {
		return false
	}
	attempts, err := s.readAttempts(ctx, h)
	if kind.restartsFailedHosts {
		return err != nil || attempts.hasDisrupted
	}

	// The retry resumes the host's work, which is safe even if the read has failed.
	isFruitless := h.Attempts > maxFruitlessRetries && h.Attempts-len(attempts.failedSteps) >= maxFruitlessRetries
	return attempts.hasDisrupted && isFruitless
}

// hostAttempts summarizes all runs of a job on one host.
type hostAttempts struct {
	planKind        string
	hasDisrupted    bool
	hasBegunOneShot bool
	failedSteps     map[string]bool
	activity        []time.Time // the times of all records
	// firstWork is when a run first started what the request asks for, such as a reboot, rather
	// than a preparation, such as the drain. It is zero if none has.
	firstWork time.Time
}

func (s *Service) readAttempts(ctx context.Context, h HostStatus) (hostAttempts, error) {
	a := hostAttempts{failedSteps: map[string]bool{}}
	if h.Run == "" {
		return a, nil
	}

	for _, id := range append(slices.Clip(h.EarlierRuns), h.Run) {
		records, err := s.journal.Records(ctx, id)
		if ignoreNotFound(err) != nil { // a host that was refused at planning has no run
			return a, err
		}
		a.addRun(records)
	}
	return a, nil
}

// addRun adds the records of one run to the summary.
func (a *hostAttempts) addRun(records []journal.Record) {
	steps := map[string]journal.StepStatus{}
	run := journal.StatusOf(records)
	a.planKind = cmp.Or(run.Kind, a.planKind)
	for _, step := range run.Steps {
		steps[step.ID] = step
	}

	// A standalone drain may be repeated, because it only does again what its caller asked for.
	// A drain that is followed by an uncordon is part of a disruption.
	returnsHost := slices.ContainsFunc(run.Steps, func(s journal.StepStatus) bool { return stepid.IsReturn(s.ID) })
	for _, r := range records {
		a.activity = append(a.activity, r.Time)
		if r.Outcome == lifecycle.OutcomeFailed { // without an intent, such a step has changed nothing
			a.failedSteps[r.Step] = true
			continue
		}

		evictsForOtherWork := r.Step == stepid.Drain && returnsHost
		a.hasDisrupted = a.hasDisrupted || steps[r.Step].Disrupts || evictsForOtherWork
		a.hasBegunOneShot = a.hasBegunOneShot || steps[r.Step].Effect == lifecycle.OneShot

		isBackupOrDrain := r.Step == stepid.Backup || r.Step == stepid.Drain
		isRequestedStep := isBackupOrDrain && !returnsHost
		isWork := steps[r.Step].Disrupts || strings.HasPrefix(r.Step, stepid.ActionPrefix) || isRequestedStep
		isEnd := r.Type == journal.RecordEnd && r.State == lifecycle.StateDone
		countsAsWork := isWork || isEnd
		if a.firstWork.IsZero() && countsAsWork {
			a.firstWork = r.Time
		}
	}
}
