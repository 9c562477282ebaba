package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/nodelist"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
)

// readWhetherPodsCanMove records whether any other node can take the node's pods. It blocks the
// only node of a cluster if a PodDisruptionBudget would never allow its drain to finish.
func (p *planner) readWhetherPodsCanMove(ctx context.Context) error {
	f := &p.facts
	name := p.facts.Node.Name
	isOther := func(node string) bool { return node != name }
	hasPodsToMove := slices.ContainsFunc(f.Workloads, func(w workload.Workload) bool { return !w.IsDaemonSet() })
	runsElsewhere := slices.ContainsFunc(f.Workloads, func(w workload.Workload) bool {
		return slices.ContainsFunc(w.On, isOther)
	})
	if !hasPodsToMove || runsElsewhere || p.isLikelyTargetUntainted(ctx) { // Avoid listing all Nodes.
		return nil
	}

	nodes, err := nodelist.All(ctx, p.site.Kube)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(nodes, p.canTakePods) {
		return nil
	}
	f.PodsCannotMove = true

	if len(nodes) > 1 || !p.spec.Op.servicesNode() { // A pod may tolerate the other nodes' taints.
		return nil
	}
	drain, err := p.newNodeComponents().drain.Predict(ctx)
	if err != nil {
		return err
	}
	if blocked := drain.BlockedPods(); len(blocked) > 0 {
		return lifecycle.Precondition.Errorf(
			"%w, and %s cannot be evicted (%s); add a node, or accept the disruption of all pods (NoDrain)",
			lifecycle.WrapOption(ErrPodsCannotMove, "NoDrain"), blocked[0].Pod, blocked[0].Budgets[0])
	}
	return nil
}

func (p *planner) canTakePods(n kube.Node) bool {
	return n.Name != p.facts.Node.Name && !slices.ContainsFunc(n.Taints, gate.KeepsPodsAwayForGood)
}

// isLikelyTargetUntainted re-reads one candidate from the job's last list of Nodes and reports
// whether it can still take pods. If not, the caller must list all Nodes.
func (p *planner) isLikelyTargetUntainted(ctx context.Context) bool {
	hints := nodelist.Hints(ctx)
	i := slices.IndexFunc(hints, p.canTakePods)
	if i < 0 {
		return false
	}
	n, err := p.site.Kube.Node(ctx, hints[i].Name)
	return err == nil && p.canTakePods(n)
}
