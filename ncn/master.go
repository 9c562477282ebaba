package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn/internal/controlplane"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// m001 is the only node with a link to the site's network.
const m001 = files.M001

// masterProcedure returns the procedures of masters. Restarts are in restart.go, and procedures
// that several roles share in procedure.go.
func (p *planner) masterProcedure() procedure {
	switch r := p.reader; p.spec.Op {
	case OpRebuild:
		return procedure{
			needs:    []string{viaExec, viaPower, viaBSS, viaBackups, viaKube, viaEtcd},
			optional: []string{viaCFS, viaGoss},
			reads:    p.factReadsForRebuild(r.readKubeNode, r.skipIfAlreadyInstalled(r.readEtcdMember)),
			runbook: selectRebuildRunbook(p, p.newMasterRunbooks, masterRunbooks.planRebuild,
				masterRunbooks.planRebuildUnreachable, masterRunbooks.planFinishRebuild),
		}
	case OpPreRebuild:
		return procedure{
			needs:   []string{viaExec, viaBSS, viaKube},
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
			needs:   []string{viaExec, viaBSS, viaBackups, viaKube, viaEtcd},
			reads:   []step.Check{r.readIdentity, r.readEtcdMember},
			runbook: lazyRunbook(p.newMasterRunbooks, masterRunbooks.planPrepareEtcd),
		}
	case OpWipe:
		return procedure{
			needs:   []string{viaExec, viaPower, viaBSS, viaBackups, viaKube, viaEtcd},
			reads:   p.factReadsForWipe(r.readKubeNode, r.readEtcdMember),
			runbook: lazyRunbook(p.newMasterRunbooks, masterRunbooks.planWipe),
		}
	case OpPostRebuildKube:
		return procedure{
			needs:    []string{viaExec, viaKube},
			optional: []string{viaGoss},
			reads:    []step.Check{r.readKubeStateToRestore},
			runbook:  lazyRunbook(p.newMasterRunbooks, masterRunbooks.planPostRebuildKube),
		}
	case OpPostUpgrade:
		return procedure{
			needs:   []string{viaExec},
			reads:   []step.Check{p.detectCilium},
			runbook: lazyRunbook(p.newMasterRunbooks, masterRunbooks.planPostUpgrade),
		}
	}
	return procedure{}
}

// masterRunbooks lists the steps of each operation on a master.
type masterRunbooks struct {
	node     nodeComponents
	etcd     controlplane.Etcd
	first    controlplane.FirstMaster
	snapshot files.Backup // destination of the etcd snapshot
	class    postUpgradeSteps
}

func (p *planner) newMasterRunbooks() masterRunbooks {
	s, f, n := p.site, p.facts, p.newNodeComponents()
	return masterRunbooks{
		node: n,
		etcd: controlplane.Etcd{
			Cluster: s.Etcd, BSS: s.BSS, Inventory: s.Inventory, Machine: n.machine, Member: f.Etcd,
		},
		first: controlplane.FirstMaster{
			BSS: s.BSS, Inventory: s.Inventory, Machine: n.machine,
			CheckInService: n.outage.Cluster.CheckMasterInService,
			InstallDocs: func(ctx context.Context, on machine.Machine) error {
				return n.docs.EnsureInstalled(ctx, s.Inventory, on)
			},
		},
		snapshot: files.Backup{
			Store: s.Backups, Options: s.BackupOptions, Prefix: backup.Prefix("etcd", f.Planned, f.Plan),
			Info: backup.Info{Host: "etcd", Run: f.Plan, Created: f.Planned},
		},
		class: p.newPostUpgradeSteps(),
	}
}

func (m masterRunbooks) planRebuild(r *runbook) {
	n, outage := m.node, m.node.drain.Outage
	isErasable := step.ChainChecks(m.first.CheckNotFirstMaster, n.machine.CheckSameBoot, n.disks.CheckDisksUnchanged,
		n.checkSaved, n.drain.CheckCordoned, outage.RecheckMayGoDown)
	// leaving makes the node's data worthless
	mayLeave := step.ChainChecks(n.returnGate.CanReinstall, step.SkipRestInDryRun, isErasable)
	mayErase := step.ChainChecks(n.returnGate.CanReinstall, step.SkipRestInDryRun,
		m.etcd.CheckMemberRemoved, isErasable)
	mayBoot := step.ChainChecks(step.SkipRestInDryRun, m.first.CheckNotFirstMaster)
	mayTurnOff := step.ChainChecks(step.SkipRestInDryRun, n.params.CheckDiskWipeArmed, mayBoot,
		n.disks.CheckNoDiskAdded,
		n.checkSaved, n.drain.CheckCordoned, outage.RecheckMayGoDown)
	r.addPlanningChecks(outage.PrecheckEviction, outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Prepare, while the node serves.
	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	r.addSteps(outage.WaitCanSpareStep())
	r.addSteps(outage.AcquireRoleLockStep())
	r.addSteps(m.first.PromoteOtherMasterStep())
	r.addSteps(m.etcd.SnapshotStep(m.snapshot))
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", n.returnGate.CanReinstall))
	n.prepareOutage(r)

	// Take the node out, and erase it.
	n.takeOut(r, n.returnGate.CanReinstall)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-recheck", mayLeave))
	r.grantPermit()
	r.addSteps(m.etcd.LeaveStep(mayLeave))
	r.addWipe(n.disks.WipeStep(mayErase), n.disks.MayHaveErased)
	r.recordPermitStage(permit.Erased)

	// Install the new system.
	r.addSteps(n.params.SetImageAndGlobalsStep())
	r.addSteps(n.params.ArmDiskWipeStep())
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.returnGate.CanReinstall))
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
	mayErase := step.ChainChecks(n.returnGate.CanReinstall, step.SkipRestInDryRun,
		m.first.CheckNotFirstMaster, n.checkSaved)
	r.addPlanningChecks(outage.PrecheckEviction, outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Take the node out.
	r.addSteps(n.identifyByBMCStep())
	r.addSteps(outage.WaitCanSpareStep())
	r.addSteps(outage.AcquireRoleLockStep())
	r.addSteps(m.first.PromoteOtherMasterStep())
	r.addSteps(m.etcd.SnapshotStep(m.snapshot))
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", n.returnGate.CanReinstall))
	n.prepareOutage(r)
	n.takeOut(r, n.returnGate.CanReinstall)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.grantPermit()
	r.addSteps(n.restart.CutPowerStep(mayErase, n.machine.CheckUnreachable, n.drain.CheckCordoned,
		outage.RecheckMayGoDown))
	r.addSteps(m.etcd.LeaveStep(step.ChainChecks(mayErase, n.bmc.CheckOff)))
	r.addSteps(n.kube.DeleteNodeObjectStep())
	n.phaseOff(r)

	// Install the new system.
	r.addSteps(n.params.SetImageAndGlobalsStep())
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.returnGate.CanReinstall))
	r.recordPermitStage(permit.Armed)
	r.addSteps(n.armWhileOffStep(mayErase))
	r.addSteps(m.etcd.JoinStep())
	r.addSteps(n.restart.PowerOnForNetbootStep(step.ChainChecks(mayErase, n.params.CheckDiskWipeArmed)))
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
	r.addSteps(n.params.DisarmDiskWipeStep("disarm"))
	r.addSteps(n.outage.WaitEtcdMemberHealthyStep())
	r.addSteps(n.files.RestoreSteps()...)
	r.addSteps(controlplane.RestartAPIServerIfNeededStep(n.machine))
	r.addSteps(n.rejoin)
	r.addSteps(controlplane.AddIstioTokenAudienceStep(n.machine))
	n.waitConfigured(r)
	n.installDocs(r)
	n.phaseBooted(r)
	n.prove(r)
	n.returnToService(r, n.files.MarkRebuildCompleteStep())
}

func (m masterRunbooks) addCleanupSteps(r *runbook) {
	n, outage := m.node, m.node.drain.Outage
	r.addFinalDisarming(n.params.DisarmDiskWipeStep("final-disarm"))
	r.addFinally(n.restart.FinalStoreHostKeySteps()...)
	n.finallyReturnIfUnchanged(r)
	r.addFinally(n.bmc.ClearBootOverrideStep())
	r.addFinally(m.etcd.RejoinUnlessErasedStep(outage.Cluster, n.disks.MayHaveErased))
	r.addFinalRelease(outage.ReleaseRoleLockStep())
}

func (m masterRunbooks) planPreRebuild(r *runbook) {
	lock, promote := m.node.outage.AcquireRoleLockStep(), m.first.PromoteOtherMasterStep()
	lock.Done = promote.Done // without a promotion, no lock is needed
	r.addSteps(lock)
	r.addSteps(promote)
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
	isPrepared := step.ChainChecks(m.etcd.CheckMemberRemoved, m.first.CheckNotFirstMaster)
	mayErase := step.ChainChecks(n.returnGate.CanReinstall, isPrepared, n.machine.CheckSameBoot,
		n.disks.CheckDisksUnchanged,
		n.outage.RecheckMayGoDown, step.SkipRestInDryRun, n.checkSaved)
	r.addPlanningChecks(isPrepared, n.outage.PrecheckShutdown, n.returnGate.CanReinstall)

	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	n.prepareOutage(r)
	n.waitUntilSpared(r, n.outage)
	r.addHarmlessSteps(n.outage.AcquireRoleLockStep())
	n.phaseDrained(r, n.outage.RecheckMayGoDown)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", mayErase))
	r.grantPermit()
	r.addWipe(n.disks.WipeStep(mayErase), n.disks.MayHaveErased)
	r.recordPermitStage(permit.Erased)
	r.addSteps(n.params.ArmDiskWipeStep())

	r.addFinally(n.bmc.ClearBootOverrideStep())
	r.addFinalRelease(n.outage.ReleaseRoleLockStep())
}

func (m masterRunbooks) planPostRebuildKube(r *runbook) {
	n := m.node
	r.addSteps(n.rejoin)
	r.addSteps(controlplane.AddIstioTokenAudienceStep(n.machine))
	r.addSteps(controlplane.RestartAPIServerIfNeededStep(n.machine))
	n.phaseBooted(r)
	n.prove(r)
	n.returnToService(r, n.files.MarkRebuildCompleteStep())
}

// planPostUpgrade runs CSM's scripts. The documentation package has them in a folder for the
// release, or since CSM 1.3 in a common folder.
func (m masterRunbooks) planPostUpgrade(r *runbook) {
	inDocs := func(script string) []string {
		const folder = "/usr/share/doc/csm/upgrade/"
		return []string{folder + "scripts/k8s/" + script, folder + "1.2/scripts/k8s/" + script}
	}
	r.addSteps(m.class.checkSameImageStep())
	if m.node.platform.Facts.Cilium {
		r.addSteps(noOpStep("networking", "the cluster uses Cilium, and the manifests may bring Weave back"))
	} else {
		r.addSteps(m.class.scriptStep("networking", "apply the networking manifests",
			"Check the pods of weave and multus.", "/srv/cray/scripts/common/apply-networking-manifests.sh"))
	}
	r.addSteps(m.class.scriptStep("coredns", "spread the pods of CoreDNS over the nodes",
		"Check the pods of CoreDNS.", inDocs("apply-coredns-pod-affinity.sh")...))
	r.addSteps(m.class.scriptStep("control-plane", "upgrade the control plane of Kubernetes",
		"Check the output of kubeadm on the master.", inDocs("upgrade_control_plane.sh")...))
}
