package job

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/journal"
)

// Serve runs every open job that has no other owner. Serve returns nil when ctx ends or the channel
// of [lifecycle.WithStop] or [lifecycle.WithWindDown] is closed. A job that this process submits
// starts immediately, and other jobs start within PollInterval. Several processes can serve one
// journal: when one dies, another takes over its jobs.
//
// A job that cannot be run is reported to the observers, and the other jobs continue. Serve
// returns an error only if the journal fails permanently while no job is running.
func (s *Service) Serve(ctx context.Context) error {
	if err := clock.CheckNotNegative("Service", *s); err != nil {
		return err
	}

	c := s.runConfig()
	srv := jobServer{
		Service: s, observers: guard.NewObservers[lifecycle.Event](c.Observers),
		executing: map[string]bool{}, reported: map[string]string{},
	}
	defer srv.running.Wait()

	ticker := time.NewTicker(s.pollInterval())
	defer ticker.Stop()
	for !isChannelClosed(c.Stop) && !isChannelClosed(c.WindDown) {
		if err := srv.startOpenJobs(ctx); err != nil && ctx.Err() == nil {
			return lifecycle.Wrap(err, "")
		}
		select {
		case <-ticker.C:
		case <-s.wake:
		case <-c.Stop:
		case <-c.WindDown:
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}

func isChannelClosed(stop <-chan struct{}) bool {
	select {
	case <-stop:
		return true
	default:
		return false
	}
}

// jobServer is the state of one call of Serve.
type jobServer struct {
	*Service
	observers *guard.Observers[lifecycle.Event]
	running   sync.WaitGroup
	lastPrune time.Time

	mu        sync.Mutex
	executing map[string]bool   // by job
	reported  map[string]string // last reported error by job ID; "" is the journal
}

func (s *jobServer) startOpenJobs(ctx context.Context) error {
	heads, err := s.journal.Find(ctx, journal.Query{Kind: journal.JobKindPrefix, Open: true})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if lifecycle.KindOf(err).Temporary() {
		s.reportError("", err)
		return nil
	}

	s.mu.Lock()
	for _, head := range heads {
		if !s.executing[head.Run] {
			s.executing[head.Run] = true
			s.running.Go(func() { s.executeJobAndReportError(ctx, head.Run) })
		}
	}
	isIdle := len(s.executing) == 0
	s.mu.Unlock()

	if err != nil && isIdle { // a busy server could only return after its jobs, hours later
		return err
	}
	s.reportError("", errors.Join(err, s.pruneIfDue(ctx)))
	return nil
}

func (s *jobServer) executeJobAndReportError(ctx context.Context, id string) {
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.executing, id)
	}()

	err := guard.Call("the job", func() error { return s.executeJobByID(ctx, id) })
	if ctx.Err() == nil && !IsOwnedElsewhere(err, id) {
		if lifecycle.StateOf(err) != "" { // the job's own events have reported its end
			err = nil
		}
		s.reportError(id, err)
	}
}

// reportError sends an error to the observers, unless it repeats the job's previous error.
func (s *jobServer) reportError(id string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		delete(s.reported, id)
		return
	}
	if s.reported[id] == err.Error() {
		return
	}
	s.reported[id] = err.Error()

	what := "this process cannot run the job: "
	if id == "" {
		what = "the journal failed: "
	}
	s.observers.Notify(lifecycle.Event{
		Time: s.runConfig().Now(), Type: lifecycle.EventWait, Job: id, Detail: what + err.Error(),
	})
}

// pruneInterval is long because pruning reads every ended run.
const pruneInterval = time.Hour

func (s *jobServer) pruneIfDue(ctx context.Context) (err error) {
	now := s.runConfig().Now()
	if now.Sub(s.lastPrune).Abs() < pruneInterval {
		return nil
	}

	s.lastPrune = now
	if s.Retention > 0 {
		_, err = journal.Prune(ctx, s.journal, now.Add(-s.Retention))
	}
	return errors.Join(err, s.runCleanUpHooks(ctx))
}
