package ncn

import (
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// workerProcedure returns the procedures of workers. Restarts are in restart.go, and procedures
// that several roles share in procedure.go.
func (p *planner) workerProcedure() procedure {
	switch r := p.reader; p.spec.Op {
	case OpRebuild:
		return procedure{
			needs:    []string{viaExec, viaPower, viaBSS, viaBackups, viaKube},
			optional: []string{viaCFS, viaCPS, viaGoss},
			reads:    p.factReadsForRebuild(r.readKubeNode, r.readNexusImagesAndProjections),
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
			reads:   p.factReadsForWipe(r.readKubeNode, r.readCPSProjections),
			runbook: lazyRunbook(p.newWorkerRunbooks, workerRunbooks.planWipe),
		}
	case OpPostRebuildKube:
		return procedure{
			needs:    []string{viaExec, viaKube},
			optional: []string{viaCFS, viaCPS, viaGoss},
			reads:    []step.Check{r.readKubeStateToRestore},
			runbook:  lazyRunbook(p.newWorkerRunbooks, workerRunbooks.planPostRebuildKube),
		}
	}
	return procedure{}
}

// workerRunbooks lists the steps of each operation on a worker.
type workerRunbooks struct{ node nodeComponents }

func (p *planner) newWorkerRunbooks() workerRunbooks { return workerRunbooks{p.newNodeComponents()} }

func (w workerRunbooks) planRebuild(r *runbook) {
	n, outage := w.node, w.node.drain.Outage
	mayErase := step.ChainChecks(n.returnGate.CanReinstall, n.machine.CheckSameBoot, n.disks.CheckDisksUnchanged,
		step.SkipRestInDryRun, n.checkSaved, n.drain.CheckCordoned, outage.RecheckMayGoDown)
	mayTurnOff := step.ChainChecks(step.SkipRestInDryRun, n.params.CheckDiskWipeArmed, n.disks.CheckNoDiskAdded,
		n.checkSaved, n.drain.CheckCordoned, outage.RecheckMayGoDown)
	r.addPlanningChecks(outage.PrecheckEviction, outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Prepare, while the node serves.
	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	r.addSteps(n.services.BeforeDrainSteps(outage)...)
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", n.returnGate.CanReinstall))
	n.prepareOutage(r)

	// Take the node out, and erase it.
	n.takeOut(r, n.returnGate.CanReinstall)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-recheck", mayErase))
	r.grantPermit()
	r.addWipe(n.disks.WipeStep(mayErase), n.disks.MayHaveErased)
	r.recordPermitStage(permit.Erased)

	// Install the new system.
	r.addSteps(n.params.SetImageAndGlobalsStep())
	r.addSteps(n.params.ArmDiskWipeStep())
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.returnGate.CanReinstall))
	r.addSteps(n.restart.CutPowerStep(mayTurnOff))
	r.addSteps(n.kube.DeleteNodeObjectStep())
	n.phaseOff(r)
	r.addSteps(n.restart.PowerOnForNetbootStep(nil))
	n.awaitNetworkBoot(r)
	w.restoreAndReturn(r)
	w.addCleanupSteps(r)
}

// planRebuildUnreachable erases nothing itself: the armed boot does (docs-csm,
// Add_Remove_Replace_NCNs).
func (w workerRunbooks) planRebuildUnreachable(r *runbook) {
	n, outage := w.node, w.node.drain.Outage
	mayErase := step.ChainChecks(n.returnGate.CanReinstall, step.SkipRestInDryRun, n.checkSaved)
	r.addPlanningChecks(outage.PrecheckEviction, outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Take the node out.
	r.addSteps(n.identifyByBMCStep())
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", n.returnGate.CanReinstall))
	n.prepareOutage(r)
	n.takeOut(r, n.returnGate.CanReinstall)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.grantPermit()
	r.addSteps(n.restart.CutPowerStep(mayErase, n.machine.CheckUnreachable, n.drain.CheckCordoned,
		outage.RecheckMayGoDown))
	r.addSteps(n.kube.DeleteNodeObjectStep())
	n.phaseOff(r)

	// Install the new system.
	r.addSteps(n.params.SetImageAndGlobalsStep())
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.returnGate.CanReinstall))
	r.recordPermitStage(permit.Armed)
	r.addSteps(n.armWhileOffStep(mayErase))
	r.addSteps(n.restart.PowerOnForNetbootStep(step.ChainChecks(mayErase, n.params.CheckDiskWipeArmed)))
	r.deferDryRunChecks()
	n.awaitNetworkBoot(r)
	w.restoreAndReturn(r)
	w.addCleanupSteps(r)
}

// planFinishRebuild lists the remaining steps of a rebuild that has already installed the node.
func (w workerRunbooks) planFinishRebuild(r *runbook) {
	w.node.beginFinishing(r)
	w.restoreAndReturn(r)
}

func (w workerRunbooks) restoreAndReturn(r *runbook) {
	n := w.node
	r.addSteps(n.params.DisarmDiskWipeStep("disarm"))
	r.addSteps(n.rejoin)
	r.addSteps(n.files.RestoreSteps()...)
	r.addSteps(n.services.AfterReturnSteps()...)
	n.installDocs(r)
	n.phaseBooted(r)
	n.prove(r)
	n.returnToService(r, n.files.MarkRebuildCompleteStep())
}

func (w workerRunbooks) addCleanupSteps(r *runbook) {
	n := w.node
	r.addFinalDisarming(n.params.DisarmDiskWipeStep("final-disarm"))
	r.addFinally(n.restart.FinalStoreHostKeySteps()...)
	n.finallyReturnIfUnchanged(r)
	r.addFinally(n.bmc.ClearBootOverrideStep())
}

func (w workerRunbooks) planPreRebuild(r *runbook) {
	r.addSteps(w.node.services.BeforeDrainSteps(w.node.outage)...)
	r.phase(BeforeOutage, nil, nil)
}

func (w workerRunbooks) planPrepareEtcd(r *runbook) {
	r.omitMoments(Outage)
	r.addSteps(noOpStep("etcd-member", w.node.machine.Node.Name+" is a worker, and not a member of etcd"))
}

func (w workerRunbooks) planWipe(r *runbook) {
	n := w.node
	mayErase := step.ChainChecks(n.returnGate.CanReinstall, n.machine.CheckSameBoot, n.disks.CheckDisksUnchanged,
		n.outage.RecheckMayGoDown,
		step.SkipRestInDryRun, n.checkSaved)
	r.addPlanningChecks(n.outage.PrecheckShutdown, n.returnGate.CanReinstall)

	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	n.prepareOutage(r)
	n.waitUntilSpared(r, n.outage)
	n.phaseDrained(r, n.outage.RecheckMayGoDown)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", mayErase))
	r.grantPermit()
	r.addWipe(n.disks.WipeStep(mayErase), n.disks.MayHaveErased)
	r.recordPermitStage(permit.Erased)
	r.addSteps(n.params.ArmDiskWipeStep())

	r.addFinally(n.bmc.ClearBootOverrideStep())
}

func (w workerRunbooks) planPostRebuildKube(r *runbook) {
	n := w.node
	r.addSteps(n.rejoin)
	r.addSteps(n.services.AfterReturnSteps()...)
	n.phaseBooted(r)
	n.prove(r)
	n.returnToService(r, n.files.MarkRebuildCompleteStep())
}
