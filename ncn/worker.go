package ncn

import (
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// workerProcedure returns the procedures of workers. Restarts are in restart.go, and procedures
// that several roles share in procedure.go.
func (p *planner) workerProcedure() procedure {
	switch r := p.reader; p.spec.Op {
	case OpRebuild:
		return procedure{
			needs:    []string{viaExec, viaPower, viaBSS, viaBackups, viaKube},
			optional: []string{viaCFS, viaCPS, viaChecks},
			reads:    r.factReadsForRebuild(r.readKubeNode, r.readNexusImagesAndProjections),
			runbook: selectRebuildRunbook(p, p.newWorkerRunbooks, workerRunbooks.planRebuild,
				workerRunbooks.planRebuildUnreachable, workerRunbooks.planFinishRebuild),
		}
	case OpPreRebuild:
		return procedure{
			needs:    []string{viaExec, viaKube},
			optional: []string{viaCFS, viaCPS},
			reads:    []step.Check{r.readNexusImagesAndProjections},
			runbook:  lazyRunbook(p.newWorkerRunbooks, workerRunbooks.planPreRebuild),
		}
	case OpDrain:
		return procedure{
			needs:   []string{viaKube},
			reads:   []step.Check{r.readKubeNode},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planDrain),
		}
	case OpPrepareEtcd:
		return procedure{runbook: lazyRunbook(p.newWorkerRunbooks, workerRunbooks.planPrepareEtcd)}
	case OpWipe:
		return procedure{
			needs:   []string{viaExec, viaPower, viaBSS, viaBackups, viaKube},
			reads:   r.factReadsForWipe(r.readKubeNode, r.readCPSProjections),
			runbook: lazyRunbook(p.newWorkerRunbooks, workerRunbooks.planWipe),
		}
	case OpPostRebuildKube:
		return procedure{
			needs:    []string{viaExec, viaKube},
			optional: []string{viaCFS, viaCPS},
			reads:    []step.Check{r.readKubeStateToRestore},
			runbook:  lazyRunbook(p.newWorkerRunbooks, workerRunbooks.planPostRebuildKube),
		}
	}
	return procedure{}
}

// workerRunbooks lists the steps of each operation on a worker.
type workerRunbooks struct{ node nodeComponents }

func (p *planner) newWorkerRunbooks() workerRunbooks { return workerRunbooks{p.newNodeComponents()} }

func (w workerRunbooks) planRebuild() (r runbook) {
	n, outage := w.node, w.node.drain.Outage
	mayErase := step.ChainChecks(n.returnGate.CanReinstall, n.machine.CheckSameBoot, n.disks.CheckDisksUnchanged,
		step.SkipRestInDryRun, n.checkSaved, n.drain.CheckCordoned, outage.RecheckMayGoDown)
	mayTurnOff := step.ChainChecks(step.SkipRestInDryRun, n.params.CheckDiskWipeArmed, n.disks.CheckNoDiskAdded,
		n.checkSaved, n.drain.CheckCordoned, outage.RecheckMayGoDown)
	r.addPlanningChecks(outage.PrecheckEviction, outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Prepare, while the node serves.
	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	r.addSteps(n.services.BeforeDrainSteps(outage)...)
	r.addSteps(n.bmc.TestBootOverrideStep("bmc-check", n.returnGate.CanReinstall))

	// Take the node out, and erase it.
	r.addSteps(n.drain.CordonAndEvictStep(n.returnGate.CanReinstall))
	r.addSteps(outage.WaitMayGoDownStep())
	r.addSteps(n.backupBeforeErasing)
	r.addSteps(n.bmc.TestBootOverrideStep("bmc-recheck", mayErase))
	r.addSteps(n.disks.WipeStep(mayErase))

	// Install the new system.
	r.addSteps(n.params.SetImageAndGlobalsStep())
	r.addSteps(n.params.ArmDiskWipeStep())
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.returnGate.CanReinstall))
	r.addSteps(n.restart.CutPowerStep(mayTurnOff))
	r.addSteps(n.kube.DeleteNodeObjectStep())
	r.addSteps(n.restart.PowerOnForNetbootStep(nil))
	r.addSteps(n.restart.WaitBootScriptFetchStep())
	r.addSteps(n.restart.WaitForBootSteps()...)
	w.addReturnToServiceSteps(&r)
	w.addCleanupSteps(&r)
	return r
}

// planRebuildUnreachable erases nothing itself: the armed boot does (docs-csm,
// Add_Remove_Replace_NCNs).
func (w workerRunbooks) planRebuildUnreachable() (r runbook) {
	n, outage := w.node, w.node.drain.Outage
	mayErase := step.ChainChecks(n.returnGate.CanReinstall, step.SkipRestInDryRun, n.checkSaved)
	r.addPlanningChecks(outage.PrecheckEviction, outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Take the node out.
	r.addSteps(n.identifyByBMCStep())
	r.addSteps(n.bmc.TestBootOverrideStep("bmc-check", n.returnGate.CanReinstall))
	r.addSteps(n.drain.CordonAndEvictStep(n.returnGate.CanReinstall))
	r.addSteps(outage.WaitMayGoDownStep())
	r.addSteps(n.backupBeforeErasing)
	r.addSteps(n.restart.CutPowerStep(mayErase, n.machine.CheckUnreachable, n.drain.CheckCordoned,
		outage.RecheckMayGoDown))
	r.addSteps(n.kube.DeleteNodeObjectStep())

	// Install the new system.
	r.addSteps(n.params.SetImageAndGlobalsStep())
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.returnGate.CanReinstall))
	r.addSteps(n.armWhileOffStep(mayErase))
	r.addSteps(n.restart.PowerOnForNetbootStep(step.ChainChecks(mayErase, n.params.CheckDiskWipeArmed)))
	r.addSteps(n.restart.WaitBootScriptFetchStep())
	r.addSteps(n.restart.WaitForBootSteps()...)
	w.addReturnToServiceSteps(&r)
	w.addCleanupSteps(&r)
	return r
}

// planFinishRebuild lists the remaining steps of a rebuild that has already installed the node.
func (w workerRunbooks) planFinishRebuild() (r runbook) {
	r.addSteps(w.node.machine.VerifyIdentityStep())
	w.addReturnToServiceSteps(&r)
	r.addSteps(w.node.kube.UndoLeftoverCordonStep())
	return r
}

func (w workerRunbooks) addReturnToServiceSteps(r *runbook) {
	n := w.node
	r.addSteps(n.params.DisarmDiskWipeStep("disarm"))
	r.addSteps(n.kube.RejoinAndRestoreLabelsStep())
	r.addSteps(n.files.RestoreSteps()...)
	r.addSteps(n.services.AfterReturnSteps()...)
	r.addSteps(n.docs.InstallPackageSteps()...)
	n.addGossTestStep(r)
	r.addSteps(n.outage.WaitBackInServiceStep())
	r.addSteps(n.files.MarkRebuildCompleteStep())
}

func (w workerRunbooks) addCleanupSteps(r *runbook) {
	n := w.node
	r.addFinally(n.params.DisarmDiskWipeStep("final-disarm"))
	r.addFinally(n.restart.FinalStoreHostKeySteps()...)
	r.addFinally(n.kube.UncordonAfterRebuildStep(n.drain.Outage, n.disks.MayHaveErased))
	r.addFinally(n.bmc.ClearBootOverrideStep())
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
	mayErase := step.ChainChecks(n.returnGate.CanReinstall, n.machine.CheckSameBoot, n.disks.CheckDisksUnchanged,
		n.outage.RecheckMayGoDown,
		step.SkipRestInDryRun, n.checkSaved)
	r.addPlanningChecks(n.outage.PrecheckShutdown, n.returnGate.CanReinstall)

	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	r.addSteps(n.outage.WaitMayGoDownStep())
	r.addSteps(n.backupBeforeErasing)
	r.addSteps(n.bmc.TestBootOverrideStep("bmc-check", mayErase))
	r.addSteps(n.disks.WipeStep(mayErase))
	r.addSteps(n.params.ArmDiskWipeStep())

	r.addFinally(n.bmc.ClearBootOverrideStep())
	return r
}

func (w workerRunbooks) planPostRebuildKube() (r runbook) {
	n := w.node
	r.addSteps(n.kube.RejoinAndRestoreLabelsStep())
	r.addSteps(n.services.AfterReturnSteps()...)
	r.addSteps(n.outage.WaitBackInServiceStep())
	r.addSteps(n.files.MarkRebuildCompleteStep())
	r.addSteps(n.kube.UndoLeftoverCordonStep())
	return r
}
