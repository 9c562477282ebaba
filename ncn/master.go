package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn/internal/controlplane"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// m001 is the only node with a link to the site's network.
const m001 = files.M001

// masterProcedure returns the procedures of masters. Restarts are in restart.go, and procedures that
// several roles share in procedure.go.
func (p *planner) masterProcedure() procedure {
	switch r := p.reader; p.spec.Op {
	case OpRebuild:
		return procedure{
			needs:    []string{viaExec, viaPower, viaBSS, viaBackups, viaKube, viaEtcd},
			optional: []string{viaChecks},
			reads:    r.rebuildReads(r.readKubeNode, r.skipIfFinishOnly(r.readMember)),
			runbook:  selectRebuildRunbook(p, p.newMasterRunbooks, masterRunbooks.planRebuild, masterRunbooks.planRebuildUnreachable, masterRunbooks.planFinishRebuild),
		}
	case OpPreRebuild:
		return procedure{needs: []string{viaExec, viaBSS, viaKube}, runbook: lazyRunbook(p.newMasterRunbooks, masterRunbooks.planPreRebuild)}
	case OpDrain:
		return procedure{
			needs:   p.site.gateTransports(lifecycle.Master),
			reads:   []step.Check{r.readKubeNode},
			runbook: lazyRunbook(p.newNode, node.planDrain),
		}
	case OpPrepareEtcd:
		return procedure{
			needs:   []string{viaExec, viaBSS, viaBackups, viaKube, viaEtcd},
			reads:   []step.Check{r.readIdentity, r.readMember},
			runbook: lazyRunbook(p.newMasterRunbooks, masterRunbooks.planPrepareEtcd),
		}
	case OpWipe:
		return procedure{
			needs:   []string{viaExec, viaPower, viaBSS, viaBackups, viaKube, viaEtcd},
			reads:   r.wipeReads(r.readKubeNode, r.readMember),
			runbook: lazyRunbook(p.newMasterRunbooks, masterRunbooks.planWipe),
		}
	case OpPostRebuildKube:
		return procedure{
			needs:   []string{viaExec, viaKube},
			reads:   []step.Check{r.readStateToRestore},
			runbook: lazyRunbook(p.newMasterRunbooks, masterRunbooks.planPostRebuildKube),
		}
	case OpPostUpgrade:
		return procedure{needs: []string{viaExec}, runbook: lazyRunbook(p.newMasterRunbooks, masterRunbooks.planPostUpgrade)}
	}
	return procedure{}
}

// masterRunbooks lists the steps of each operation on a master.
type masterRunbooks struct {
	node     node
	etcd     controlplane.Etcd
	first    controlplane.FirstMaster
	snapshot files.Backup // destination of the etcd snapshot
	class    nodeClass
}

func (p *planner) newMasterRunbooks() masterRunbooks {
	s, f, n := p.site, p.facts, p.newNode()
	return masterRunbooks{
		node: n,
		etcd: controlplane.Etcd{Cluster: s.Etcd, BSS: s.BSS, Inventory: s.Inventory, Machine: n.machine, Member: f.Etcd},
		first: controlplane.FirstMaster{
			BSS: s.BSS, Inventory: s.Inventory, Machine: n.machine, CheckInService: n.outage.Cluster.CheckInService,
			InstallDocs: func(ctx context.Context, on machine.Machine) error {
				return n.docs.EnsureInstalled(ctx, s.Inventory, on)
			},
		},
		snapshot: files.Backup{
			Store: s.Backups, Options: s.BackupOptions, Prefix: backup.Prefix("etcd", f.Planned, f.Plan),
			Info: backup.Info{Host: "etcd", Run: f.Plan, Created: f.Planned},
		},
		class: p.newNodeClass(),
	}
}

func (m masterRunbooks) planRebuild() (r runbook) {
	n, outage := m.node, m.node.drain.Outage
	isErasable := step.All(m.first.CheckNotFirstMaster, n.machine.CheckSameBoot, n.disks.CheckUnchanged,
		n.checkSaved, n.drain.CheckCordoned, outage.Recheck)
	mayLeave := step.All(n.returnGate.CanReinstall, step.EndDryRun, isErasable) // leaving makes the node's data worthless
	mayErase := step.All(n.returnGate.CanReinstall, step.EndDryRun, m.etcd.CheckLeft, isErasable)
	mayBoot := step.All(step.EndDryRun, m.first.CheckNotFirstMaster)
	mayTurnOff := step.All(step.EndDryRun, n.params.CheckArmed, mayBoot, n.disks.CheckNoneAdded,
		n.checkSaved, n.drain.CheckCordoned, outage.Recheck)
	r.checkAtPlanning(outage.PrecheckEviction, outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Prepare, while the node serves.
	r.addSteps(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	r.addSteps(outage.CanSpareStep())
	r.addSteps(outage.LockStep())
	r.addSteps(m.first.PromoteStep())
	r.addSteps(m.etcd.SnapshotStep(m.snapshot))
	r.addSteps(n.bmc.CheckStep("bmc-check", n.returnGate.CanReinstall))

	// Take the node out, and erase it.
	r.addSteps(n.drain.Step(n.returnGate.CanReinstall))
	r.addSteps(outage.MayGoDownStep())
	r.addSteps(n.backupBeforeErasing)
	r.addSteps(n.bmc.CheckStep("bmc-recheck", mayLeave))
	r.addSteps(m.etcd.LeaveStep(mayLeave))
	r.addSteps(n.disks.WipeStep(mayErase))

	// Install the new system.
	r.addSteps(n.params.SetStep())
	r.addSteps(n.params.ArmStep())
	r.addSteps(n.bmc.NetworkBootStep(n.returnGate.CanReinstall))
	r.addSteps(n.restart.CutPowerStep(mayTurnOff))
	r.addSteps(n.kube.RemoveStep())
	r.addSteps(m.etcd.JoinStep())
	r.addSteps(n.restart.NetworkPowerOnStep(mayBoot))
	r.addSteps(n.restart.BootScriptStep())
	r.addSteps(n.restart.WaitSteps()...)
	m.addReturnSteps(&r)
	m.addCleanupSteps(&r)
	return r
}

// planRebuildUnreachable erases nothing itself: the armed boot does (docs-csm, Add_Remove_Replace_NCNs).
func (m masterRunbooks) planRebuildUnreachable() (r runbook) {
	n, outage := m.node, m.node.drain.Outage
	mayErase := step.All(n.returnGate.CanReinstall, step.EndDryRun, m.first.CheckNotFirstMaster, n.checkSaved)
	r.checkAtPlanning(outage.PrecheckEviction, outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Take the node out.
	r.addSteps(n.identifyByBMCStep())
	r.addSteps(outage.CanSpareStep())
	r.addSteps(outage.LockStep())
	r.addSteps(m.first.PromoteStep())
	r.addSteps(m.etcd.SnapshotStep(m.snapshot))
	r.addSteps(n.bmc.CheckStep("bmc-check", n.returnGate.CanReinstall))
	r.addSteps(n.drain.Step(n.returnGate.CanReinstall))
	r.addSteps(outage.MayGoDownStep())
	r.addSteps(n.backupBeforeErasing)
	r.addSteps(n.restart.CutPowerStep(mayErase, n.machine.CheckUnreachable, n.drain.CheckCordoned, outage.Recheck))
	r.addSteps(m.etcd.LeaveStep(step.All(mayErase, n.bmc.CheckOff)))
	r.addSteps(n.kube.RemoveStep())

	// Install the new system.
	r.addSteps(n.params.SetStep())
	r.addSteps(n.bmc.NetworkBootStep(n.returnGate.CanReinstall))
	r.addSteps(n.armWhileOffStep(mayErase))
	r.addSteps(m.etcd.JoinStep())
	r.addSteps(n.restart.NetworkPowerOnStep(step.All(mayErase, n.params.CheckArmed)))
	r.addSteps(n.restart.BootScriptStep())
	r.addSteps(n.restart.WaitSteps()...)
	m.addReturnSteps(&r)
	m.addCleanupSteps(&r)
	return r
}

// planFinishRebuild lists the remaining steps of a rebuild that has already installed the node.
func (m masterRunbooks) planFinishRebuild() (r runbook) {
	r.addSteps(m.node.machine.IdentifyStep())
	m.addReturnSteps(&r)
	r.addSteps(m.node.kube.UncordonLeftoverStep())
	return r
}

func (m masterRunbooks) addReturnSteps(r *runbook) {
	n := m.node
	r.addSteps(n.params.DisarmStep("disarm"))
	r.addSteps(n.outage.EtcdMemberStep())
	r.addSteps(n.files.RestoreSteps()...)
	r.addSteps(controlplane.APIServerStep(n.machine))
	r.addSteps(n.kube.RejoinStep())
	r.addSteps(controlplane.AudiencesStep(n.machine))
	r.addSteps(n.docs.Steps()...)
	n.addValidation(r)
	r.addSteps(n.outage.IsBackStep())
	r.addSteps(n.files.FinishStep())
}

func (m masterRunbooks) addCleanupSteps(r *runbook) {
	n, outage := m.node, m.node.drain.Outage
	r.addFinally(n.params.DisarmStep("final-disarm"))
	r.addFinally(n.restart.FinalHostKeySteps()...)
	r.addFinally(n.kube.UncordonAfterRebuildStep(outage, n.disks.MayHaveErased))
	r.addFinally(n.bmc.CleanupStep())
	r.addFinally(m.etcd.CleanupStep(outage.Cluster, n.disks.MayHaveErased))
	r.addFinally(outage.UnlockStep())
}

func (m masterRunbooks) planPreRebuild() (r runbook) {
	lock, promote := m.node.outage.LockStep(), m.first.PromoteStep()
	lock.Done = promote.Done // without a promotion, no lock is needed
	r.addSteps(lock)
	r.addSteps(promote)
	r.addFinally(m.node.outage.UnlockStep())
	return r
}

func (m masterRunbooks) planPrepareEtcd() (r runbook) {
	n := m.node
	r.checkAtPlanning(n.outage.PrecheckCapacity)

	r.addSteps(n.machine.IdentifyStep())
	r.addSteps(n.outage.CanSpareStep())
	r.addSteps(n.outage.LockStep())
	r.addSteps(m.etcd.SnapshotStep(m.snapshot))
	r.addSteps(m.etcd.LeaveStep(step.All(n.outage.CanSpare, n.machine.CheckSameBoot)))
	r.addSteps(m.etcd.StopStep())
	r.addSteps(m.etcd.JoinStep())

	r.addFinally(n.outage.UnlockStep())
	return r
}

func (m masterRunbooks) planWipe() (r runbook) {
	n := m.node
	isPrepared := step.All(m.etcd.CheckLeft, m.first.CheckNotFirstMaster) // the node stays armed, and anyone may boot it
	mayErase := step.All(n.returnGate.CanReinstall, isPrepared, n.machine.CheckSameBoot, n.disks.CheckUnchanged,
		n.outage.Recheck, step.EndDryRun, n.checkSaved)
	r.checkAtPlanning(isPrepared, n.outage.PrecheckShutdown, n.returnGate.CanReinstall)

	r.addSteps(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	r.addSteps(n.outage.MayGoDownStep())
	r.addSteps(n.outage.LockStep())
	r.addSteps(n.backupBeforeErasing)
	r.addSteps(n.bmc.CheckStep("bmc-check", mayErase))
	r.addSteps(n.disks.WipeStep(mayErase))
	r.addSteps(n.params.ArmStep())

	r.addFinally(n.bmc.CleanupStep())
	r.addFinally(n.outage.UnlockStep())
	return r
}

func (m masterRunbooks) planPostRebuildKube() (r runbook) {
	n := m.node
	r.addSteps(n.kube.RejoinStep())
	r.addSteps(controlplane.AudiencesStep(n.machine))
	r.addSteps(controlplane.APIServerStep(n.machine))
	r.addSteps(n.outage.IsBackStep())
	r.addSteps(n.files.FinishStep())
	r.addSteps(n.kube.UncordonLeftoverStep())
	return r
}

// planPostUpgrade runs CSM's scripts. The documentation package has them in a folder for the release, or
// since CSM 1.3 in a common folder.
func (m masterRunbooks) planPostUpgrade() (r runbook) {
	inDocs := func(script string) []string {
		const folder = "/usr/share/doc/csm/upgrade/"
		return []string{folder + "scripts/k8s/" + script, folder + "1.2/scripts/k8s/" + script}
	}
	r.addSteps(m.class.sameImageStep())
	r.addSteps(m.class.scriptStep("networking", "apply the networking manifests",
		"Check the pods of weave and multus.", "/srv/cray/scripts/common/apply-networking-manifests.sh"))
	r.addSteps(m.class.scriptStep("coredns", "spread the pods of CoreDNS over the nodes",
		"Check the pods of CoreDNS.", inDocs("apply-coredns-pod-affinity.sh")...))
	r.addSteps(m.class.scriptStep("control-plane", "upgrade the control plane of Kubernetes",
		"Check the output of kubeadm on the master.", inDocs("upgrade_control_plane.sh")...))
	return r
}
