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
			reads:    r.readsToRebuild(r.readKubeNode, r.readServices),
			runbook:  rebuildOf(p, p.newWorker, worker.rebuild, worker.rebuildUnreachable, worker.finishRebuild),
		}
	case OpPreRebuild:
		return procedure{
			needs:    []string{viaExec, viaKube},
			optional: []string{viaCFS, viaCPS},
			reads:    []step.Check{r.readServices},
			runbook:  runbookOf(p.newWorker, worker.preRebuild),
		}
	case OpDrain:
		return procedure{
			needs:   []string{viaKube},
			reads:   []step.Check{r.readKubeNode},
			runbook: runbookOf(p.newNode, node.drainOnly),
		}
	case OpPrepareEtcd:
		return procedure{runbook: runbookOf(p.newWorker, worker.prepareEtcd)}
	case OpWipe:
		return procedure{
			needs:   []string{viaExec, viaPower, viaBSS, viaBackups, viaKube},
			reads:   r.readsToWipe(r.readKubeNode, r.readProjections),
			runbook: runbookOf(p.newWorker, worker.wipe),
		}
	case OpPostRebuildKube:
		return procedure{
			needs:    []string{viaExec, viaKube},
			optional: []string{viaCFS, viaCPS},
			reads:    []step.Check{r.readStateToReturn},
			runbook:  runbookOf(p.newWorker, worker.postRebuildKube),
		}
	}
	return procedure{}
}

// workerRunbooks lists the steps of each operation on a worker.
type worker struct{ node node }

func (p *planner) newWorker() worker { return worker{p.newNode()} }

func (w worker) rebuild() (r runbook) {
	n, outage := w.node, w.node.drain.Outage
	mayErase := step.All(n.returns.CanReinstall, n.machine.CheckSameBoot, n.disks.CheckUnchanged,
		step.EndDryRun, n.checkSaved, n.drain.CheckCordoned, outage.Recheck)
	mayTurnOff := step.All(step.EndDryRun, n.params.CheckArmed, n.disks.CheckNoneAdded,
		n.checkSaved, n.drain.CheckCordoned, outage.Recheck)
	r.checkAtPlanning(outage.CouldEvict, outage.CouldGoDown, n.returns.CanReinstall)

	// Prepare, while the node serves.
	r.do(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	r.do(n.services.BeforeDrainSteps(outage)...)
	r.do(n.bmc.CheckStep("bmc-check", n.returns.CanReinstall))

	// Take the node out, and erase it.
	r.do(n.drain.Step(n.returns.CanReinstall))
	r.do(outage.MayGoDownStep())
	r.do(n.backupBeforeErasing)
	r.do(n.bmc.CheckStep("bmc-recheck", mayErase))
	r.do(n.disks.WipeStep(mayErase))

	// Install the new system.
	r.do(n.params.SetStep())
	r.do(n.params.ArmStep())
	r.do(n.bmc.NetworkBootStep(n.returns.CanReinstall))
	r.do(n.restart.CutPowerStep(mayTurnOff))
	r.do(n.kube.RemoveStep())
	r.do(n.restart.NetworkPowerOnStep(nil))
	r.do(n.restart.BootScriptStep())
	r.do(n.restart.WaitSteps()...)
	w.returnToService(&r)
	w.cleanUp(&r)
	return r
}

// rebuildUnreachable erases nothing itself: the armed boot does (docs-csm, Add_Remove_Replace_NCNs).
func (w worker) rebuildUnreachable() (r runbook) {
	n, outage := w.node, w.node.drain.Outage
	mayErase := step.All(n.returns.CanReinstall, step.EndDryRun, n.checkSaved)
	r.checkAtPlanning(outage.CouldEvict, outage.CouldGoDown, n.returns.CanReinstall)

	// Take the node out.
	r.do(n.identifyByBMCStep())
	r.do(n.bmc.CheckStep("bmc-check", n.returns.CanReinstall))
	r.do(n.drain.Step(n.returns.CanReinstall))
	r.do(outage.MayGoDownStep())
	r.do(n.backupBeforeErasing)
	r.do(n.restart.CutPowerStep(mayErase, n.machine.CheckSilent, n.drain.CheckCordoned, outage.Recheck))
	r.do(n.kube.RemoveStep())

	// Install the new system.
	r.do(n.params.SetStep())
	r.do(n.bmc.NetworkBootStep(n.returns.CanReinstall))
	r.do(n.armWhileOffStep(mayErase))
	r.do(n.restart.NetworkPowerOnStep(step.All(mayErase, n.params.CheckArmed)))
	r.do(n.restart.BootScriptStep())
	r.do(n.restart.WaitSteps()...)
	w.returnToService(&r)
	w.cleanUp(&r)
	return r
}

// planFinishRebuild lists the remaining steps of a rebuild that has already installed the node.
func (w worker) finishRebuild() (r runbook) {
	r.do(w.node.machine.IdentifyStep())
	w.returnToService(&r)
	r.do(w.node.kube.UncordonLeftStep())
	return r
}

func (w worker) returnToService(r *runbook) {
	n := w.node
	r.do(n.params.DisarmStep("disarm"))
	r.do(n.kube.RejoinStep())
	r.do(n.files.RestoreSteps()...)
	r.do(n.services.AfterReturnSteps()...)
	r.do(n.docs.Steps()...)
	n.addValidation(r)
	r.do(n.outage.IsBackStep())
	r.do(n.files.FinishStep())
}

func (w worker) cleanUp(r *runbook) {
	n := w.node
	r.atEnd(n.params.DisarmStep("final-disarm"))
	r.atEnd(n.restart.HostKeyAtEndSteps()...)
	r.atEnd(n.kube.UncordonAfterRebuildStep(n.drain.Outage, n.disks.MayHaveErased))
	r.atEnd(n.bmc.AtEndStep())
}

func (w worker) preRebuild() (r runbook) {
	r.do(w.node.services.BeforeDrainSteps(w.node.outage)...)
	return r
}

func (w worker) prepareEtcd() (r runbook) {
	r.do(noOpStep("etcd-member", w.node.machine.Node.Name+" is a worker, and no member of etcd"))
	return r
}

func (w worker) wipe() (r runbook) {
	n := w.node
	mayErase := step.All(n.returns.CanReinstall, n.machine.CheckSameBoot, n.disks.CheckUnchanged, n.outage.Recheck,
		step.EndDryRun, n.checkSaved)
	r.checkAtPlanning(n.outage.CouldGoDown, n.returns.CanReinstall)

	r.do(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	r.do(n.outage.MayGoDownStep())
	r.do(n.backupBeforeErasing)
	r.do(n.bmc.CheckStep("bmc-check", mayErase))
	r.do(n.disks.WipeStep(mayErase))
	r.do(n.params.ArmStep())

	r.atEnd(n.bmc.AtEndStep())
	return r
}

func (w worker) postRebuildKube() (r runbook) {
	n := w.node
	r.do(n.kube.RejoinStep())
	r.do(n.services.AfterReturnSteps()...)
	r.do(n.outage.IsBackStep())
	r.do(n.files.FinishStep())
	r.do(n.kube.UncordonLeftStep())
	return r
}
