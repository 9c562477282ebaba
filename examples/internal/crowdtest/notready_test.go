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
func (w *world) stopKubelets(d dice, inParallel func(func())) {
	time.Sleep(d.upTo(faultyTime / 2))
	for _, node := range w.nodes {
		if node.Role != lifecycle.Worker || !w.takesPods(node.Name) || d.oneIn(4) {
			continue
		}
		w.logf("the kubelet of %s stops", node.Name)
		w.count("faults: stopped kubelets")
		w.cluster.Kubernetes().StopKubelet(node.Name)
		boot := w.cluster.Machine(node.Name).BootID()
		w.mu.Lock()
		w.notReady.boots[node.Name] = boot
		w.mu.Unlock()

		delay := 2*time.Minute + d.upTo(time.Minute)
		inParallel(func() {
			time.Sleep(delay)
			p := w.start("repair."+node.Name, 0)
			defer p.exit()
			spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{node.Name}, Role: node.Role}
			_ = p.tell(describe(spec), func() error { return p.callOperation(spec) })
		})
	}
}

// hasStoppedKubelet reports whether the node has not booted since stopKubelets.
func (w *world) hasStoppedKubelet(node string) bool {
	w.mu.Lock()
	boot := w.notReady.boots[node]
	w.mu.Unlock()
	return boot != "" && w.cluster.Machine(node).IsUp() && w.cluster.Machine(node).BootID() == boot
}

// checkRepairsTakeTurns follows the events of a process.
func (p *process) checkRepairsTakeTurns(e lifecycle.Event) {
	w := p.w
	beginsDrain := e.Type == lifecycle.EventStep && e.Step == stepid.Drain
	isRepair := false
	if beginsDrain && w.hasStoppedKubelet(e.Node) {
		node, _ := w.cluster.Kubernetes().Node(e.Node)
		isRepair = !node.Unschedulable // a drained node has its slot
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	state := &w.notReady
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
	w.counts["repairs of NotReady workers"]++
	limit := slices.Max(append(slices.Collect(maps.Values(w.limits)), w.site.Limits.MaxUnavailable, 1))
	if len(state.repairs) > limit {
		w.breaches = append(w.breaches, fmt.Sprintf("I22: the runs %v repair NotReady workers at once, and the "+
			"limit is %d", slices.Sorted(maps.Keys(state.repairs)), limit))
	}
}
