package ncn

import (
	"context"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/nodelist"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
)

// This file records a node's workloads at planning, and whether they can run elsewhere.

// readWorkloads records the node's workloads before its disruption. The plan is also responsible
// for the workloads that a drain or a failed run has recorded, because those may be broken by now
// (invariant I20).
func (p *planner) readWorkloads(ctx context.Context, draft *runbook) (err error) {
	f := &p.facts
	op := p.spec.Op
	tracksWorkloads := op.inheritsPending() || op == OpDrain
	if !f.Node.Role.InKubernetes() || p.spec.Force != "" || !tracksWorkloads {
		return nil
	}
	earlier, err := p.listEarlierBaselines(ctx)
	if err != nil {
		return err
	}

	isRecordedAsChanged := f.Lock != nil && f.Lock.Stage != disruption.Unchanged
	mayBeErased := f.State.isPartiallyRebuilt() || f.rebuildsUnreachable()
	isUnchanged := f.Kube.CordonedByRun == "" && !mayBeErased && !isRecordedAsChanged && !p.earlier.hasChangedNode()
	hasNoWork := f.UpToDate || f.Idle
	staysInService := isUnchanged && hasNoWork
	if draft.drains || op == OpWipe || staysInService {
		minReady := p.site.minReady()
		if jobscope.IsPreview(ctx) { // A preview's plans never run, so it need not wait for pods.
			minReady = 0
		}
		f.Baseline, err = workload.Read(ctx, p.site.Kube, f.Node.Name, minReady)
		if err != nil {
			return err
		}
		f.IsComplete = f.IsComplete && isUnchanged
	}
	if draft.drains {
		if err := p.readWhetherPodsCanMove(ctx); err != nil {
			return err
		}
	}

	for _, baseline := range earlier {
		f.Inherit(baseline)
	}
	if !f.IsComplete { // No run has seen the node in service, so rely on its backup.
		f.Inherit(workload.Baseline{StaticPods: slices.Sorted(maps.Values(f.RestoredPods.Pods))})
	}
	return nil
}

// listEarlierBaselines returns the workloads recorded by the node's lock, the job's earlier runs
// and a drain. A drain is read from the journal, because it creates no lock.
func (p *planner) listEarlierBaselines(ctx context.Context) (all []workload.Baseline, err error) {
	var drain history
	if run := kubenode.RunOfRequest(p.facts.Kube.CordonOwner); lifecycle.CheckRunID(run) == nil {
		if drain, err = p.site.loadRuns(ctx, run); err != nil {
			return nil, err
		}
	}

	for _, run := range slices.Concat(p.earlier, drain) {
		if run.State != lifecycle.StateRefused {
			all = append(all, run.facts.Baseline)
		}
	}

	if p.facts.Lock == nil {
		return all, nil
	}
	recorded, err := workload.Unpack(p.facts.Lock.Work)
	if err != nil {
		return nil, lifecycle.Precondition.Errorf("the node's lock is damaged: %w; unlock the node by force", err)
	}
	return append(all, recorded), nil
}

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
