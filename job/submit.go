package job

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/randid"
	"github.com/ncnkit/lifecycle/internal/scheduler"
)

// Option configures [Service.Submit] and [Service.Run].
type Option func(*submitRequest)

// WithLabels sets the labels of a new job, by which [Service.List] can filter: at most 100,
// of up to 4 KiB each. Default: none.
func WithLabels(labels map[string]string) Option { return func(r *submitRequest) { r.labels = labels } }

// WithID gives the request an identity, which becomes the ID of its job. The call can then be
// repeated at any time: see "Retries" in [Service.Submit]. The ID must pass
// [lifecycle.CheckRunID], and begin with a letter or a digit. Default: the job gets a random ID.
func WithID(id string) Option {
	return func(r *submitRequest) {
		r.id = id
		r.err = lifecycle.CheckRunID(id)
		if r.err == nil && strings.ContainsAny(id[:1], "._-") {
			r.err = lifecycle.Invalid.Errorf("the ID %q must begin with a letter or a digit", id)
		}
	}
}

// Confirmed declares that an operator has just confirmed the request. Without an ID, the request
// then never continues a job that has failed.
func Confirmed() Option { return func(r *submitRequest) { r.isConfirmed = true } }

// JoinLate lets a request without an ID join an equal open job even after a reboot has started,
// unless the job has since been idle for over a day. JoinLate is for protocols whose clients retry
// without request IDs.
func JoinLate() Option { return func(r *submitRequest) { r.joinsLate = true } }

type submitRequest struct {
	id           string
	kind         string
	spec         json.RawMessage
	labels       map[string]string
	isConfirmed  bool
	joinsLate    bool
	awaitsResult bool       // set in [Service.Run], which can still fail after the job has ended
	replaces     *Status    // the job that [Service.Update] changes
	previewer    *previewer // set in [Service.Preview]
	err          error      // set by an invalid option
}

func newSubmitRequest(spec Spec, opts []Option) (r submitRequest, err error) {
	v := reflect.ValueOf(spec)
	isNilPointer := v.Kind() == reflect.Pointer && v.IsNil()
	if spec == nil || isNilPointer {
		return r, lifecycle.Invalid.Errorf("the spec is nil")
	}

	for _, o := range opts {
		if o != nil {
			o(&r)
		}
	}
	r.kind = spec.JobKind()
	r.spec, err = encodeJSON(spec)
	return r, cmp.Or(r.err, err)
}

func (r submitRequest) digest() string { return fmt.Sprintf("%x", sha256.Sum256(r.spec)) }

// Submit records a job and returns its ID. A process that calls [Service.Serve] or
// [Service.Execute] then runs the job. For a retry, Submit returns the ID of the earlier job, and
// reopens that job if it has failed.
//
// Errors: Conflict (see Retries and Admission below), NotFound (the kind), and those of the kind's
// Resolve and of the journal. If Submit returns both an error and an ID, the job may exist: check
// with [Service.Get].
//
// # Retries
//
// Give each request an ID with [WithID]. [Service.Submit] and [Service.Run] then treat an equal,
// earlier request as follows:
//
//	the earlier job   the call has its ID   the call has no ID
//	is open           joins it              joins it (1)
//	has failed        continues it          continues it if the request erases (2); else a new job
//	is done           returns its result    a new job
//	was canceled      returns that error    a new job
//
// (1) A reboot that has started under a live owner is a [lifecycle.Conflict]; see [JoinLate].
// (2) Unless a later job has changed one of its hosts, or the request is [Confirmed].
//
// Without an ID, a job that has been idle for over a day may be last month's request. A request
// that erases disks is then a Conflict: continue or cancel that job, or use an ID if it has failed.
// Any other request resumes an open job, but never takes credit for a reboot, action or backup from
// before the idle time, even if another process has resumed the job since. [Service.Run] finishes
// such a job and returns [lifecycle.Incomplete]; the next call starts a new job. Submit returns a
// Conflict if the kind has [Definition].IsTooLateToJoin, as the kinds for cluster nodes do. For
// [Definition].HarmlessPlans, such as backups, the idle time is 12 hours.
//
// Once a job has disrupted a host, or drained it in order to do so (see [lifecycle.Step.Disrupts]),
// an error is temporary only with an ID, and only until three retries have made no progress. An
// error that needs manual intervention is never temporary.
//
// A call that continues a job sends [lifecycle.EventRetry]. The job keeps its spec and facts, so a
// retry never renews consent. A retry does not end a pause or a hold either, and returns the stored
// error of a job that has failed with [lifecycle.ErrNeedsAttention].
//
// The same ID with a different spec is a Conflict, and a new ID is always a new job. The first spec
// of a job still counts as equal after [Service.Update].
//
// An ID is remembered as long as the journal has its job: forever, unless [Service.Retention] or
// [journal.Prune] removes the job. Keep jobs for longer than any caller retries.
//
// # Admission
//
// Every job claims its hosts, and any other names that its kind adds, such as groups of nodes.
//
//   - If an open job has one of the claims, the request is rejected: [lifecycle.Conflict], with a
//     [lifecycle.LockedError] that names the job. A host with an open run is rejected in the same
//     way.
//   - The claim on a host ends when the job has finished with the host, or holds it. A canceled job
//     keeps only the hosts that it has started.
//   - The claims of a scheduled job begin at its start time. Submit rejects such a job only if a
//     competing job has the same start. If another job has one of the claims at the start time, the
//     scheduled job halts.
//   - A read-only job claims nothing and is always admitted.
//   - A job with [Definition].DefersClaimedHosts, such as a backup of several nodes, claims nothing
//     and holds only the hosts that it is running. It defers a host that another job or run has
//     when the host's turn comes. Submit rejects it only if others have all of its hosts.
//   - A request may first pause other jobs: see [Status].Pauses. They stay paused even if the
//     request is then rejected, and the error says so.
//
// These rules apply to [Service.Submit] and to controls that claim hosts again, across all
// processes that share the journal. The owner checks the rules once more right before the first
// change, when its own record is durable. Two competing jobs therefore never both proceed.
func (s *Service) Submit(ctx context.Context, spec Spec, opts ...Option) (id string, err error) {
	req, err := newSubmitRequest(spec, opts)
	if err != nil {
		return "", lifecycle.Wrap(err, "")
	}

	id, _, err = s.submitJob(ctx, req)
	return id, s.forbidUnsafeRetry(ctx, req, lifecycle.Wrap(err, ""))
}

// Run calls [Service.Submit] and then [Service.Join]. With [WithID], the same call resumes the job
// after a crash, a deadline or a failure.
//
// Run waits while the job is paused. It returns nil for a job that is done, even if hosts have
// failed within its failure budget: [Status.Err] reports those.
func (s *Service) Run(ctx context.Context, spec Spec, opts ...Option) error {
	req, err := newSubmitRequest(spec, opts)
	if err != nil {
		return lifecycle.Wrap(err, "")
	}

	req.awaitsResult = true
	ctx = guard.WithOperation(ctx)
	id, oldHosts, err := s.submitJob(ctx, req)
	if err != nil {
		return s.forbidUnsafeRetry(ctx, req, lifecycle.Wrap(err, ""))
	}

	if err := s.Join(ctx, id); err != nil {
		return s.forbidUnsafeRetry(ctx, req, err)
	}
	if len(oldHosts) > 0 {
		return lifecycle.Incomplete.Errorf("the request has finished the interrupted job %s, whose work on %s "+
			"is too old to count; repeat the request to start a new job", id, printable.JoinNames(oldHosts))
	}
	return nil
}

// submitJob looks for an earlier job before it validates the request against the cluster, because
// that job's changes may have made the request invalid. oldHosts is the result of listOldHosts for
// a request without an ID.
func (s *Service) submitJob(ctx context.Context, req submitRequest) (id string, oldHosts []string, err error) {
	if err := clock.CheckNotNegative("Service", *s); err != nil {
		return "", nil, err
	}

	kind, err := s.findKind(req.kind)
	if err != nil {
		return "", nil, err
	}
	if kind.needsJournal && s.hasDefaultJournal {
		return "", nil, lifecycle.Invalid.Errorf("jobs of the kind %q need a journal; pass one to job.New", kind.name)
	}

	earlier, err := s.findEarlierJob(ctx, kind, req)
	if err != nil {
		return "", nil, err
	}

	if earlier == nil {
		id, earlier, err = s.submitNewJob(ctx, kind, req)
		if earlier == nil {
			return id, nil, err
		}
		if err != nil {
			return "", nil, err
		}
	}

	oldHosts, err = s.continueEarlierJob(ctx, kind, req, *earlier)
	if err != nil {
		return "", nil, err
	}
	return earlier.Run, oldHosts, nil
}

// continueEarlierJob accepts req as a retry of the earlier job, and reopens that job if needed.
func (s *Service) continueEarlierJob(
	ctx context.Context, kind Kind, req submitRequest, earlier scheduler.Status,
) (oldHosts []string, err error) {
	if req.id == "" {
		oldHosts, err = s.listOldHosts(ctx, kind, earlier)
		if err != nil {
			return nil, err
		}
	}

	// Unlike Run, Submit cannot report afterwards that the job's result comes from old work.
	wouldMislead := !req.awaitsResult && kind.isTooLateToJoin != nil
	mayFinishOldJob := !wouldMislead && !kind.erases(req.spec)
	if len(oldHosts) > 0 && !mayFinishOldJob {
		return nil, newOldJobError(earlier, "its work on "+printable.JoinNames(oldHosts)+" is too old to count")
	}

	if isContinuedByRetry(earlier) {
		reopen := func() error { return s.reopenForRetry(ctx, earlier.Run) }
		if err := s.pauseOthersAndAdmit(ctx, earlier.Job, reopen); err != nil {
			return nil, err
		}
	}
	return oldHosts, nil
}

// submitNewJob creates a job for req. It may still find an earlier job instead, if a concurrent
// retry got there first or if the requests name the same hosts by different aliases.
func (s *Service) submitNewJob(
	ctx context.Context, kind Kind, req submitRequest,
) (id string, earlier *scheduler.Status, err error) {
	if err := scheduler.CheckLabels(req.labels); err != nil {
		return "", nil, err
	}
	r, refusal := s.buildRolloutForRequest(ctx, req)
	if refusal != nil {
		if earlier, err = s.findEarlierJob(ctx, kind, req); earlier != nil {
			return "", earlier, err
		}
		if req.id != "" && !lifecycle.KindOf(refusal).Temporary() {
			refusal = cmp.Or(s.checkIDIsNew(ctx, req.id, nil), refusal)
		}
		return "", nil, refusal
	}

	err = s.pauseOthersAndAdmit(ctx, r.Job, func() (err error) {
		id, earlier, err = s.admitNewJob(ctx, kind, req, r)
		return err
	})
	return id, earlier, err
}

// admitNewJob records r under the admission lock, unless it finds an earlier job for req.
func (s *Service) admitNewJob(
	ctx context.Context, kind Kind, req submitRequest, r *scheduler.Rollout,
) (id string, earlier *scheduler.Status, err error) {
	unlock, err := s.lockAdmission(ctx)
	if err != nil {
		return "", nil, err
	}
	defer unlock()
	if err := s.checkSameJournal(ctx, kind); err != nil {
		return "", nil, err
	}

	req.spec = r.Job.Args
	earlier, err = s.findEarlierJob(ctx, kind, req)
	if err != nil {
		return "", earlier, err
	}
	if earlier != nil {
		return "", earlier, nil
	}

	if req.id != "" {
		if err := s.checkIDIsNew(ctx, req.id, r.Hosts); err != nil {
			return "", nil, err
		}
	}
	id, err = s.createJob(ctx, r)
	return id, nil, err
}

func (s *Service) createJob(ctx context.Context, r *scheduler.Rollout) (string, error) {
	work, err := readOpenJobsAndRuns(ctx, s.journal)
	if err != nil {
		return "", err
	}
	if _, err := work.checkNewJob(ctx, r, s.runConfig().Now()); err != nil {
		return "", err
	}

	defer s.wakeServeLoop()
	// A client that disconnects must not leave a partially created job.
	err = r.Create(context.WithoutCancel(ctx), s.runOptions()...)
	if err != nil && lifecycle.StateOf(err) != lifecycle.StateOpen {
		return "", err
	}
	return r.ID, err
}

// buildRolloutForRequest returns the rollout of a new job.
func (s *Service) buildRolloutForRequest(ctx context.Context, req submitRequest) (*scheduler.Rollout, error) {
	kind, err := s.findKind(req.kind)
	if err != nil {
		return nil, err
	}
	j, err := kind.resolve(ctx, req)
	if err != nil {
		return nil, err
	}
	j.Labels = req.labels
	j.Digest = req.digest()

	switch {
	case req.id != "":
	case kind.newID != nil:
		req.id = kind.newID()
	default:
		req.id = randid.New(s.runConfig().Now())
	}
	return kind.build(req.id, j)
}
