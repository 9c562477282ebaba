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
			reads:    r.readsToRebuild(r.readKubeNode, r.unlessFinishing(r.readMember)),
			runbook:  rebuildOf(p, p.newMaster, master.rebuild, master.rebuildUnreachable, master.finishRebuild),
		}
	case OpPreRebuild:
		return procedure{needs: []string{viaExec, viaBSS, viaKube}, runbook: runbookOf(p.newMaster, master.preRebuild)}
	case OpDrain:
		return procedure{
			needs:   p.site.gateNeeds(lifecycle.Master),
			reads:   []step.Check{r.readKubeNode},
			runbook: runbookOf(p.newNode, node.drainOnly),
		}
	case OpPrepareEtcd:
		return procedure{
			needs:   []string{viaExec, viaBSS, viaBackups, viaKube, viaEtcd},
			reads:   []step.Check{r.readIdentity, r.readMember},
			runbook: runbookOf(p.newMaster, master.prepareEtcd),
		}
	case OpWipe:
		return procedure{
			needs:   []string{viaExec, viaPower, viaBSS, viaBackups, viaKube, viaEtcd},
			reads:   r.readsToWipe(r.readKubeNode, r.readMember),
			runbook: runbookOf(p.newMaster, master.wipe),
		}
	case OpPostRebuildKube:
		return procedure{
			needs:   []string{viaExec, viaKube},
			reads:   []step.Check{r.readStateToReturn},
			runbook: runbookOf(p.newMaster, master.postRebuildKube),
		}
	case OpPostUpgrade:
		return procedure{needs: []string{viaExec}, runbook: runbookOf(p.newMaster, master.postUpgrade)}
	}
	return procedure{}
}

// masterRunbooks lists the steps of each operation on a master.
type master struct {
	node     node
	etcd     controlplane.Etcd
	first    controlplane.FirstMaster
	snapshot files.Backup // destination of the etcd snapshot
	class    nodeClass
}

func (p *planner) newMaster() master {
	s, f, n := p.site, p.facts, p.newNode()
	return master{
		node: n,
		etcd: controlplane.Etcd{Cluster: s.Etcd, BSS: s.BSS, Inventory: s.Inventory, Machine: n.machine, Member: f.Etcd},
		first: controlplane.FirstMaster{
			BSS: s.BSS, Inventory: s.Inventory, Machine: n.machine, CheckInService: n.outage.Cluster.CheckInService,
			InstallDocs: func(ctx context.Context, on machine.Machine) error { return n.docs.Ensure(ctx, s.Inventory, on) },
		},
		snapshot: files.Backup{
			Store: s.Backups, Options: s.BackupOptions, Prefix: backup.Prefix("etcd", f.Planned, f.Plan),
			Info: backup.Info{Host: "etcd", Run: f.Plan, Created: f.Planned},
		},
		class: p.newNodeClass(),
	}
}

func (m master) rebuild() (r runbook) {
	n, outage := m.node, m.node.drain.Outage
	isErasable := step.All(m.first.CheckIsOther, n.machine.CheckSameBoot, n.disks.CheckUnchanged,
		n.checkSaved, n.drain.CheckCordoned, outage.Recheck)
	mayLeave := step.All(n.returns.CanReinstall, step.EndDryRun, isErasable) // leaving makes the node's data worthless
	mayErase := step.All(n.returns.CanReinstall, step.EndDryRun, m.etcd.CheckLeft, isErasable)
	mayBoot := step.All(step.EndDryRun, m.first.CheckIsOther)
	mayTurnOff := step.All(step.EndDryRun, n.params.CheckArmed, mayBoot, n.disks.CheckNoneAdded,
		n.checkSaved, n.drain.CheckCordoned, outage.Recheck)
	r.checkAtPlanning(outage.CouldEvict, outage.CouldGoDown, n.returns.CanReinstall)

	// Prepare, while the node serves.
	r.do(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	r.do(outage.CanSpareStep())
	r.do(outage.LockStep())
	r.do(m.first.PromoteStep())
	r.do(m.etcd.SnapshotStep(m.snapshot))
	r.do(n.bmc.CheckStep("bmc-check", n.returns.CanReinstall))

	// Take the node out, and erase it.
	r.do(n.drain.Step(n.returns.CanReinstall))
	r.do(outage.MayGoDownStep())
	r.do(n.backupBeforeErasing)
	r.do(n.bmc.CheckStep("bmc-recheck", mayLeave))
	r.do(m.etcd.LeaveStep(mayLeave))
	r.do(n.disks.WipeStep(mayErase))

	// Install the new system.
	r.do(n.params.SetStep())
	r.do(n.params.ArmStep())
	r.do(n.bmc.NetworkBootStep(n.returns.CanReinstall))
	r.do(n.restart.CutPowerStep(mayTurnOff))
	r.do(n.kube.RemoveStep())
	r.do(m.etcd.JoinStep())
	r.do(n.restart.NetworkPowerOnStep(mayBoot))
	r.do(n.restart.BootScriptStep())
	r.do(n.restart.WaitSteps()...)
	m.returnToService(&r)
	m.cleanUp(&r)
	return r
}

// rebuildUnreachable erases nothing itself: the armed boot does (docs-csm, Add_Remove_Replace_NCNs).
func (m master) rebuildUnreachable() (r runbook) {
	n, outage := m.node, m.node.drain.Outage
	mayErase := step.All(n.returns.CanReinstall, step.EndDryRun, m.first.CheckIsOther, n.checkSaved)
	r.checkAtPlanning(outage.CouldEvict, outage.CouldGoDown, n.returns.CanReinstall)

	// Take the node out.
	r.do(n.identifyByBMCStep())
	r.do(outage.CanSpareStep())
	r.do(outage.LockStep())
	r.do(m.first.PromoteStep())
	r.do(m.etcd.SnapshotStep(m.snapshot))
	r.do(n.bmc.CheckStep("bmc-check", n.returns.CanReinstall))
	r.do(n.drain.Step(n.returns.CanReinstall))
	r.do(outage.MayGoDownStep())
	r.do(n.backupBeforeErasing)
	r.do(n.restart.CutPowerStep(mayErase, n.machine.CheckSilent, n.drain.CheckCordoned, outage.Recheck))
	r.do(m.etcd.LeaveStep(step.All(mayErase, n.bmc.CheckOff)))
	r.do(n.kube.RemoveStep())

	// Install the new system.
	r.do(n.params.SetStep())
	r.do(n.bmc.NetworkBootStep(n.returns.CanReinstall))
	r.do(n.armWhileOffStep(mayErase))
	r.do(m.etcd.JoinStep())
	r.do(n.restart.NetworkPowerOnStep(step.All(mayErase, n.params.CheckArmed)))
	r.do(n.restart.BootScriptStep())
	r.do(n.restart.WaitSteps()...)
	m.returnToService(&r)
	m.cleanUp(&r)
	return r
}

// planFinishRebuild lists the remaining steps of a rebuild that has already installed the node.
func (m master) finishRebuild() (r runbook) {
	r.do(m.node.machine.IdentifyStep())
	m.returnToService(&r)
	r.do(m.node.kube.UncordonLeftStep())
	return r
}

func (m master) returnToService(r *runbook) {
	n := m.node
	r.do(n.params.DisarmStep("disarm"))
	r.do(n.outage.MemberStep())
	r.do(n.files.RestoreSteps()...)
	r.do(controlplane.APIServerStep(n.machine))
	r.do(n.kube.RejoinStep())
	r.do(controlplane.AudiencesStep(n.machine))
	r.do(n.docs.Steps()...)
	n.addValidation(r)
	r.do(n.outage.IsBackStep())
	r.do(n.files.FinishStep())
}

func (m master) cleanUp(r *runbook) {
	n, outage := m.node, m.node.drain.Outage
	r.atEnd(n.params.DisarmStep("final-disarm"))
	r.atEnd(n.restart.HostKeyAtEndSteps()...)
	r.atEnd(n.kube.UncordonAfterRebuildStep(outage, n.disks.MayHaveErased))
	r.atEnd(n.bmc.AtEndStep())
	r.atEnd(m.etcd.AtEndStep(outage.Cluster, n.disks.MayHaveErased))
	r.atEnd(outage.UnlockStep())
}

func (m master) preRebuild() (r runbook) {
	lock, promote := m.node.outage.LockStep(), m.first.PromoteStep()
	lock.Done = promote.Done // without a promotion, no lock is needed
	r.do(lock)
	r.do(promote)
	r.atEnd(m.node.outage.UnlockStep())
	return r
}

func (m master) prepareEtcd() (r runbook) {
	n := m.node
	r.checkAtPlanning(n.outage.CouldSpare)

	r.do(n.machine.IdentifyStep())
	r.do(n.outage.CanSpareStep())
	r.do(n.outage.LockStep())
	r.do(m.etcd.SnapshotStep(m.snapshot))
	r.do(m.etcd.LeaveStep(step.All(n.outage.CanSpare, n.machine.CheckSameBoot)))
	r.do(m.etcd.StopStep())
	r.do(m.etcd.JoinStep())

	r.atEnd(n.outage.UnlockStep())
	return r
}

func (m master) wipe() (r runbook) {
	n := m.node
	isPrepared := step.All(m.etcd.CheckLeft, m.first.CheckIsOther) // the node stays armed, and anyone may boot it
	mayErase := step.All(n.returns.CanReinstall, isPrepared, n.machine.CheckSameBoot, n.disks.CheckUnchanged,
		n.outage.Recheck, step.EndDryRun, n.checkSaved)
	r.checkAtPlanning(isPrepared, n.outage.CouldGoDown, n.returns.CanReinstall)

	r.do(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	r.do(n.outage.MayGoDownStep())
	r.do(n.outage.LockStep())
	r.do(n.backupBeforeErasing)
	r.do(n.bmc.CheckStep("bmc-check", mayErase))
	r.do(n.disks.WipeStep(mayErase))
	r.do(n.params.ArmStep())

	r.atEnd(n.bmc.AtEndStep())
	r.atEnd(n.outage.UnlockStep())
	return r
}

func (m master) postRebuildKube() (r runbook) {
	n := m.node
	r.do(n.kube.RejoinStep())
	r.do(controlplane.AudiencesStep(n.machine))
	r.do(controlplane.APIServerStep(n.machine))
	r.do(n.outage.IsBackStep())
	r.do(n.files.FinishStep())
	r.do(n.kube.UncordonLeftStep())
	return r
}

// postUpgrade runs CSM's scripts. The documentation package has them in a folder for the release, or
// since CSM 1.3 in a common folder.
func (m master) postUpgrade() (r runbook) {
	inDocs := func(script string) []string {
		const folder = "/usr/share/doc/csm/upgrade/"
		return []string{folder + "scripts/k8s/" + script, folder + "1.2/scripts/k8s/" + script}
	}
	r.do(m.class.sameImageStep())
	r.do(m.class.scriptStep("networking", "apply the networking manifests",
		"Check the pods of weave and multus.", "/srv/cray/scripts/common/apply-networking-manifests.sh"))
	r.do(m.class.scriptStep("coredns", "spread the pods of CoreDNS over the nodes",
		"Check the pods of CoreDNS.", inDocs("apply-coredns-pod-affinity.sh")...))
	r.do(m.class.scriptStep("control-plane", "upgrade the control plane of Kubernetes",
		"Check the output of kubeadm on the master.", inDocs("upgrade_control_plane.sh")...))
	return r
}
