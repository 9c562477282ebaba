package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"sync"
	"testing/synctest"
	"time"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// simulator is one simulated run.
type simulator struct {
	Config
	original  Config // the caller's original Config
	cluster   *fakes.Cluster
	root      context.Context
	startTime time.Time
	work      sync.WaitGroup // waits for the processes
	wake      chan struct{}  // signals a call at a gate, or the end of a process

	faults         []*Fault
	partitions     []partition
	scheduled      []scheduledAction // earliest first
	scheduledCount int
	lastFaultEnd   time.Time
	step           int
	trace          []Event
	hash           hash.Hash64
	ready          []*blockedCall
	source         *rand.PCG

	violations     []fakes.Violation // guarded by mu
	firstViolation int
	ends           []RunResult
	workErr        error
	elapsed        time.Duration

	mu          sync.Mutex
	processes   []*Process
	blocked     []*blockedCall
	seq         int
	outstanding map[callKey]callOutcome         // to apply after the call has had its effect
	toRepeat    map[context.Context]callOutcome // outcome of the last call with each context
	waits       map[string]string               // by run: reason of the last wait
}

// scheduledAction is a delayed part of a fault, such as the restart of a killed process.
type scheduledAction struct {
	at  time.Time
	seq int
	do  func()
}

func newSimulator(cfg Config) *simulator {
	s := &simulator{
		Config:      cfg.withDefaults(),
		original:    cfg,
		wake:        make(chan struct{}, 1),
		hash:        fnv.New64a(),
		startTime:   time.Now(),
		outstanding: map[callKey]callOutcome{},
		toRepeat:    map[context.Context]callOutcome{},
		waits:       map[string]string{},
		source:      rand.NewPCG(0, 0),
	}
	s.lastFaultEnd = s.startTime

	s.cluster = fakes.New(cfg.Layout)
	if cfg.Prepare != nil {
		cfg.Prepare(s.cluster)
	}

	s.cluster.OnCall(s.blockCallUntilReleased, s.applyOutcomeAfterCall)
	s.faults = s.generateFaults()
	return s
}

// randFor returns random numbers that depend only on the seed and on what.
func (s *simulator) randFor(what string) *rand.Rand {
	h := fnv.New64a()
	_, _ = h.Write([]byte(what))
	return rand.New(rand.NewPCG(s.Seed, h.Sum64()))
}

// randForStep returns the random numbers for the current step. They do not depend on earlier steps,
// so leaving out a fault does not change the steps before it.
func (s *simulator) randForStep() *rand.Rand {
	s.source.Seed(s.Seed, uint64(s.step))
	return rand.New(s.source)
}

func (s *simulator) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.root = ctx

	s.startMainProcess(ctx)
	for s.runStep() {
	}
	s.killAllProcesses()

	time.Sleep(time.Hour) // for delayed effects
	fakeaccess.ClusterOf(s.cluster).RunDueTimers()
	s.elapsed = time.Since(s.startTime)
	s.checkFinalState()
}

// killAllProcesses collects the errors of the processes, kills them, and waits until they return.
func (s *simulator) killAllProcesses() {
	s.mu.Lock()
	all := slices.Clone(s.processes)
	s.mu.Unlock()

	for _, p := range all {
		if p.err != nil && !p.dead && !p.stopped {
			s.workErr = errors.Join(s.workErr, fmt.Errorf("%s: %w", p.Name, p.err))
		}
		p.kill()
	}
	s.work.Wait()
}

// runStep executes one step of the simulation, and returns false at the end.
func (s *simulator) runStep() bool {
	synctest.Wait()
	s.clearWakeSignal()
	s.runDueActions()

	switch {
	case s.step >= s.MaxSteps:
		s.addViolation("I11", "the runs have not ended after %d calls: %s", s.step, s.describeOpenRuns())
		return false
	case s.RecoveryTimeout > 0 && time.Since(s.lastFaultEnd) > s.RecoveryTimeout:
		s.addViolation("I11", "the runs have not ended %v after the last fault: %s", s.RecoveryTimeout,
			s.describeOpenRuns())
		return false
	case s.allProcessesEnded() && len(s.scheduled) == 0:
		return false
	}

	ready := s.releasableCalls()
	rng := s.randForStep()
	switch {
	case len(ready) == 0:
		s.waitForEvent(s.lastFaultEnd.Add(s.RecoveryTimeout + time.Second))
	case rng.IntN(64) == 0: // hold back all calls for up to five seconds
		s.waitForEvent(time.Now().Add(time.Duration(rng.Int64N(int64(5 * time.Second)))))
		s.step++
	default:
		if rng.IntN(4) == 0 { // time passes between calls
			time.Sleep(time.Duration(1 + rng.Int64N(int64(20*time.Millisecond))))
			synctest.Wait()
			if ready = s.releasableCalls(); len(ready) == 0 {
				return true
			}
		}
		s.releaseCall(ready[rng.IntN(len(ready))])
	}
	return true
}

// waitForEvent waits until a call arrives at a gate, an action is due, or the time is up.
func (s *simulator) waitForEvent(until time.Time) {
	if len(s.scheduled) > 0 && s.scheduled[0].at.Before(until) {
		until = s.scheduled[0].at
	}

	timer := time.NewTimer(time.Until(until))
	defer timer.Stop()
	select {
	case <-s.wake:
	case <-timer.C:
	}
}

func (s *simulator) clearWakeSignal() {
	select {
	case <-s.wake:
	default:
	}
}

// scheduleAfter schedules an action of a fault after d. The fault lasts at least until then.
func (s *simulator) scheduleAfter(d time.Duration, do func()) {
	s.scheduledCount++
	s.scheduled = append(s.scheduled, scheduledAction{time.Now().Add(d), s.scheduledCount, do})
	slices.SortFunc(s.scheduled, func(a, b scheduledAction) int {
		return cmp.Or(a.at.Compare(b.at), a.seq-b.seq)
	})
	s.extendFaultPeriod(d)
}

// extendFaultPeriod records that a fault lasts for d.
func (s *simulator) extendFaultPeriod(d time.Duration) {
	if end := time.Now().Add(d); end.After(s.lastFaultEnd) {
		s.lastFaultEnd = end
	}
}

func (s *simulator) runDueActions() {
	for len(s.scheduled) > 0 && !s.scheduled[0].at.After(time.Now()) {
		next := s.scheduled[0]
		s.scheduled = s.scheduled[1:]
		next.do()
		synctest.Wait()
	}
}

func (s *simulator) allProcessesEnded() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range s.processes {
		if !p.ended && !p.dead {
			return false
		}
	}
	return true
}

// releaseCall lets a call pass, with the next matching fault.
func (s *simulator) releaseCall(call *blockedCall) {
	s.step++
	s.startDueFaults(call)
	if call.process.paused || call.process.dead || !s.isCallBlocked(call) {
		return
	}

	outcome, fault := s.applyFaultsToCall(call)
	s.traceCall(call, fault)
	arrived := s.countArrivedCalls()
	for _, same := range s.identicalJournalReads(call) {
		s.removeBlockedCall(same)
		same.open <- outcome
	}
	synctest.Wait()

	if s.step%s.CheckEvery == 0 {
		s.collectViolations()
	}
	if call.process.leaseExpired && call.op == journalOps+"holds" {
		s.releaseWritesAfterLeaseCheck(call, arrived)
	}
}

// identicalJournalReads returns call and all indistinguishable journal reads, which come from
// different goroutines. They pass together, because their order is random.
func (s *simulator) identicalJournalReads(call *blockedCall) []*blockedCall {
	if call.op != journalOps+"records" && call.op != journalOps+"holds" {
		return []*blockedCall{call}
	}

	var all []*blockedCall
	for _, other := range s.releasableCalls() {
		if isSameCall(call, other) {
			all = append(all, other)
		}
	}
	return all
}

// countArrivedCalls returns the number of calls that have arrived at gates.
func (s *simulator) countArrivedCalls() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.seq
}

// releaseWritesAfterLeaseCheck releases the writes that follow a check of the lease, before another
// controller can take over. The package documentation explains why a controller is not stopped in
// between.
func (s *simulator) releaseWritesAfterLeaseCheck(leaseCheck *blockedCall, arrived int) {
	for _, call := range slices.Clone(s.releasableCalls()) {
		if call.process == leaseCheck.process && call.run == leaseCheck.run && call.writes && call.seq > arrived {
			s.releaseCall(call)
		}
	}
}
