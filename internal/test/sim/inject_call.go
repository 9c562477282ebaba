package sim

import (
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
)

// applyFaultsToCall returns the effect of partitions and faults on a call.
func (s *simulator) applyFaultsToCall(call *blockedCall) (callOutcome, string) {
	if outcome, why := s.applyPartitionsToCall(call); why != "" {
		return outcome, why
	}

	for _, f := range s.faults {
		if f.Step > s.step {
			break
		}
		if f.Fired || !faultCanAffectCall(f.Kind, call) {
			continue
		}
		if f.onlyWrites && !call.writes {
			continue
		}
		if f.skip > 0 {
			f.skip--
			continue
		}

		outcome := s.injectCallFault(f, call)
		return outcome, string(f.Kind) + " " + f.Detail
	}
	return callOutcome{}, ""
}

// faultCanAffectCall reports whether a fault of this kind can affect the call.
func faultCanAffectCall(k Kind, call *blockedCall) bool {
	op := fakes.Op(call.op)
	switch k {
	case Crash, CrashAfter:
		return call.isClusterCall() || call.op == "journal.append"
	case JournalFull, JournalLost:
		return call.op == "journal.append"
	case AcquireHeld:
		return call.op == "journal.acquire"
	case JournalRead:
		return call.op == "journal.records" || call.op == "journal.signals" || call.op == "journal.holds"
	case Panic: // not for the records by which a rollout starts its hosts
		return call.isIntent() && !strings.HasPrefix(call.host, "rollout-")
	case Refuse, LoseReply, Hang, Slow:
		return call.isClusterCall()
	case Late:
		return op == fakes.PowerSet || op == fakes.BSSPatch
	case Ignore:
		return op == fakes.PowerSet || op == fakes.PowerSetBoot || op == fakes.BSSPatch || op == fakes.StorePut
	case Repeat:
		isWritingCommand := op == fakes.Exec && call.writes
		return op == fakes.PowerSet || isWritingCommand
	case Stale:
		return op == fakes.BSSGet
	case WrongPowerState:
		return op == fakes.PowerState
	case CorruptObject:
		return op == fakes.StorePut
	case NodeCrash:
		return call.isClusterCall() && op != fakes.InventoryRead && call.host != ""
	}
	return false
}

// injectedPanic is the value of an injected panic.
const injectedPanic = "injected fault"

// injectCallFault applies the fault to the call.
func (s *simulator) injectCallFault(f *Fault, call *blockedCall) callOutcome {
	match := call.match()
	s.markFaultFired(f, "")

	switch f.Kind {
	case Crash, CrashAfter:
		return s.crashAndRestartProcess(f, call)
	case JournalFull:
		d := f.randomDuration(0, 20*time.Minute)
		f.Detail = fmt.Sprintf("for %v", d.Round(time.Second))
		s.addNetworkPartition(partition{process: call.process, journal: true, until: time.Now().Add(d)}, d)
		outcome, _ := s.applyPartitionsToCall(call)
		return outcome
	case JournalLost:
		return callOutcome{
			lost: lifecycle.Wrap(lifecycle.Unknown.Errorf(
				"the record was written, and the reply was lost (injected fault)"), call.host),
		}
	case AcquireHeld:
		held := &lifecycle.LockedError{Resource: call.host, Run: "another", Owner: "another"}
		return callOutcome{
			err: lifecycle.Wrap(lifecycle.Conflict.Errorf("%w (injected fault)", held), call.host),
		}
	case JournalRead:
		return callOutcome{
			err: lifecycle.Wrap(lifecycle.Unavailable.Errorf("no response (injected fault)"), call.host),
		}
	case Panic:
		f.Detail = call.step
		return callOutcome{after: func() { panic(injectedPanic) }} //nolint:forbidigo // the fault is a panic
	case Refuse:
		kinds := []lifecycle.Kind{lifecycle.Unavailable, lifecycle.Unavailable, lifecycle.Internal, lifecycle.Timeout}
		kind := kinds[f.randomBelow(len(kinds))]
		f.Detail = string(kind)
		s.cluster.Fail(match, kind)
	case LoseReply:
		s.cluster.LoseReply(match)
	case Hang:
		s.cluster.Hang(match)
	case Slow:
		d := f.randomDuration(time.Second, 20*time.Second)
		f.Detail = d.Round(time.Second).String()
		call.process.busyUntil = time.Now().Add(d)
		s.cluster.Slow(match, d)
	case Late:
		d := f.randomDuration(20*time.Millisecond, 45*time.Millisecond)
		if match.Op == fakes.PowerSet {
			d = f.randomDuration(3*time.Second, 5*time.Minute)
		}
		f.Detail = d.Round(time.Millisecond).String()
		s.extendFaultPeriod(d)
		s.cluster.DelayEffect(match, d)
	case Ignore:
		s.cluster.Ignore(match)
	case Stale:
		s.cluster.ServeStale(match)
	case WrongPowerState:
		s.cluster.MisreportPower(match)
	case Repeat:
		return callOutcome{repeat: true}
	case CorruptObject:
		return callOutcome{after: func() { fakeaccess.ClusterOf(s.cluster).CorruptObjects(call.detail) }}
	case NodeCrash:
		s.cluster.Crash(match)
		if f.randomBelow(2) == 0 {
			s.schedulePowerOn(call.host, f.randomDuration(time.Minute, 30*time.Minute))
		}
	}
	return callOutcome{}
}

// crashAndRestartProcess kills the process at the call, and starts a new one later.
func (s *simulator) crashAndRestartProcess(f *Fault, call *blockedCall) callOutcome {
	d := f.randomDuration(0, 15*time.Minute)
	f.Detail = fmt.Sprintf("%s, restarted after %v", call.process.Name, d.Round(time.Second))
	s.scheduleAfter(d, func() { s.startProcessWithWork(s.root, call.process.work) })

	if f.randomBelow(4) == 0 {
		f.hadAdminAction = true
		s.scheduleAfter(d/2, func() {
			kinds := []Kind{AdminDisk, AdminMount, AdminReboot, AdminOff}
			s.injectAdminAction(kinds[f.randomBelow(len(kinds))], f, call.host)
		})
	}

	if f.Kind == Crash {
		call.process.kill()
		return callOutcome{err: errKilled}
	}
	return callOutcome{after: call.process.kill, lost: errKilled}
}
