package scheduler

import (
	"context"

	"github.com/ncnkit/lifecycle"
)

// readExtent selects the hosts whose availability is read.
type readExtent int

const (
	readNoHosts readExtent = iota
	readUnavailableHosts
	readAllHosts
)

type disruptionReads struct {
	read      readExtent // how much was read since the coordinator last woke up
	hasListed bool       // Unavailable has succeeded, and no read has failed since
}

// refreshDisruptions reads the disruptions on which a decision depends, and reports whether to
// decide again.
func (d *coordinator) refreshDisruptions(ctx context.Context, next Decision) bool {
	needed := d.extentNeededBy(next)
	if needed <= d.disruptions.read {
		return false
	}
	d.disruptions.read = needed
	reader := *d.rollout
	if needed == readUnavailableHosts {
		reader.Unavailable = func(ctx context.Context) ([]lifecycle.Disruption, error) {
			return d.rollout.StillUnavailable(ctx, d.state.listUnavailableHosts())
		}
	}
	if d.stopCause == nil && d.state.hasWaitingHost() {
		reader.fetchDisruptions(ctx, d.rules.Policy, &d.state, d.index)
		d.disruptions.hasListed = d.state.DisruptionError == ""
	}
	return true
}

// extentNeededBy returns which hosts must be read for a decision. A start or a halt needs all
// hosts. A wait needs only the unavailable ones, because it ends when one of them returns to
// service.
func (d *coordinator) extentNeededBy(next Decision) readExtent {
	if d.rollout.Unavailable == nil || !d.rules.dependsOnDisruptions(&d.state, next) {
		return readNoHosts
	}
	waitsForTurn := len(next.Start) > 0 && next.Start[0] == d.turn.host && !d.turn.isTaken
	waits := len(next.Start) == 0 || waitsForTurn
	if waits && next.Halt == "" && d.disruptions.hasListed && d.rollout.StillUnavailable != nil {
		return readUnavailableHosts
	}
	return readAllHosts
}

// listUnavailableHosts returns the hosts that are out of service, excluding running hosts.
func (s *State) listUnavailableHosts() (hosts []string) {
	for i := range s.Hosts {
		if h := &s.Hosts[i]; h.Disruption != nil && !h.isRunning() {
			hosts = append(hosts, h.Host)
		}
	}
	for _, o := range s.OtherDisruptions {
		hosts = append(hosts, o.Host)
	}
	return hosts
}
