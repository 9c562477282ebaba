package ncn

import (
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// workerProcedure returns the procedures of workers. Restarts are in restart.go, and procedures that
// several roles share in procedure.go.
func (p *planner) workerProcedure() procedure {
	switch r := p.reader; p.spec.Op {
	case OpRebuild:
		return procedure{
			needs:    []string{viaExec, viaPower, viaBSS, viaBackups, viaKube},
			optional: []string{viaCFS, viaCPS, viaChecks},
			reads:    r.rebuildReads(r.readKubeNode, r.readServices),
			runbook:  selectRebuildRunbook(p, p.newWorkerRunbooks, workerRunbooks.planRebuild, workerRunbooks.planRebuildUnreachable, workerRunbooks.planFinishRebuild),
		}
	case OpPreRebuild:
		return procedure{
			needs:    []string{viaExec, viaKube},
			optional: []string{viaCFS, viaCPS},
			reads:    []step.Check{r.readServices},
			runbook:  lazyRunbook(p.newWorkerRunbooks, workerRunbooks.planPreRebuild),
		}
	case OpDrain:
		return procedure{
			needs:   []string{viaKube},
			reads:   []step.Check{r.readKubeNode},
			runbook: lazyRunbook(p.newNode, node.planDrain),
		}
	case OpPrepareEtcd:
		return procedure{runbook: lazyRunbook(p.newWorkerRunbooks, workerRunbooks.planPrepareEtcd)}
	case OpWipe:
		return procedure{
			needs:   []string{viaExec, viaPower, viaBSS, viaBackups, viaKube},
			reads:   r.wipeReads(r.readKubeNode, r.readProjections),
			runbook: lazyRunbook(p.newWorkerRunbooks, workerRunbooks.planWipe),
		}
	case OpPostRebuildKube:
		return procedure{
			needs:    []string{viaExec, viaKube},
			optional: []string{viaCFS, viaCPS},
			reads:    []step.Check{r.readStateToRestore},
			runbook:  lazyRunbook(p.newWorkerRunbooks, workerRunbooks.planPostRebuildKube),
		}
	}
	return procedure{}
}

// workerRunbooks lists the steps of each operation on a worker.
type workerRunbooks struct{ node node }

func (p *planner) newWorkerRunbooks() workerRunbooks { return workerRunbooks{p.newNode()} }

func (w workerRunbooks) planRebuild() (r runbook) {
	n, outage := w.node, w.node.drain.Outage
	mayErase := step.All(n.returnGate.CanReinstall, n.machine.CheckSameBoot, n.disks.CheckUnchanged,
		step.EndDryRun, n.checkSaved, n.drain.CheckCordoned, outage.Recheck)
	mayTurnOff := step.All(step.EndDryRun, n.params.CheckArmed, n.disks.CheckNoneAdded,
		n.checkSaved, n.drain.CheckCordoned, outage.Recheck)
	r.checkAtPlanning(outage.PrecheckEviction, outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Prepare, while the node serves.
	r.addSteps(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	r.addSteps(n.services.BeforeDrainSteps(outage)...)
	r.addSteps(n.bmc.CheckStep("bmc-check", n.returnGate.CanReinstall))

	// Take the node out, and erase it.
	r.addSteps(n.drain.Step(n.returnGate.CanReinstall))
	r.addSteps(outage.MayGoDownStep())
	r.addSteps(n.backupBeforeErasing)
	r.addSteps(n.bmc.CheckStep("bmc-recheck", mayErase))
	r.addSteps(n.disks.WipeStep(mayErase))

	// Install the new system.
	r.addSteps(n.params.SetStep())
	r.addSteps(n.params.ArmStep())
	r.addSteps(n.bmc.NetworkBootStep(n.returnGate.CanReinstall))
	r.addSteps(n.restart.CutPowerStep(mayTurnOff))
	r.addSteps(n.kube.RemoveStep())
	r.addSteps(n.restart.NetworkPowerOnStep(nil))
	r.addSteps(n.restart.BootScriptStep())
	r.addSteps(n.restart.WaitSteps()...)
	w.addReturnSteps(&r)
	w.addCleanupSteps(&r)
	return r
}

// planRebuildUnreachable erases nothing itself: the armed boot does (docs-csm, Add_Remove_Replace_NCNs).
func (w workerRunbooks) planRebuildUnreachable() (r runbook) {
	n, outage := w.node, w.node.drain.Outage
	mayErase := step.All(n.returnGate.CanReinstall, step.EndDryRun, n.checkSaved)
	r.checkAtPlanning(outage.PrecheckEviction, outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Take the node out.
	r.addSteps(n.identifyByBMCStep())
	r.addSteps(n.bmc.CheckStep("bmc-check", n.returnGate.CanReinstall))
	r.addSteps(n.drain.Step(n.returnGate.CanReinstall))
	r.addSteps(outage.MayGoDownStep())
	r.addSteps(n.backupBeforeErasing)
	r.addSteps(n.restart.CutPowerStep(mayErase, n.machine.CheckUnreachable, n.drain.CheckCordoned, outage.Recheck))
	r.addSteps(n.kube.RemoveStep())

	// Install the new system.
	r.addSteps(n.params.SetStep())
	r.addSteps(n.bmc.NetworkBootStep(n.returnGate.CanReinstall))
	r.addSteps(n.armWhileOffStep(mayErase))
	r.addSteps(n.restart.NetworkPowerOnStep(step.All(mayErase, n.params.CheckArmed)))
	r.addSteps(n.restart.BootScriptStep())
	r.addSteps(n.restart.WaitSteps()...)
	w.addReturnSteps(&r)
	w.addCleanupSteps(&r)
	return r
}

// planFinishRebuild lists the remaining steps of a rebuild that has already installed the node.
func (w workerRunbooks) planFinishRebuild() (r runbook) {
	r.addSteps(w.node.machine.IdentifyStep())
	w.addReturnSteps(&r)
	r.addSteps(w.node.kube.UncordonLeftoverStep())
	return r
}

func (w workerRunbooks) addReturnSteps(r *runbook) {
	n := w.node
	r.addSteps(n.params.DisarmStep("disarm"))
	r.addSteps(n.kube.RejoinStep())
	r.addSteps(n.files.RestoreSteps()...)
	r.addSteps(n.services.AfterReturnSteps()...)
	r.addSteps(n.docs.Steps()...)
	n.addValidation(r)
	r.addSteps(n.outage.IsBackStep())
	r.addSteps(n.files.FinishStep())
}

func (w workerRunbooks) addCleanupSteps(r *runbook) {
	n := w.node
	r.addFinally(n.params.DisarmStep("final-disarm"))
	r.addFinally(n.restart.FinalHostKeySteps()...)
	r.addFinally(n.kube.UncordonAfterRebuildStep(n.drain.Outage, n.disks.MayHaveErased))
	r.addFinally(n.bmc.CleanupStep())
}

func (w workerRunbooks) planPreRebuild() (r runbook) {
	r.addSteps(w.node.services.BeforeDrainSteps(w.node.outage)...)
	return r
}

func (w workerRunbooks) planPrepareEtcd() (r runbook) {
	r.addSteps(noOpStep("etcd-member", w.node.machine.Node.Name+" is a worker, and not a member of etcd"))
	return r
}

func (w workerRunbooks) planWipe() (r runbook) {
	n := w.node
	mayErase := step.All(n.returnGate.CanReinstall, n.machine.CheckSameBoot, n.disks.CheckUnchanged, n.outage.Recheck,
		step.EndDryRun, n.checkSaved)
	r.checkAtPlanning(n.outage.PrecheckShutdown, n.returnGate.CanReinstall)

	r.addSteps(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	r.addSteps(n.outage.MayGoDownStep())
	r.addSteps(n.backupBeforeErasing)
	r.addSteps(n.bmc.CheckStep("bmc-check", mayErase))
	r.addSteps(n.disks.WipeStep(mayErase))
	r.addSteps(n.params.ArmStep())

	r.addFinally(n.bmc.CleanupStep())
	return r
}

func (w workerRunbooks) planPostRebuildKube() (r runbook) {
	n := w.node
	r.addSteps(n.kube.RejoinStep())
	r.addSteps(n.services.AfterReturnSteps()...)
	r.addSteps(n.outage.IsBackStep())
	r.addSteps(n.files.FinishStep())
	r.addSteps(n.kube.UncordonLeftoverStep())
	return r
}
