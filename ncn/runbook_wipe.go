package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn/internal/controlplane"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// wipeRunbooks lists the steps for a master or worker that the run itself wipes.
type wipeRunbooks struct {
	node     nodeComponents
	isMaster bool
	etcd     controlplane.Etcd // its Member is nil unless the node has a member to replace
	snapshot files.Backup      // destination of the etcd snapshot
}

func (p *planner) newWipeRunbooks() wipeRunbooks {
	s, f, n := p.site, p.facts, p.newNodeComponents()
	return wipeRunbooks{
		node: n, isMaster: f.Node.Role == lifecycle.Master,
		etcd: controlplane.Etcd{
			Cluster: s.Etcd, Peers: s.Platform.EtcdPeers, Inventory: s.Inventory, Machine: n.machine, Member: f.Etcd,
		},
		snapshot: files.Backup{
			Store: s.Backups, Options: s.BackupOptions, Prefix: backup.Prefix("etcd", f.Planned, f.Plan),
			Info: backup.Info{Host: "etcd", Run: f.Plan, Created: f.Planned},
		},
	}
}

// takeOutAndSave begins every rebuild of a master or worker, with or without a wipe.
func (m wipeRunbooks) takeOutAndSave(r *runbook, identify lifecycle.Step) {
	n, outage := m.node, m.node.drain.Outage
	r.addPlanningChecks(outage.PrecheckEviction, outage.PrecheckShutdown, n.install.canReinstall)
	r.addSteps(identify)
	switch {
	case m.isMaster:
		r.addSteps(outage.WaitCanSpareStep(), outage.AcquireRoleLockStep())
	case !n.state.Unreachable:
		r.addSteps(outage.WaitCanSpareStep())
		r.addSteps(n.drain.WaitForDatabasesSteps()...)
	}
	if m.etcd.Member != nil {
		r.addSteps(m.etcd.SnapshotStep(m.snapshot))
	}
	if !r.planner.facts.NoBMC {
		r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", n.install.canReinstall))
	}
	prepareOutage(r)
	n.takeOut(r, n.install.canReinstall)
	r.addHarmlessSteps(n.backupBeforeErasing)
}

func (m wipeRunbooks) leaveEtcd(r *runbook, before ...step.Check) {
	if m.etcd.Member != nil {
		r.addSteps(m.etcd.LeaveStep(step.ChainChecks(before...)))
	}
}

func (m wipeRunbooks) checkLeftEtcd(ctx context.Context) error {
	if m.etcd.Member == nil {
		return nil
	}
	return m.etcd.CheckMemberRemoved(ctx)
}

// addEtcdMember adds the member that a platform's own etcd expects at its first boot.
func (m wipeRunbooks) addEtcdMember(r *runbook) {
	if m.etcd.Member != nil && m.etcd.Peers != nil {
		r.addSteps(m.etcd.JoinStep())
	}
}

func (m wipeRunbooks) planRebuild(r *runbook) {
	n, outage := m.node, m.node.drain.Outage
	mayBoot := step.ChainChecks(step.SkipRestInDryRun, n.install.checkFirstBoot)
	canSpare := step.ChainChecks(n.checkSaved, n.drain.CheckCordoned, outage.RecheckMayGoDown)
	mayLeave := step.ChainChecks(n.install.canReinstall, n.machine.CheckSameBoot, n.disks.CheckDisksUnchanged,
		mayBoot, canSpare)
	mayErase := step.ChainChecks(mayLeave, m.checkLeftEtcd)
	mayTurnOff := step.ChainChecks(mayBoot, n.install.checkArmed, n.disks.CheckNoDiskAdded, canSpare)

	m.takeOutAndSave(r, n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-recheck", mayLeave))
	r.grantPermit()
	m.leaveEtcd(r, mayLeave)
	r.addWipe(n.disks.WipeStep(mayErase), n.disks.MayHaveErased)
	r.recordPermitStage(permit.Erased)

	// Install the new system.
	r.addSteps(n.install.setParametersSteps()...)
	r.addSteps(n.install.armStep())
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.install.canReinstall))
	r.addSteps(n.restart.CutPowerStep(mayTurnOff))
	r.addSteps(n.kube.DeleteNodeObjectStep())
	n.phaseOff(r)
	m.addEtcdMember(r)
	r.addSteps(n.restart.PowerOnForNetbootStep(mayBoot))
	n.awaitNetworkBoot(r)

	m.restoreAndReturn(r)
	m.addCleanupSteps(r)
}

// planRebuildUnreachable erases nothing itself: the armed boot does (docs-csm,
// Add_Remove_Replace_NCNs).
func (m wipeRunbooks) planRebuildUnreachable(r *runbook) {
	n, outage := m.node, m.node.drain.Outage
	mayErase := step.ChainChecks(n.install.canReinstall, step.SkipRestInDryRun, n.install.checkFirstBoot, n.checkSaved)

	m.takeOutAndSave(r, n.identifyByBMCStep())
	r.grantPermit()
	r.addSteps(n.restart.CutPowerStep(mayErase, n.machine.CheckUnreachable, n.drain.CheckCordoned,
		outage.RecheckMayGoDown))
	m.leaveEtcd(r, mayErase, n.bmc.CheckOff)
	r.addSteps(n.kube.DeleteNodeObjectStep())
	n.phaseOff(r)

	// Install the new system.
	r.addSteps(n.install.setParametersSteps()...)
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.install.canReinstall))
	r.recordPermitStage(permit.Armed)
	r.addSteps(n.armWhileOffStep(mayErase))
	m.addEtcdMember(r)
	r.addSteps(n.restart.PowerOnForNetbootStep(step.ChainChecks(mayErase, n.install.checkArmed)))
	r.deferDryRunChecks()
	n.awaitNetworkBoot(r)

	m.restoreAndReturn(r)
	m.addCleanupSteps(r)
}

// planFinishRebuild lists the remaining steps of a rebuild that has already installed the node.
func (m wipeRunbooks) planFinishRebuild(r *runbook) {
	m.node.beginFinishing(r)
	m.restoreAndReturn(r)
}

func (m wipeRunbooks) restoreAndReturn(r *runbook) {
	n := m.node
	r.addSteps(n.install.disarmStep("disarm"))
	if m.isMaster {
		r.addSteps(n.outage.WaitEtcdMemberHealthyStep())
	}
	if m.isMaster || r.planner.facts.hasJoinAction() {
		n.restoreJoinAndReturn(r)
		return
	}
	n.joinKubernetes(r) // the node joins by itself, and its cordon must not wait for the restore
	r.addSteps(n.files.RestoreStep())
	r.phase(Restored, nil, nil)
	n.proveRebuiltNode(r)
}

func (m wipeRunbooks) addCleanupSteps(r *runbook) {
	n, outage := m.node, m.node.drain.Outage
	r.addFinalDisarming(n.install.disarmStep("final-disarm"))
	r.addFinally(n.restart.FinalStoreHostKeySteps()...)
	n.finallyReturnIfUnchanged(r)
	r.addFinally(n.bmc.ClearBootOverrideStep())
	if m.isMaster {
		r.addFinally(m.etcd.RejoinUnlessErasedStep(outage.Cluster, n.disks.MayHaveErased))
		r.addFinalRelease(outage.ReleaseRoleLockStep())
	}
}

func (m wipeRunbooks) planPreRebuild(r *runbook) {
	n := m.node
	switch {
	case !m.isMaster:
		r.addSteps(n.outage.WaitCanSpareStep())
		r.addSteps(n.drain.WaitForDatabasesSteps()...)
	case slices.ContainsFunc(r.planner.facts.allActions(), plannedAction.isPending):
		r.addSteps(n.outage.AcquireRoleLockStep())
	default:
		r.addSteps(noOpStep("idle", n.machine.Node.Name+" needs no preparation"))
	}
	r.phase(BeforeOutage, nil, nil)
	if m.isMaster {
		r.addFinalRelease(n.outage.ReleaseRoleLockStep())
	}
}

func (m wipeRunbooks) planPrepareEtcd(r *runbook) {
	n := m.node
	if !m.isMaster {
		r.omitMoments(Planning, Outage)
		r.addSteps(noOpStep("etcd-member", n.machine.Node.Name+" is a worker, and not a member of etcd"))
		return
	}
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

func (m wipeRunbooks) planWipe(r *runbook) {
	n := m.node
	var isPrepared step.Check
	if m.isMaster { // the node stays armed, and anyone may boot it
		isPrepared = step.ChainChecks(m.etcd.CheckMemberRemoved, n.install.checkFirstBoot)
	}
	mayErase := step.ChainChecks(n.install.canReinstall, isPrepared, n.machine.CheckSameBoot,
		n.disks.CheckDisksUnchanged, n.outage.RecheckMayGoDown, step.SkipRestInDryRun, n.install.checkFirstBoot,
		n.checkSaved)
	r.addPlanningChecks(isPrepared, n.outage.PrecheckShutdown, n.install.canReinstall)

	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	if !m.isMaster {
		r.addSteps(n.outage.WaitCanSpareStep())
	}
	prepareOutage(r)
	n.waitUntilSpared(r, n.outage)
	if m.isMaster {
		r.addHarmlessSteps(n.outage.AcquireRoleLockStep())
	}
	n.phaseDrained(r, n.outage.RecheckMayGoDown)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", mayErase))
	r.grantPermit()
	r.addWipe(n.disks.WipeStep(mayErase), n.disks.MayHaveErased)
	r.recordPermitStage(permit.Erased)
	r.addSteps(n.install.armStep())

	r.addFinally(n.bmc.ClearBootOverrideStep())
	if m.isMaster {
		r.addFinalRelease(n.outage.ReleaseRoleLockStep())
	}
}
