package sim

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// Process is a controller process, with its own transports, journal and clock. Use the context of
// [Work] for all calls: the simulator cannot control calls with other contexts. A Process is safe
// for concurrent use.
type Process struct {
	Name    string // "c1" for the first process, "c2" for the second
	Cluster *fakes.Cluster
	Site    *ncn.Site
	Journal journal.Journal

	sim    *simulator
	work   Work
	number int
	ctx    context.Context
	cancel context.CancelFunc
	mem    *journal.Process

	// guarded by sim.mu
	dead         bool
	paused       bool
	stopped      bool          // the process was asked to stop
	leaseExpired bool          // the process was paused for longer than its lease
	offset       time.Duration // clock skew
	runs         int
	busyUntil    time.Time // end of the last slow write
	ended        bool
	err          error
}

// Options returns the options for runs of this process: its journal, owner and clock.
func (p *Process) Options() []lifecycle.Option {
	return []lifecycle.Option{
		engine.WithJournal(p.Journal), lifecycle.WithOwner(p.Name), engine.WithClock(p.Now),
		lifecycle.WithActor("sim"), lifecycle.WithObserver(p.sim.recordWaitReason),
	}
}

// Now returns the time of the process's wall clock, which may jump.
func (p *Process) Now() time.Time {
	p.sim.mu.Lock()
	defer p.sim.mu.Unlock()
	return time.Now().Add(p.offset)
}

// Rand returns random numbers that depend only on the seed and on what. All processes get the same
// numbers.
func (p *Process) Rand(what string) *rand.Rand { return p.sim.randFor("work " + what) }

type callerNameKey struct{}

// WithCallerName returns a context with a name for its calls. The simulator needs the name to
// distinguish concurrent calls that are otherwise equal, for example when two goroutines list the
// runs in the journal. Without the name, the run may not be repeatable. [Process.ForEachHost] uses
// the host as the name.
func WithCallerName(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, callerNameKey{}, name)
}

// ForEachHost calls f for each host, at most width at a time, waits for all calls, and returns the
// first error.
func (p *Process) ForEachHost(
	ctx context.Context, hosts []string, width int, f func(ctx context.Context, host string) error,
) error {
	slots := make(chan struct{}, max(1, width))
	errs := make([]error, len(hosts))
	var wg sync.WaitGroup
	for i, host := range hosts {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			errs[i] = ctx.Err()
			continue
		}
		wg.Go(func() {
			defer func() { <-slots }()
			errs[i] = p.runReportingPanic(func() error { return f(WithCallerName(ctx, host), host) })
		})
	}
	wg.Wait()

	return cmp.Or(errs...)
}

// runReportingPanic calls f, and reports a panic as a violation, so that the seed is printed.
func (p *Process) runReportingPanic(f func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v", r)
			p.sim.addViolation("panic", "%v\n%s", r, debug.Stack())
		}
	}()
	return f()
}

// startMainProcess starts a process of the program under test.
func (s *simulator) startMainProcess(ctx context.Context) *Process {
	return s.startProcessWithWork(ctx, s.Work)
}

func (s *simulator) startProcessWithWork(ctx context.Context, work Work) *Process {
	s.mu.Lock()
	p := &Process{sim: s, work: work, number: len(s.processes) + 1, Cluster: s.cluster}
	p.Name = fmt.Sprintf("c%d", p.number)
	s.processes = append(s.processes, p)
	s.mu.Unlock()

	ctx, p.cancel = context.WithCancel(ctx)
	ctx = context.WithValue(ctx, runenv.BeforeQueueKey{}, s.staggerWriter)
	p.ctx = context.WithValue(ctx, processKey{}, p)
	p.mem = s.cluster.Journal().Process(p.Name)
	p.Journal = gatedJournal{p}
	p.Site = p.newSite()

	s.work.Go(func() {
		err := p.runReportingPanic(func() error { return work(p.ctx, p) })
		s.mu.Lock()
		p.ended = true
		p.err = err
		s.mu.Unlock()
		s.wakeSimulationLoop()
	})
	return p
}

// newSite returns a site that uses the transports, journal and clock of the process.
func (p *Process) newSite() *ncn.Site {
	site := p.Cluster.Site()
	site.Inventory = aliasInventory{site.Inventory}
	site.Exec = repeatingRunner{site.Exec, p.sim}
	site.Power = repeatingPower{site.Power, p.sim}

	services := p.Cluster.CSM()
	services.BSS = newDeterministicBSS(services.BSS, p.sim)
	csm.Configure(site, services)

	site.Journal = p.Journal
	site.Actor = "sim"
	site.PollInterval = p.sim.PollInterval
	site.Now = p.Now
	site.NewID = p.nextRunID
	return site
}

func (p *Process) nextRunID() string {
	p.sim.mu.Lock()
	defer p.sim.mu.Unlock()
	p.runs++
	return fmt.Sprintf("%s-%d", p.Name, p.runs)
}

// kill ends a process at once. Later calls of its goroutines have no effect.
func (p *Process) kill() {
	s := p.sim
	s.mu.Lock()
	p.dead = true
	var mine []*blockedCall
	s.blocked = slices.DeleteFunc(s.blocked, func(call *blockedCall) bool {
		if call.process == p {
			mine = append(mine, call)
		}
		return call.process == p
	})
	s.mu.Unlock()

	for _, call := range mine {
		call.open <- callOutcome{err: errKilled}
	}
	p.mem.Kill()
	p.cancel()
}
