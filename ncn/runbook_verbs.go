package ncn

import (
	"context"
	"fmt"

	"github.com/ncnkit/lifecycle/internal/stepid"
)

// planPostRebuildKube returns a master or worker that has its files.
func (n nodeComponents) planPostRebuildKube(r *runbook) {
	if r.planner.facts.Joins {
		n.joinKubernetes(r)
	} else {
		r.omitPhases(Join)
		r.addSteps(n.rejoin)
	}
	n.proveRebuiltNode(r)
}

func (n nodeComponents) planBackup(r *runbook) {
	r.addSteps(n.machine.VerifyIdentityStep())
	r.addSteps(n.files.BackupStep())
}

func (n nodeComponents) planRestore(r *runbook) {
	r.addSteps(n.machine.VerifyIdentityStep())
	r.addSteps(n.files.RestoreStep())
	r.phase(Restored, nil, nil)
}

func (n nodeComponents) planSetBootParameters(r *runbook) {
	r.checkBefore(Planning)
	r.addSteps(n.install.setParametersSteps()...)
}

func (n nodeComponents) planDisarm(r *runbook) {
	r.addSteps(n.install.disarmStep("disarm"))
}

func (n nodeComponents) planValidate(r *runbook) {
	r.checkBefore(Return)
}

// planPostRebuild is for masters and workers, whose actions and checks belong to post-rebuild-kube.
func (n nodeComponents) planPostRebuild(r *runbook) {
	r.leaveReturnToLaterVerb()
	r.addSteps(n.install.disarmStep("disarm"))
	r.platformPhase(Booted)
}

func (n nodeComponents) planDrain(r *runbook) {
	r.addPlanningChecks(n.drain.Outage.PrecheckEviction, n.drain.Outage.PrecheckCapacity)
	r.checkBefore(Outage)
	r.addDrain(n.drain.CordonAndEvictStep())
}

// planUncordon proves and returns a node. A node that is not back is refused at once.
func (n nodeComponents) planUncordon(r *runbook) {
	name := n.machine.Node.Name
	if n.kube.CordonedByRun == "" && !r.planner.facts.Unsettled {
		r.omitMoments(Return, NextNode)
		r.addSteps(noOpStep(stepid.Uncordon, name+" is not cordoned"))
		return
	}
	if n.machine.Exec != nil {
		r.addPlanningChecks(n.checkIsBack)
	}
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
