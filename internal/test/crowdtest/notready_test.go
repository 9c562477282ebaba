package crowdtest

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn"
)

// notReadyWorkers has the workers whose kubelets were stopped, and the runs that repair them.
// Package fakes does not count such nodes against the limit, because no run has taken them out.
type notReadyWorkers struct {
	boots   map[string]string   // by node: the boot in which the kubelet was stopped
	repairs map[string]*process // by run, from its drain until its end
	seen    map[string]bool     // by run
}

// stopKubelets makes most workers NotReady, while their machines stay reachable. A repair service
// then reboots each of them.
func (sim *simulation) stopKubelets(d dice, inParallel func(func())) {
	time.Sleep(d.upTo(faultyTime / 2))
	for _, node := range sim.nodes {
		if node.Role != lifecycle.Worker || !sim.takesPods(node.Name) || d.oneIn(4) {
			continue
		}

		sim.logf("the kubelet of %s stops", node.Name)
		sim.count("faults: stopped kubelets")
		sim.cluster.Kubernetes().StopKubelet(node.Name)
		boot := sim.cluster.Machine(node.Name).BootID()
		sim.mu.Lock()
		sim.notReady.boots[node.Name] = boot
		sim.mu.Unlock()

		delay := 2*time.Minute + d.upTo(time.Minute)
		inParallel(func() {
			time.Sleep(delay)
			p := sim.start("repair."+node.Name, 0)
			defer p.exit()
			spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{node.Name}, Role: node.Role}
			_ = p.runLogged(describe(spec), func() error { return p.callOperation(spec) })
		})
	}
}

// hasStoppedKubelet reports whether the node has not booted since stopKubelets.
func (sim *simulation) hasStoppedKubelet(node string) bool {
	sim.mu.Lock()
	boot := sim.notReady.boots[node]
	sim.mu.Unlock()
	return boot != "" && sim.cluster.Machine(node).IsUp() && sim.cluster.Machine(node).BootID() == boot
}

// checkRepairsTakeTurns observes a process's events, and records a violation if more NotReady
// workers are being repaired at once than the limit allows.
func (p *process) checkRepairsTakeTurns(e lifecycle.Event) {
	sim := p.sim
	beginsDrain := e.Type == lifecycle.EventStep && e.Step == stepid.Drain
	isRepair := false
	if beginsDrain && sim.hasStoppedKubelet(e.Node) {
		node, _ := sim.cluster.Kubernetes().Node(e.Node)
		isRepair = !node.Unschedulable // a drained node has its slot
	}

	sim.mu.Lock()
	defer sim.mu.Unlock()
	state := &sim.notReady
	if e.Type == lifecycle.EventEnd || e.Step == stepid.Unlock {
		delete(state.repairs, e.Run)
	}
	isResumed := state.seen[e.Run]
	state.seen[e.Run] = isResumed || beginsDrain
	if !isRepair || isResumed {
		return
	}

	mayHaveLostReservation := func(_ string, p *process) bool { return p.ctx.Err() != nil || p.cutOff != period{} }
	maps.DeleteFunc(state.repairs, mayHaveLostReservation)
	state.repairs[e.Run] = p
	sim.counts["repairs of NotReady workers"]++
	limit := slices.Max(append(slices.Collect(maps.Values(sim.limits)), sim.site.Limits.MaxUnavailable, 1))
	if len(state.repairs) > limit {
		runs := slices.Sorted(maps.Keys(state.repairs))
		violation := fmt.Sprintf("I22: the runs %v repair NotReady workers at once, and the limit is %d", runs, limit)
		sim.violations = append(sim.violations, violation)
	}
}
