package ncn

import (
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn/internal/controlplane"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// masterProcedure returns the procedures of masters. Restarts are in restart.go, and procedures
// that several roles share in procedure.go.
func (p *planner) masterProcedure() procedure {
	switch r := p.reader; p.spec.Op {
	case OpRebuild:
		return procedure{
			needs:    []string{viaExec, viaPower, viaInstaller, viaBackups, viaKube, viaEtcd, viaEtcdPeers},
			optional: []string{viaTests},
			reads:    p.factReadsForRebuild(r.readKubeNode, p.readNote, r.skipIfAlreadyInstalled(r.readEtcdMember)),
			runbook: selectRebuildRunbook(p, p.newMasterRunbooks, masterRunbooks.planRebuild,
				masterRunbooks.planRebuildUnreachable, masterRunbooks.planFinishRebuild),
		}
	case OpPreRebuild:
		return procedure{
			needs:   []string{viaExec, viaKube},
			runbook: lazyRunbook(p.newMasterRunbooks, masterRunbooks.planPreRebuild),
		}
	case OpDrain:
		return procedure{
			needs:   p.site.transportsNeededByGates(lifecycle.Master),
			reads:   []step.Check{r.readKubeNode},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planDrain),
		}
	case OpPrepareEtcd:
		return procedure{
			needs:   []string{viaExec, viaBackups, viaKube, viaEtcd, viaEtcdPeers},
			reads:   []step.Check{r.readIdentity, r.readEtcdMember},
			runbook: lazyRunbook(p.newMasterRunbooks, masterRunbooks.planPrepareEtcd),
		}
	case OpWipe:
		return procedure{
			needs:   []string{viaExec, viaPower, viaInstaller, viaBackups, viaKube, viaEtcd, viaEtcdPeers},
			reads:   p.factReadsForWipe(r.readKubeNode, p.readNote, r.readEtcdMember),
			runbook: lazyRunbook(p.newMasterRunbooks, masterRunbooks.planWipe),
		}
	case OpPostRebuildKube:
		return procedure{
			needs:    []string{viaExec, viaKube},
			optional: []string{viaTests},
			reads:    []step.Check{r.readKubeStateToRestore},
			runbook:  lazyRunbook(p.newNodeComponents, nodeComponents.planPostRebuildKube),
		}
	case OpPostUpgrade:
		return p.postUpgradeProcedure()
	}
	return procedure{}
}

// masterRunbooks lists the steps of each operation on a master.
type masterRunbooks struct {
	node     nodeComponents
	etcd     controlplane.Etcd
	snapshot files.Backup // destination of the etcd snapshot
}

func (p *planner) newMasterRunbooks() masterRunbooks {
	s, f, n := p.site, p.facts, p.newNodeComponents()
	return masterRunbooks{
		node: n,
		etcd: controlplane.Etcd{
			Cluster: s.Etcd, Peers: s.Platform.EtcdPeers, Inventory: s.Inventory, Machine: n.machine, Member: f.Etcd,
		},
		snapshot: files.Backup{
			Store: s.Backups, Options: s.BackupOptions, Prefix: backup.Prefix("etcd", f.Planned, f.Plan),
			Info: backup.Info{Host: "etcd", Run: f.Plan, Created: f.Planned},
		},
	}
}

func (m masterRunbooks) planRebuild(r *runbook) {
	n, outage := m.node, m.node.drain.Outage
	isErasable := step.ChainChecks(n.install.checkFirstBoot, n.machine.CheckSameBoot, n.disks.CheckDisksUnchanged,
		n.checkSaved, n.drain.CheckCordoned, outage.RecheckMayGoDown)
	// leaving makes the node's data worthless
	mayLeave := step.ChainChecks(n.install.canReinstall, step.SkipRestInDryRun, isErasable)
	mayErase := step.ChainChecks(n.install.canReinstall, step.SkipRestInDryRun,
		m.etcd.CheckMemberRemoved, isErasable)
	mayBoot := step.ChainChecks(step.SkipRestInDryRun, n.install.checkFirstBoot)
	mayTurnOff := step.ChainChecks(step.SkipRestInDryRun, n.install.checkArmed, mayBoot,
		n.disks.CheckNoDiskAdded,
		n.checkSaved, n.drain.CheckCordoned, outage.RecheckMayGoDown)
	r.addPlanningChecks(outage.PrecheckEviction, outage.PrecheckShutdown, n.install.canReinstall)

	// Prepare, while the node serves.
	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	r.addSteps(outage.WaitCanSpareStep())
	r.addSteps(outage.AcquireRoleLockStep())
	r.addSteps(m.etcd.SnapshotStep(m.snapshot))
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", n.install.canReinstall))
	prepareOutage(r)

	// Take the node out, and erase it.
	n.takeOut(r, n.install.canReinstall)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-recheck", mayLeave))
	r.grantPermit()
	r.addSteps(m.etcd.LeaveStep(mayLeave))
	r.addWipe(n.disks.WipeStep(mayErase), n.disks.MayHaveErased)
	r.recordPermitStage(permit.Erased)

	// Install the new system.
	r.addSteps(n.install.setParametersSteps()...)
	r.addSteps(n.install.armStep())
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.install.canReinstall))
	r.addSteps(n.restart.CutPowerStep(mayTurnOff))
	r.addSteps(n.kube.DeleteNodeObjectStep())
	n.phaseOff(r)
	r.addSteps(m.etcd.JoinStep())
	r.addSteps(n.restart.PowerOnForNetbootStep(mayBoot))
	n.awaitNetworkBoot(r)
	m.restoreAndReturn(r)
	m.addCleanupSteps(r)
}

// planRebuildUnreachable erases nothing itself: the armed boot does (docs-csm,
// Add_Remove_Replace_NCNs).
func (m masterRunbooks) planRebuildUnreachable(r *runbook) {
	n, outage := m.node, m.node.drain.Outage
	mayErase := step.ChainChecks(n.install.canReinstall, step.SkipRestInDryRun,
		n.install.checkFirstBoot, n.checkSaved)
	r.addPlanningChecks(outage.PrecheckEviction, outage.PrecheckShutdown, n.install.canReinstall)

	// Take the node out.
	r.addSteps(n.identifyByBMCStep())
	r.addSteps(outage.WaitCanSpareStep())
	r.addSteps(outage.AcquireRoleLockStep())
	r.addSteps(m.etcd.SnapshotStep(m.snapshot))
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", n.install.canReinstall))
	prepareOutage(r)
	n.takeOut(r, n.install.canReinstall)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.grantPermit()
	r.addSteps(n.restart.CutPowerStep(mayErase, n.machine.CheckUnreachable, n.drain.CheckCordoned,
		outage.RecheckMayGoDown))
	r.addSteps(m.etcd.LeaveStep(step.ChainChecks(mayErase, n.bmc.CheckOff)))
	r.addSteps(n.kube.DeleteNodeObjectStep())
	n.phaseOff(r)

	// Install the new system.
	r.addSteps(n.install.setParametersSteps()...)
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.install.canReinstall))
	r.recordPermitStage(permit.Armed)
	r.addSteps(n.armWhileOffStep(mayErase))
	r.addSteps(m.etcd.JoinStep())
	r.addSteps(n.restart.PowerOnForNetbootStep(step.ChainChecks(mayErase, n.install.checkArmed)))
	r.deferDryRunChecks()
	n.awaitNetworkBoot(r)
	m.restoreAndReturn(r)
	m.addCleanupSteps(r)
}

// planFinishRebuild lists the remaining steps of a rebuild that has already installed the node.
func (m masterRunbooks) planFinishRebuild(r *runbook) {
	m.node.beginFinishing(r)
	m.restoreAndReturn(r)
}

func (m masterRunbooks) restoreAndReturn(r *runbook) {
	n := m.node
	r.addSteps(n.install.disarmStep("disarm"))
	r.addSteps(n.outage.WaitEtcdMemberHealthyStep())
	n.restoreJoinAndReturn(r)
}

func (m masterRunbooks) addCleanupSteps(r *runbook) {
	n, outage := m.node, m.node.drain.Outage
	r.addFinalDisarming(n.install.disarmStep("final-disarm"))
	r.addFinally(n.restart.FinalStoreHostKeySteps()...)
	n.finallyReturnIfUnchanged(r)
	r.addFinally(n.bmc.ClearBootOverrideStep())
	r.addFinally(m.etcd.RejoinUnlessErasedStep(outage.Cluster, n.disks.MayHaveErased))
	r.addFinalRelease(outage.ReleaseRoleLockStep())
}

func (m masterRunbooks) planPreRebuild(r *runbook) {
	if slices.ContainsFunc(r.planner.facts.allActions(), plannedAction.isPending) {
		r.addSteps(m.node.outage.AcquireRoleLockStep())
	} else {
		r.addSteps(noOpStep("idle", m.node.machine.Node.Name+" needs no preparation"))
	}
	r.phase(BeforeOutage, nil, nil)
	r.addFinalRelease(m.node.outage.ReleaseRoleLockStep())
}

func (m masterRunbooks) planPrepareEtcd(r *runbook) {
	n := m.node
	r.addPlanningChecks(n.outage.PrecheckCapacity)

	r.addSteps(n.machine.VerifyIdentityStep())
	r.addSteps(n.outage.WaitCanSpareStep())
	r.checkBefore(Outage)
	r.addSteps(n.outage.AcquireRoleLockStep())
	r.addSteps(m.etcd.SnapshotStep(m.snapshot))
	r.addGuardedStep(m.etcd.LeaveStep(step.ChainChecks(n.outage.CanSpare, n.machine.CheckSameBoot)))
	r.addSteps(m.etcd.StopStep())
	r.addSteps(m.etcd.JoinStep())

	r.addFinalRelease(n.outage.ReleaseRoleLockStep())
}

func (m masterRunbooks) planWipe(r *runbook) {
	n := m.node
	// the node stays armed, and anyone may boot it
	isPrepared := step.ChainChecks(m.etcd.CheckMemberRemoved, n.install.checkFirstBoot)
	mayErase := step.ChainChecks(n.install.canReinstall, isPrepared, n.machine.CheckSameBoot,
		n.disks.CheckDisksUnchanged,
		n.outage.RecheckMayGoDown, step.SkipRestInDryRun, n.checkSaved)
	r.addPlanningChecks(isPrepared, n.outage.PrecheckShutdown, n.install.canReinstall)

	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	prepareOutage(r)
	n.waitUntilSpared(r, n.outage)
	r.addHarmlessSteps(n.outage.AcquireRoleLockStep())
	n.phaseDrained(r, n.outage.RecheckMayGoDown)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", mayErase))
	r.grantPermit()
	r.addWipe(n.disks.WipeStep(mayErase), n.disks.MayHaveErased)
	r.recordPermitStage(permit.Erased)
	r.addSteps(n.install.armStep())

	r.addFinally(n.bmc.ClearBootOverrideStep())
	r.addFinalRelease(n.outage.ReleaseRoleLockStep())
}
