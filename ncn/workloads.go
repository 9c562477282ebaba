package ncn

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
)

// The built-in checks that a node's work is back.
const (
	checkDaemonSets = "daemonsets"
	checkWorkloads  = "workloads"
)

// ErrPodsCannotMove is in the refusal of a drain that could never finish: the node is the only one,
// and a disruption budget needs its pods. See [NoDrain].
var ErrPodsCannotMove = errors.New("no pod can move, because the cluster has no other node")

// NoDrain makes [Reboot] and [Maintain] cordon the node, and evict nothing. The pods go down with
// the node, whatever their disruption budgets. NoDrain is [Spec.Drain] with the default rule
// [kube.Skip].
func NoDrain() Option {
	return optionFunc(func(o *options) {
		o.spec.Drain = &DrainArgs{Policy: kube.Policy{Default: kube.Rule{Action: kube.Skip}}}
	})
}

// workloadFacts are the work that a node did before a reboot or a maintenance.
type workloadFacts struct {
	Workloads []workload.Workload `json:"workloads,omitempty"`
	// PodsCannotMove means that every other node has a taint that keeps ordinary pods away.
	PodsCannotMove bool `json:"podsCannotMove,omitempty"`
}

// readWorkloads notes the work of a node that the plan takes out. The plan also answers for the
// work that a failed run has noted, because that work may be broken by now (I20).
func (p *planner) readWorkloads(ctx context.Context, takesOut bool) error {
	f := &p.facts
	if !p.spec.Op.isOneOf(OpReboot, OpMaintain, OpUncordon) || f.installsSystem(p.spec.Op) {
		return nil
	}
	if takesOut {
		var err error
		if f.Workloads, err = workload.Read(ctx, p.site.Kube, f.Node.Name); err != nil {
			return err
		}
		if err := p.readWhetherPodsCanMove(ctx); err != nil {
			return err
		}
	}
	runs := p.earlier
	if f.CordonedByRun != "" {
		sinceCordon, err := p.site.loadRunsSince(ctx, f.Node.Name, f.CordonedByRun)
		if err != nil {
			return err
		}
		runs = slices.Concat(runs, sinceCordon)
	}
	for _, run := range runs {
		if run.State != lifecycle.StateRefused {
			f.workloadFacts.inherit(run.facts.workloadFacts)
		}
	}
	return nil
}

func (f *workloadFacts) inherit(earlier workloadFacts) {
	f.PodsCannotMove = f.PodsCannotMove || earlier.PodsCannotMove
	for _, old := range earlier.Workloads {
		switch at := slices.IndexFunc(f.Workloads, func(w workload.Workload) bool { return w.UID == old.UID }); {
		case at < 0:
			f.Workloads = append(f.Workloads, old)
		case f.Workloads[at].Ready < old.Ready:
			f.Workloads[at] = old
		}
	}
}

// readWhetherPodsCanMove refuses the only node if a budget would keep its drain from finishing.
func (p *planner) readWhetherPodsCanMove(ctx context.Context) error {
	f, name := &p.facts, p.facts.Node.Name
	isOther := func(node string) bool { return node != name }
	hasPodsToMove := slices.ContainsFunc(f.Workloads, func(w workload.Workload) bool { return !w.IsDaemonSet() })
	runsElsewhere := slices.ContainsFunc(f.Workloads, func(w workload.Workload) bool {
		return slices.ContainsFunc(w.On, isOther)
	})
	if !hasPodsToMove || runsElsewhere { // saves a list of all nodes
		return nil
	}
	nodes, err := p.site.Kube.Nodes(ctx)
	if err != nil {
		return err
	}
	f.PodsCannotMove = !slices.ContainsFunc(nodes, func(n kube.Node) bool {
		return isOther(n.Name) && !slices.ContainsFunc(n.Taints, keepsPodsAwayForGood)
	})
	if len(nodes) > 1 { // a pod may tolerate the taints
		return nil
	}
	drain, err := p.newNodeComponents().drain.Predict(ctx)
	if err != nil {
		return err
	}
	if blocked := drain.BlockedPods(); len(blocked) > 0 {
		return lifecycle.Precondition.Errorf(
			"%w, and %s cannot be evicted (%s); add a node, or accept the outage of all pods (NoDrain)",
			lifecycle.WrapOption(ErrPodsCannotMove, "NoDrain"), blocked[0].Pod, blocked[0].Budgets[0])
	}
	return nil
}

// keepsPodsAwayForGood ignores the taints by which Kubernetes reports the state of a node.
func keepsPodsAwayForGood(t kube.Taint) bool {
	return t.Effect != "PreferNoSchedule" && !strings.HasPrefix(t.Key, "node.kubernetes.io/")
}

// workloadSteps returns the built-in checks of a moment. The pods of DaemonSets run on a cordoned
// node, and so can prove it. But they may need evicted pods, such as those of DNS: if these cannot
// move, both checks follow the uncordon.
func (p *planner) workloadSteps(moment Moment) (steps []lifecycle.Step) {
	f := p.facts
	daemonSetsBefore := Return
	if f.PodsCannotMove {
		daemonSetsBefore = NextNode
	}
	if moment == daemonSetsBefore {
		steps = p.waitForWorkloadsSteps(checkDaemonSets, moment,
			"wait until the pods of DaemonSets are ready again on "+f.Node.Name)
	}
	if moment == NextNode {
		steps = append(steps, p.waitForWorkloadsSteps(checkWorkloads, moment,
			"wait until the pods that ran on "+f.Node.Name+" are replaced, and ready")...)
	}
	return steps
}

// waitForWorkloadsSteps returns no step if the node had no workloads of the check's kind.
func (p *planner) waitForWorkloadsSteps(name string, moment Moment, summary string) []lifecycle.Step {
	before := slices.DeleteFunc(slices.Clone(p.facts.Workloads), func(w workload.Workload) bool {
		return w.IsDaemonSet() != (name == checkDaemonSets)
	})
	if len(before) == 0 {
		return nil
	}
	api, node := p.site.Kube, p.facts.Node.Name
	check := Check{
		Name: name, Before: moment, Timeout: p.site.Timeouts.stepTimeouts().ForServices(),
		Run: func(ctx context.Context, _ Task) error { return workload.Check(ctx, api, node, before) },
	}
	return p.builtInCheckSteps(check, summary,
		"Look at the pods that the reason names with kubectl describe. Repair them, then continue the job.")
}

// builtInCheckSteps returns the step that waits for a check, or that records its waiver.
func (p *planner) builtInCheckSteps(check Check, summary, help string) []lifecycle.Step {
	id := checkStepID(check.Name, check.Before)
	if p.spec.Waive.hasWaiver(check.Name) {
		return []lifecycle.Step{p.spec.Waive.waivedStep(id, check.Name)}
	}
	s := check.waitStep(Task{}, p.site.pollInterval())
	s.ID = id
	s.Summary = summary
	s.Help = help
	return []lifecycle.Step{s}
}
