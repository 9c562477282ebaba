package sim

import (
	"context"
	"slices"
	"testing/synctest"
	"time"

	"github.com/ncnkit/lifecycle/journal"
)

// startDueFaults starts the due faults that are not limited to the current call.
func (s *simulator) startDueFaults(call *blockedCall) {
	for _, f := range s.faults {
		if f.Step > s.step {
			return
		}
		if f.Fired {
			continue
		}

		switch f.Kind {
		case Pause:
			isReadOfStep := call.step != "" && call.isClusterCall() && !call.writes
			if !f.startsAtRead || isReadOfStep {
				s.pauseProcessPastLease(f, call.process)
			}
		case SecondController:
			s.markFaultFired(f, "")
			s.startMainProcess(s.root)
			synctest.Wait()
		case Alias:
			s.startRebuildUnderAlias(f, s.pickFaultHost(f, call))
			synctest.Wait()
		case ClockStep:
			s.injectClockJump(f, call.process)
		case Partition:
			s.injectPartition(f, call)
		case StopAtEnd:
			s.injectStopInFinally(f, call)
		case AdminOff, AdminReboot, AdminDisk, AdminMount, AdminParam, AdminDisarm, Cancel, Misroute, AdminCordon,
			AdminUncordon, KubeletStop, KubeDown, KubeCompact:
			if f.startsAtIntent && !call.isIntent() {
				continue
			}
			if f.startsAtIntent && f.skip > 0 {
				f.skip--
				continue
			}
			s.injectAdminAction(f.Kind, f, s.pickFaultHost(f, call))
		}
	}
}

// pickFaultHost returns the host of the call in most cases, and otherwise a random host.
func (s *simulator) pickFaultHost(f *Fault, call *blockedCall) string {
	all := s.cluster.Machines()
	if s.cluster.Machine(call.host) != nil && f.randomBelow(4) > 0 {
		return call.host
	}
	return all[f.randomBelow(len(all))].Name()
}

// pauseProcessPastLease pauses a process until its lease is lost, and another process takes over.
func (s *simulator) pauseProcessPastLease(f *Fault, p *Process) {
	if p.paused || p.dead || time.Now().Before(p.busyUntil) {
		return
	}

	// Let writes that have passed the journal arrive first: see the package documentation.
	for range 100 {
		call := s.pendingWriteOf(p)
		if call == nil {
			break
		}
		s.traceCall(call, "")
		s.removeBlockedCall(call)
		call.open <- callOutcome{}
		synctest.Wait()
	}
	if s.pendingWriteOf(p) != nil || p.ended {
		return
	}

	d := f.randomDuration(30*time.Second, 2*time.Minute)
	if f.randomBelow(2) == 0 {
		d = f.randomDuration(2*time.Minute, 2*time.Hour)
	}
	s.markFaultFired(f, "%s for %v", p.Name, d.Round(time.Second))

	p.paused = true
	p.leaseExpired = true
	p.mem.ExpireLeases()
	s.scheduleAfter(f.randomDuration(0, min(d, time.Minute)), func() { s.startProcessWithWork(s.root, p.work) })
	s.scheduleAfter(d, func() { p.paused = false })
}

func (s *simulator) pendingWriteOf(p *Process) *blockedCall {
	for _, call := range s.releasableCalls() {
		if call.process == p && call.writes {
			return call
		}
	}
	return nil
}

func (s *simulator) injectClockJump(f *Fault, p *Process) {
	d := f.randomDuration(-time.Hour, time.Hour)
	s.markFaultFired(f, "%s by %v", p.Name, d.Round(time.Second))

	s.mu.Lock()
	defer s.mu.Unlock()
	p.offset += d
}

// injectStopInFinally stops the process, like a supervisor, if the call is made by a Finally step.
func (s *simulator) injectStopInFinally(f *Fault, call *blockedCall) {
	if !call.isClusterCall() || call.step == "" || call.process.dead || call.process.paused || call.process.stopped {
		return
	}

	records, err := s.cluster.Journal().Records(context.Background(), call.run)
	if err != nil {
		return
	}
	isCaller := func(step journal.StepRecord) bool { return step.ID == call.step }
	if !slices.ContainsFunc(records[0].Plan.Finally, isCaller) {
		return
	}

	d := f.randomDuration(0, 15*time.Minute)
	s.markFaultFired(f, "%s in %s, restarted after %v", call.process.Name, call.step, d.Round(time.Second))
	s.scheduleAfter(d, func() { s.startProcessWithWork(s.root, call.process.work) })
	call.process.stopped = true
	call.process.cancel()
	synctest.Wait()
}
