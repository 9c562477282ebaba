package sim

import (
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// partition is a broken connection between a controller and a host, a service or the journal.
type partition struct {
	process *Process
	journal bool
	prefix  string // selects the operations; may be empty
	host    string
	oneWay  bool // requests arrive, but responses are lost
	until   time.Time
}

// blocks reports whether the partition is in effect, and lies on the path of the call.
func (p partition) blocks(call *blockedCall) bool {
	if p.process != call.process || !time.Now().Before(p.until) {
		return false
	}
	if p.journal {
		return call.op == "journal.append"
	}

	matchesHost := p.host == "" || p.host == call.host
	return call.isClusterCall() && strings.HasPrefix(call.op, p.prefix) && matchesHost
}

func (s *simulator) addNetworkPartition(cut partition, d time.Duration) {
	s.partitions = append(s.partitions, cut)
	s.extendFaultPeriod(d)
}

// applyPartitionsToCall returns the effect of partitions on a call.
func (s *simulator) applyPartitionsToCall(call *blockedCall) (callOutcome, string) {
	for _, cut := range s.partitions {
		switch {
		case !cut.blocks(call):
			continue
		case cut.journal:
			err := lifecycle.Unavailable.Errorf("no space left on device (injected fault)")
			return callOutcome{err: lifecycle.Wrap(err, call.host)}, "journal full"
		case cut.oneWay:
			s.cluster.LoseReply(call.match())
			return callOutcome{}, "cut off: no response"
		default:
			s.cluster.Fail(call.match(), lifecycle.Unavailable)
			return callOutcome{}, "cut off"
		}
	}
	return callOutcome{}, ""
}

// injectPartition cuts the calling process off from a random host or service for a while.
func (s *simulator) injectPartition(f *Fault, call *blockedCall) {
	d := f.randomDuration(time.Second, 40*time.Minute)
	cut := partition{process: call.process, until: time.Now().Add(d), oneWay: f.randomBelow(3) == 0}
	prefixes := []string{"", "power.", "exec", "bss.", "store.", "kube."}
	cut.prefix = prefixes[f.randomBelow(len(prefixes))]
	if cut.prefix == "" || f.randomBelow(2) == 0 {
		cut.host = s.pickFaultHost(f, call)
	}

	s.markFaultFired(f, "%s from %q of %q for %v, one way %v", call.process.Name, cut.prefix, cut.host,
		d.Round(time.Second), cut.oneWay)
	s.addNetworkPartition(cut, d)
}
