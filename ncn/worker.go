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
			needs:    []string{viaExec, viaPower, viaInstaller, viaBackups, viaKube},
			optional: []string{viaTests},
			reads:    p.factReadsForRebuild(r.readKubeNode, p.readNote),
			runbook: selectRebuildRunbook(p, p.newWorkerRunbooks, workerRunbooks.planRebuild,
				workerRunbooks.planRebuildUnreachable, workerRunbooks.planFinishRebuild),
		}
	case OpPreRebuild:
		return procedure{
			needs:   []string{viaExec, viaKube},
			runbook: lazyRunbook(p.newWorkerRunbooks, workerRunbooks.planPreRebuild),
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
			needs:   []string{viaExec, viaPower, viaInstaller, viaBackups, viaKube},
			reads:   p.factReadsForWipe(r.readKubeNode, p.readNote),
			runbook: lazyRunbook(p.newWorkerRunbooks, workerRunbooks.planWipe),
		}
	case OpPostRebuildKube:
		return procedure{
			needs:    []string{viaExec, viaKube},
			optional: []string{viaTests},
			reads:    []step.Check{r.readKubeStateToRestore},
			runbook:  lazyRunbook(p.newNodeComponents, nodeComponents.planPostRebuildKube),
		}
	}
	return procedure{}
}

// workerRunbooks lists the steps of each operation on a worker.
type workerRunbooks struct{ node nodeComponents }

func (p *planner) newWorkerRunbooks() workerRunbooks { return workerRunbooks{p.newNodeComponents()} }

func (w workerRunbooks) planRebuild(r *runbook) {
	n, outage := w.node, w.node.drain.Outage
	mayErase := step.ChainChecks(n.install.canReinstall, n.machine.CheckSameBoot, n.disks.CheckDisksUnchanged,
		step.SkipRestInDryRun, n.install.checkFirstBoot, n.checkSaved, n.drain.CheckCordoned, outage.RecheckMayGoDown)
	mayTurnOff := step.ChainChecks(step.SkipRestInDryRun, n.install.checkArmed, n.disks.CheckNoDiskAdded,
		n.checkSaved, n.drain.CheckCordoned, outage.RecheckMayGoDown)
	r.addPlanningChecks(outage.PrecheckEviction, outage.PrecheckShutdown, n.install.canReinstall)

	// Prepare, while the node serves.
	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	r.addSteps(outage.WaitCanSpareStep())
	r.addSteps(n.drain.WaitForDatabasesSteps()...)
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", n.install.canReinstall))
	prepareOutage(r)

	// Take the node out, and erase it.
	n.takeOut(r, n.install.canReinstall)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-recheck", mayErase))
	r.grantPermit()
	r.addWipe(n.disks.WipeStep(mayErase), n.disks.MayHaveErased)
	r.recordPermitStage(permit.Erased)

	// Install the new system.
	r.addSteps(n.install.setParametersSteps()...)
	r.addSteps(n.install.armStep())
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.install.canReinstall))
	r.addSteps(n.restart.CutPowerStep(mayTurnOff))
	r.addSteps(n.kube.DeleteNodeObjectStep())
	n.phaseOff(r)
	r.addSteps(n.restart.PowerOnForNetbootStep(step.ChainChecks(step.SkipRestInDryRun, n.install.checkFirstBoot)))
	n.awaitNetworkBoot(r)
	w.restoreAndReturn(r)
	w.addCleanupSteps(r)
}

// planRebuildUnreachable erases nothing itself: the armed boot does (docs-csm,
// Add_Remove_Replace_NCNs).
func (w workerRunbooks) planRebuildUnreachable(r *runbook) {
	n, outage := w.node, w.node.drain.Outage
	mayErase := step.ChainChecks(n.install.canReinstall, step.SkipRestInDryRun, n.install.checkFirstBoot, n.checkSaved)
	r.addPlanningChecks(outage.PrecheckEviction, outage.PrecheckShutdown, n.install.canReinstall)

	// Take the node out.
	r.addSteps(n.identifyByBMCStep())
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", n.install.canReinstall))
	prepareOutage(r)
	n.takeOut(r, n.install.canReinstall)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.grantPermit()
	r.addSteps(n.restart.CutPowerStep(mayErase, n.machine.CheckUnreachable, n.drain.CheckCordoned,
		outage.RecheckMayGoDown))
	r.addSteps(n.kube.DeleteNodeObjectStep())
	n.phaseOff(r)

	// Install the new system.
	r.addSteps(n.install.setParametersSteps()...)
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.install.canReinstall))
	r.recordPermitStage(permit.Armed)
	r.addSteps(n.armWhileOffStep(mayErase))
	r.addSteps(n.restart.PowerOnForNetbootStep(step.ChainChecks(mayErase, n.install.checkArmed)))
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
	r.addSteps(n.install.disarmStep("disarm"))
	if r.planner.facts.hasJoinAction() {
		n.restoreJoinAndReturn(r)
		return
	}
	n.joinKubernetes(r) // the node joins by itself, and its cordon must not wait for the restore
	r.addSteps(n.files.RestoreStep())
	r.phase(Restored, nil, nil)
	n.proveRebuiltNode(r)
}

func (w workerRunbooks) addCleanupSteps(r *runbook) {
	n := w.node
	r.addFinalDisarming(n.install.disarmStep("final-disarm"))
	r.addFinally(n.restart.FinalStoreHostKeySteps()...)
	n.finallyReturnIfUnchanged(r)
	r.addFinally(n.bmc.ClearBootOverrideStep())
}

func (w workerRunbooks) planPreRebuild(r *runbook) {
	r.addSteps(w.node.outage.WaitCanSpareStep())
	r.addSteps(w.node.drain.WaitForDatabasesSteps()...)
	r.phase(BeforeOutage, nil, nil)
}

func (w workerRunbooks) planPrepareEtcd(r *runbook) {
	r.omitMoments(Planning, Outage)
	r.addSteps(noOpStep("etcd-member", w.node.machine.Node.Name+" is a worker, and not a member of etcd"))
}

func (w workerRunbooks) planWipe(r *runbook) {
	n := w.node
	mayErase := step.ChainChecks(n.install.canReinstall, n.machine.CheckSameBoot, n.disks.CheckDisksUnchanged,
		n.outage.RecheckMayGoDown,
		step.SkipRestInDryRun, n.install.checkFirstBoot, n.checkSaved)
	r.addPlanningChecks(n.outage.PrecheckShutdown, n.install.canReinstall)

	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	r.addSteps(n.outage.WaitCanSpareStep())
	prepareOutage(r)
	n.waitUntilSpared(r, n.outage)
	n.phaseDrained(r, n.outage.RecheckMayGoDown)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", mayErase))
	r.grantPermit()
	r.addWipe(n.disks.WipeStep(mayErase), n.disks.MayHaveErased)
	r.recordPermitStage(permit.Erased)
	r.addSteps(n.install.armStep())

	r.addFinally(n.bmc.ClearBootOverrideStep())
}
