package job

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/randid"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// Service admits, runs and reports the jobs of one journal. Create a Service with [New], and set
// its fields before the first call. The methods are safe for concurrent use, also by several
// processes.
//
// Controls such as Pause, Hold and Cancel are durable when they return. They take effect within one
// polling interval of the process that drives the job.
type Service struct {
	// PollInterval is the polling interval of Serve and Watch. Default:
	// [rollout.DefaultPollInterval].
	PollInterval time.Duration
	// Retention is how long Serve keeps ended jobs and runs; see [journal.Prune]. Default:
	// forever.
	Retention time.Duration

	journal   journal.Journal
	kinds     []Kind
	options   []lifecycle.Option
	wake      chan struct{} // tells Serve that this process has opened a job
	admitting chan struct{} // a send takes the admission lock of this process, a receive frees it
}

// New returns a service for jobs of the given kinds. If j is nil, the service uses a journal in
// memory, and its jobs are lost when the process ends. The service can also show and cancel jobs of
// other kinds. If two kinds have the same name, the first wins.
func New(j journal.Journal, kinds ...Kind) *Service {
	if j == nil {
		j = journal.NewMemory()
	}
	return &Service{
		journal: j, kinds: slices.Clone(kinds), wake: make(chan struct{}, 1), admitting: make(chan struct{}, 1),
	}
}

// With returns a copy of the service that applies additional options to its records and runs, such
// as [lifecycle.WithActor], [lifecycle.WithObserver] and [lifecycle.WithStop]. The observer
// of a kind (see [Definition].Options) gets the events too.
func (s *Service) With(opts ...lifecycle.Option) *Service {
	with := *s
	with.options = slices.Concat(s.options, opts)
	return &with
}

func (s *Service) runOptions() []lifecycle.Option {
	var ofKind []lifecycle.Option
	if i := slices.IndexFunc(s.kinds, func(k Kind) bool { return k.options != nil }); i >= 0 {
		ofKind = s.kinds[i].options()
	}
	return append(slices.Concat(ofKind, s.options), engine.WithJournal(s.journal))
}

func (s *Service) runConfig() engine.Config { return engine.NewConfig(s.runOptions()...) }

func (s *Service) pollInterval() time.Duration {
	if s.PollInterval > 0 {
		return s.PollInterval
	}
	return rollout.DefaultPollInterval
}

// SupportsKind reports whether the service is configured for the spec's kind.
func (s *Service) SupportsKind(spec Spec) bool {
	_, err := s.findKind(spec.JobKind())
	return err == nil
}

func (s *Service) findKind(name string) (Kind, error) {
	if i := slices.IndexFunc(s.kinds, func(k Kind) bool { return k.name == name }); i >= 0 && name != "" {
		return s.kinds[i], nil
	}
	if name == "" {
		return Kind{}, lifecycle.NotFound.Errorf(
			"this rollout has no job kind, so only the program that began it can drive it; run that program again")
	}
	return Kind{}, lifecycle.NotFound.Errorf("this program is not configured for jobs of the kind %q", name)
}

// Option configures [Service.Submit] and [Service.Run].
type Option func(*submitRequest)

// WithLabels sets the labels of a new job, by which [Service.List] can filter. Default: none.
func WithLabels(labels map[string]string) Option { return func(r *submitRequest) { r.labels = labels } }

// WithID sets the ID of the job, so that a restarted program continues its job. If a job with this
// ID and an equal spec exists, that job is used, whatever its state. If its spec differs, the error
// is a [lifecycle.Conflict]. A request with an ID never joins a job with another ID. Default: a new
// ID.
func WithID(id string) Option { return func(r *submitRequest) { r.id = id } }

type submitRequest struct {
	id       string
	kind     string
	spec     json.RawMessage
	labels   map[string]string
	replaces *Status // the job that [Service.Update] changes
}

func newSubmitRequest(spec Spec, opts []Option) (r submitRequest, err error) {
	if v := reflect.ValueOf(spec); spec == nil || v.Kind() == reflect.Pointer && v.IsNil() {
		return r, lifecycle.Invalid.Errorf("the spec is nil")
	}
	for _, o := range opts {
		o(&r)
	}
	r.kind = spec.JobKind()
	r.spec, err = encodeJSON(spec)
	return r, err
}

// buildRolloutForRequest returns the rollout of a new job.
func (s *Service) buildRolloutForRequest(ctx context.Context, req submitRequest) (*scheduler.Rollout, error) {
	kind, err := s.findKind(req.kind)
	if err != nil {
		return nil, err
	}
	j, err := kind.resolve(ctx, req.spec, req.replaces)
	if err != nil {
		return nil, err
	}
	j.Labels = req.labels
	switch {
	case req.id != "":
	case kind.newID != nil:
		req.id = kind.newID()
	default:
		req.id = randid.New(s.runConfig().Now())
	}
	return kind.build(req.id, j)
}

// Submit records a job, and returns its ID. A process that calls [Service.Serve] or [Service.Drive]
// then drives the job. If an open job has an equal spec, Submit returns the ID of that job.
//
// Errors: Conflict with a [lifecycle.LockedError] (see Admission in the package's documentation),
// NotFound (the kind), and those of the kind's Resolve and of the journal. With an error and an ID,
// the job may exist: check with [Service.Get].
func (s *Service) Submit(ctx context.Context, spec Spec, opts ...Option) (id string, err error) {
	req, err := newSubmitRequest(spec, opts)
	if err == nil {
		id, err = s.submitJob(ctx, req)
	}
	return id, lifecycle.Wrap(err, "")
}

func (s *Service) submitJob(ctx context.Context, req submitRequest) (string, error) {
	if req.id != "" {
		switch old, err := scheduler.Load(ctx, s.journal, req.id); {
		case err == nil && s.hasEqualSpec(ctx, old.Job, req):
			return req.id, nil
		case err == nil:
			return "", lifecycle.Conflict.Errorf("job %s exists with another spec; use another ID", req.id)
		case !errors.Is(err, lifecycle.NotFound):
			return "", err
		}
	}
	r, err := s.buildRolloutForRequest(ctx, req)
	if err != nil { // an equal job that is running may have caused the error
		if open, unread := readOpenJobsAndRuns(ctx, s.journal); unread == nil && req.id == "" {
			if twin := open.findJobWithSameSpec(req.kind, req.spec); twin != "" {
				return twin, nil
			}
		}
		return "", err
	}
	unlock, err := s.lockAdmission(ctx)
	if err != nil {
		return "", err
	}
	defer unlock()
	kind, _ := s.findKind(req.kind) // resolve has found it
	if err := s.checkSameJournal(ctx, kind); err != nil {
		return "", err
	}
	open, err := readOpenJobsAndRuns(ctx, s.journal)
	if err != nil {
		return "", err
	}
	if twin := open.findJobWithSameSpec(r.Job.Kind, r.Job.Args); twin != "" && (req.id == "" || req.id == twin) {
		return twin, nil
	}
	if err := open.checkConflicts(claimsOfNewJob(r), s.runConfig().Now()); err != nil {
		return "", err
	}
	defer s.wakeServeLoop()
	// A client that hangs up must not leave half a job.
	err = r.Create(context.WithoutCancel(ctx), s.runOptions()...)
	if err != nil && lifecycle.StateOf(err) != lifecycle.StateOpen {
		return "", err
	}
	return r.ID, err
}

// hasEqualSpec reports whether a job was made from an equal request.
func (s *Service) hasEqualSpec(ctx context.Context, j scheduler.Job, req submitRequest) bool {
	if j.Kind != req.kind || bytes.Equal(j.Args, req.spec) {
		return j.Kind == req.kind
	}
	r, err := s.buildRolloutForRequest(ctx, req) // the job has the normalized spec
	return err == nil && bytes.Equal(j.Args, r.Job.Args)
}

// Run calls [Service.Submit] and then [Service.Drive]. While another process drives the job, Run
// waits for the job to end, and takes over if that process dies.
func (s *Service) Run(ctx context.Context, spec Spec, opts ...Option) error {
	id, err := s.Submit(ctx, spec, opts...)
	for err == nil {
		if err = s.Drive(ctx, id); !isDrivenElsewhere(err, id) {
			return err
		}
		if err = s.sleepPollInterval(ctx); err != nil {
			err = lifecycle.Wrap(&lifecycle.StateError{Run: id, State: lifecycle.StateOpen, Err: err}, "")
		}
	}
	return err
}

// isDrivenElsewhere reports whether err says that another process drives the job.
func isDrivenElsewhere(err error, id string) bool {
	locked, ok := errors.AsType[*lifecycle.LockedError](err)
	return ok && locked.Run == id && lifecycle.StateOf(err) == ""
}

// sleepPollInterval waits for one polling interval.
func (s *Service) sleepPollInterval(ctx context.Context) error {
	select {
	case <-time.After(s.pollInterval()):
		return nil
	case <-s.runConfig().Stop:
		return lifecycle.Canceled.Errorf("asked to stop")
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *Service) wakeServeLoop() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}
