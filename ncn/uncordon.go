package ncn

import (
	"context"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

func (p *planner) uncordonProcedure() procedure {
	return procedure{
		needs:    []string{viaKube},
		optional: []string{viaTests},
		reads:    []step.Check{p.reader.takeOverCordon},
		runbook:  lazyRunbook(p.newNodeComponents, nodeComponents.planUncordon),
	}
}

// planUncordon proves and returns a node. The node was not restarted, so IsBack needs no wait.
func (n nodeComponents) planUncordon(r *runbook) {
	name := n.machine.Node.Name
	if n.kube.CordonedByRun == "" {
		r.omitMoments(Return, NextNode)
		r.addSteps(noOpStep("uncordon", name+" is not cordoned"))
		return
	}
	if n.machine.Exec != nil {
		r.addPlanningChecks(n.checkIsBack)
		r.addProofs(lifecycle.Step{
			ID: "healthy", Effect: lifecycle.Read, Summary: "check that " + name + " is up, and healthy in the cluster",
			Help: "The node stays cordoned. Repair it, then continue the job.", Do: n.checkIsBack,
		})
	}
	n.addTests(r)
	r.checkBefore(Return)
	n.returnToService(r)
}

func (n nodeComponents) checkIsBack(ctx context.Context) error {
	if err := n.outage.Cluster.IsBack(ctx, n.machine.Node); err != nil {
		return fmt.Errorf("the node is not back: %w; repair it, or overrule this with kubectl uncordon %s", err,
			n.machine.Node.Name)
	}
	return nil
}

// takeOverCordon takes over the cordon of an ended run, and refuses other cordons (I8).
func (r *factReader) takeOverCordon(ctx context.Context) error {
	name := r.facts.Node.Name
	now, err := r.site.Kube.Node(ctx, name)
	if err != nil || !now.Unschedulable {
		return err
	}
	owner := kube.CordonedBy(now)
	ended := r.site.kindOfEndedRun(ctx, owner)
	if err := r.checkNotHalfBuilt(ctx, opOfKind(ended)); err != nil {
		return err
	}
	switch {
	case ended != "", kube.CordonedOutsideRun(now):
		r.facts.CordonedByRun = owner
		return nil
	case owner == "":
		return lifecycle.Precondition.Errorf(
			"somebody else cordoned the node; ask that person to uncordon it: kubectl uncordon %s", name)
	}
	return lifecycle.Precondition.Errorf("%s cordoned the node, and may not have ended: continue or cancel its job, "+
		"or, if there is no such job, kubectl uncordon %s", owner, name)
}

// checkNotHalfBuilt refuses a node whose rebuild is not finished. cordonedBy is the operation that
// has left the cordon. A reboot or a maintenance does not need the backup store.
func (r *factReader) checkNotHalfBuilt(ctx context.Context, cordonedBy Op) (err error) {
	if r.site.Exec == nil {
		return nil
	}
	if r.inspected, err = r.newMachine().Inspect(ctx); err != nil {
		return ctx.Err() // checkIsBack refuses the node
	}
	if r.inspected.Wiped != "" {
		return lifecycle.Precondition.Errorf("the node is wiped, and cannot run pods; rebuild it")
	}
	r.files = files.State{OnNode: true, Stage: r.inspected.Mark.Stage}
	if !cordonedBy.isRebootOrMaintain() && r.site.Backups != nil && r.site.mayReinstall(r.facts.Node) {
		if _, err := r.site.checkBackupStore(ctx, ""); err != nil {
			return err
		}
		if err := r.readBackupState(ctx); err != nil {
			return err
		}
	}
	switch {
	case !r.files.OnNode:
		return lifecycle.Precondition.Errorf("the node was installed, and its files are not restored; restore them")
	case r.files.IsRebuildUnfinished():
		return lifecycle.Precondition.Errorf(
			"the node's rebuild is not finished; continue its job, or run the operation post-rebuild-kube")
	}
	return nil
}
