package job

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// Service admits, runs and reports the jobs of one journal. Create a Service with [New], and set
// its fields before the first call. The methods are safe for concurrent use, even by several
// processes.
//
// Controls such as Pause, Hold and Cancel are durable when they return. They take effect within one
// polling interval of the process that runs the job.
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
	wake      chan struct{} // signals to Serve that this process has opened a job
	admitting chan struct{} // this process's admission lock: send to acquire, receive to release

	hasDefaultJournal bool // the caller passed no journal
}

// New returns a service for jobs of the given kinds. If j is nil, the service uses a journal in
// memory, and its jobs are lost when the process ends. Such a service rejects the kinds that set
// [Definition].NeedsJournal. The service can also show and cancel jobs of other kinds. If two
// kinds have the same name, the first wins.
func New(j journal.Journal, kinds ...Kind) *Service {
	isDefault := j == nil
	if isDefault {
		j = journal.NewMemory()
	}
	return &Service{
		journal: j, kinds: slices.Clone(kinds), wake: make(chan struct{}, 1), admitting: make(chan struct{}, 1),
		hasDefaultJournal: isDefault,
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
	if name == "" {
		return Kind{}, lifecycle.NotFound.Errorf(
			"this rollout has no job kind, so only the program that began it can run it; run that program again")
	}
	if i := slices.IndexFunc(s.kinds, func(k Kind) bool { return k.name == name }); i >= 0 {
		return s.kinds[i], nil
	}
	return Kind{}, lifecycle.NotFound.Errorf("this program is not configured for jobs of the kind %q", name)
}

// IsOwnedElsewhere reports whether an error of [Service.Execute] means that another process is
// running job id. Follow that job with [Service.Watch] or [Service.Join].
func IsOwnedElsewhere(err error, id string) bool {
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
	case <-s.runConfig().WindDown:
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
