package sim

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Kind is a kind of fault.
type Kind string

// The kinds of faults. A call is a call to the cluster, unless the journal is mentioned.
const (
	Crash Kind = "crash" // the controller is killed before a call, or before a write to the journal
	// the controller is killed after the effect of a call, or of a write to the journal
	CrashAfter       Kind = "crash-after"
	Pause            Kind = "pause"        // the controller is paused for longer than its lease, and then continues
	SecondController Kind = "rival"        // a second controller is started
	JournalFull      Kind = "journal-full" // the journal refuses the controller's writes for a while
	JournalLost      Kind = "journal-lost" // a record is written, but the reply is lost
	ClockStep        Kind = "clock-step"   // the controller's wall clock jumps forward or back by up to an hour

	Refuse          Kind = "refuse"     // a call fails without effect
	LoseReply       Kind = "lose-reply" // a call has its effect, but the response is lost
	Hang            Kind = "hang"       // a call has no effect, and blocks until its caller stops waiting
	Slow            Kind = "slow"       // a call is slow
	Late            Kind = "late"       // a write succeeds at once, but has its effect later
	Ignore          Kind = "ignore"     // a write succeeds, but has no effect
	Repeat          Kind = "repeat"     // a command is executed twice
	Stale           Kind = "stale"      // a read returns the state before the last write
	WrongPowerState Kind = "lie"        // a BMC reports the wrong power state once
	CorruptObject   Kind = "torn"       // the store damages an object
	// a controller cannot reach a host or service for a while, or gets no responses from it
	Partition   Kind = "partition"
	NodeCrash   Kind = "node-crash"   // the node loses power after the effect of a call
	AdminOff    Kind = "admin-off"    // an administrator turns a node off, and perhaps on again
	AdminReboot Kind = "admin-boot"   // an administrator reboots a node
	AdminDisk   Kind = "admin-disk"   // an administrator adds a disk
	AdminMount  Kind = "admin-mount"  // an administrator mounts a disk
	AdminDisarm Kind = "admin-disarm" // an administrator disarms a node
	Cancel      Kind = "cancel"       // an administrator cancels the run of a node
	AdminParam  Kind = "admin-param"  // an administrator adds a boot parameter
	Misroute    Kind = "misroute"     // another node responds at a node's address, with the same host key

	AdminCordon   Kind = "admin-cordon"   // an administrator cordons a node
	AdminUncordon Kind = "admin-uncordon" // an administrator uncordons a node, regardless of the cordon's owner
	KubeletStop   Kind = "kubelet"        // the kubelet of a node ends, but its containers continue
	KubeDown      Kind = "kube-down"      // the API server of Kubernetes is down for a while
	KubeCompact   Kind = "kube-forget"    // the API server ends all watches, and drops all old versions

	AcquireHeld Kind = "acquire-held" // the journal refuses a target once, because another run briefly holds it
	JournalRead Kind = "journal-read" // one read of the journal fails
	StopAtEnd   Kind = "stop-at-end"  // the controller is stopped during a run's Finally steps, and then restarted
	Panic       Kind = "panic"        // a step panics after its intent was recorded
)

// Kinds returns all kinds.
func Kinds() []Kind { return append(baseFaultKinds(), extraFaultKinds()...) }

// extraFaultKinds returns the kinds that are drawn separately, so that old seeds still give the
// same faults.
func extraFaultKinds() []Kind { return []Kind{AcquireHeld, JournalRead, StopAtEnd, Panic} }

func baseFaultKinds() []Kind {
	return []Kind{
		Crash, CrashAfter, Pause, SecondController, JournalFull, JournalLost, ClockStep, Refuse, LoseReply, Hang,
		Slow, Late, Ignore,
		Repeat, Stale, WrongPowerState, CorruptObject, Partition, NodeCrash, AdminOff, AdminReboot, AdminDisk,
		AdminMount, AdminParam, AdminDisarm, Cancel,
		Misroute, AdminCordon, AdminUncordon, KubeletStop, KubeDown, KubeCompact,
		Alias,
	}
}

// defaultFaultKinds returns the default choice of the older kinds: all except [Stale], because the
// real boot script service returns the last write. Slow replaces Stale, so that old seeds still
// give the same faults.
func defaultFaultKinds() []Kind {
	all := baseFaultKinds()
	all[slices.Index(all, Stale)] = Slow
	return all
}

// Fault is one fault of a run.
type Fault struct {
	Number int // for Config.SkipFaults
	Kind   Kind
	Step   int    // the first call that the fault can affect
	Detail string // the actual effect
	Fired  bool

	randomState uint64 // random numbers for the fault's own choices
	skip        int    // number of matching calls to skip

	onlyWrites     bool // affects only calls that change something
	startsAtIntent bool // begins when an intent is recorded
	startsAtRead   bool // begins when a step of a run reads from the cluster
	hadAdminAction bool // an administrator changed something while the controller was down
}

func (f Fault) String() string {
	return fmt.Sprintf("%d: %s at call %d: %s", f.Number, f.Kind, f.Step, f.Detail)
}

// randomBelow returns a random number below n, which depends only on the fault.
func (f *Fault) randomBelow(n int) int {
	// A linear congruential generator, with the constants of Knuth's MMIX.
	f.randomState = f.randomState*6364136223846793005 + 1442695040888963407
	return int(f.randomState >> 33 % uint64(n))
}

// randomDuration returns a random duration, which depends only on the fault.
func (f *Fault) randomDuration(low, high time.Duration) time.Duration {
	return low + time.Duration(f.randomBelow(1<<20))*(high-low)/(1<<20)
}

// generateFaults returns the faults for the seed.
func (s *simulator) generateFaults() []*Fault {
	if s.MaxFaults <= 0 || len(s.Faults) == 0 {
		return nil
	}

	rng := s.randFor("faults")
	var all []*Fault
	for i := range rng.IntN(s.MaxFaults + 1) {
		f := &Fault{
			Number: i, Kind: s.Faults[rng.IntN(len(s.Faults))], Step: 1 + rng.IntN(s.FaultHorizon),
			randomState: rng.Uint64() | 1,
		}
		f.skip = f.randomBelow(4)
		f.onlyWrites = f.Kind == LoseReply && f.randomBelow(2) == 0
		f.startsAtIntent = f.Kind == AdminMount && f.randomBelow(2) == 0
		f.startsAtRead = f.Kind == Pause && f.randomBelow(4) > 0
		if !slices.Contains(s.SkipFaults, i) {
			all = append(all, f)
		}
	}

	if s.original.Faults == nil {
		all = append(all, s.generateExtraFaults()...)
	}
	slices.SortStableFunc(all, func(a, b *Fault) int { return cmp.Compare(a.Step, b.Step) })
	return all
}

// generateExtraFaults returns up to two faults of the newer kinds, with the numbers MaxFaults and
// MaxFaults+1.
func (s *simulator) generateExtraFaults() []*Fault {
	rng := s.randFor("newer faults")
	kinds := slices.Insert(extraFaultKinds(), 3, "") // a blank, so that old seeds still give the same faults

	var all []*Fault
	for i := range rng.IntN(3) {
		f := &Fault{
			Number: s.MaxFaults + i, Kind: kinds[rng.IntN(len(kinds))],
			Step: 1 + rng.IntN(s.FaultHorizon), randomState: rng.Uint64() | 1,
		}
		if f.Kind != "" && !slices.Contains(s.SkipFaults, f.Number) {
			all = append(all, f)
		}
	}
	return all
}

func (s *simulator) markFaultFired(f *Fault, format string, args ...any) {
	f.Fired = true
	f.Step = s.step
	f.Detail = fmt.Sprintf(format, args...)
	s.extendFaultPeriod(0)
}

// hadOnlyControllerFaults reports whether there were only faults that every run must survive, and
// whether only one controller was active at a time.
func (s *simulator) hadOnlyControllerFaults() (survivable, singleController bool) {
	singleController = true
	for _, f := range s.faults {
		if !f.Fired {
			continue
		}
		switch f.Kind {
		case Pause, SecondController:
			singleController = false
		case Crash, CrashAfter, JournalFull, JournalLost, ClockStep, AcquireHeld, JournalRead, StopAtEnd:
			if f.hadAdminAction {
				return false, false
			}
		default:
			return false, false
		}
	}
	return true, singleController
}
