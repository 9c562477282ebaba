package ncn

import (
	"context"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/ceph"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// storageProcedure returns the procedures of storage nodes. Restarts are in restart.go, and procedures
// that several roles share in procedure.go.
func (p *planner) storageProcedure() procedure {
	switch r := p.reader; p.spec.Op {
	case OpRebuild:
		return procedure{
			needs:    []string{viaExec, viaPower, viaBSS, viaBackups, viaKube},
			optional: []string{viaChecks},
			reads: []step.Check{
				r.checkNotSelf, r.readDocs, r.readIdentity, r.selectDisks, r.readOSDs, r.readBootParams,
				r.recallWipe, r.planBackup, r.keepOlderBackup, r.planHostKey,
			},
			runbook: runbookOf(p.newStorage, storage.rebuild),
		}
	case OpWipe:
		return procedure{
			needs: []string{viaExec, viaPower, viaBSS, viaBackups, viaKube},
			reads: []step.Check{
				r.checkNotSelf, r.readIdentity, r.selectDisks, r.readBootParams,
				r.recallWipe, r.planBackup, r.keepOlderPaths, r.keepOlderBackup, r.planHostKey,
			},
			runbook: runbookOf(p.newStorage, storage.wipe),
		}
	case OpSetBootParameters:
		proc := p.commonProcedure(lifecycle.Storage)
		if p.spec.Image != nil {
			proc.reads = []step.Check{r.recallWipe}
		}
		return proc
	case OpPostRebuild:
		return procedure{
			needs:   []string{viaExec, viaBSS, viaKube},
			reads:   []step.Check{r.readDocs},
			runbook: runbookOf(p.newStorage, storage.postRebuild),
		}
	case OpPostUpgrade:
		return procedure{needs: []string{viaExec, viaBSS}, runbook: runbookOf(p.newStorage, storage.postUpgrade)}
	}
	return procedure{}
}

// storage has the runbooks of a storage node.
type storage struct {
	node      node
	ceph      ceph.Host
	firstBoot ceph.FirstBoot
	class     nodeClass
	liveDir   string // of the new system
}

func (p *planner) newStorage() storage {
	f, n := p.facts, p.newNode()
	n.disks.ErasesTables = strings.HasPrefix(n.restart.Image, boot.OldImages)
	return storage{
		node: n,
		ceph: ceph.Host{
			Client: p.site.ceph(), Machine: n.machine, Destroyed: f.OSDs, Reinstalls: p.spec.Op == OpRebuild,
		},
		firstBoot: ceph.FirstBoot{
			BSS: p.site.BSS, Node: f.Node, GlobalData: p.spec.GlobalData, DestroysOSDs: f.OSDs != nil,
			CorrectsBSS: f.InUpgrade,
		},
		class:   p.newNodeClass(),
		liveDir: f.Plan,
	}
}

// mayInstall refuses to reinstall a node whose next boot might destroy its OSDs.
func (s storage) mayInstall(ctx context.Context) error {
	return step.All(s.firstBoot.CheckKeepsOSDs, s.node.restart.CheckImageGeneration)(ctx)
}

// isErasable has the last checks before the node's own installation is erased.
func (s storage) isErasable(ctx context.Context) error {
	n := s.node
	return step.All(step.EndDryRun, s.ceph.CheckStopped, n.machine.CheckSameBoot, n.disks.CheckUnchanged,
		n.files.Verify, n.outage.Recheck)(ctx)
}

func (s storage) cephReadyStep() lifecycle.Step {
	ready := s.node.outage.CanSpareStep()
	ready.ID, ready.Summary = "ceph-ready", "wait until Ceph is healthy, and can do without "+s.node.machine.Node.Name
	ready.Help, ready.Before = "Run ceph health detail.", s.mayInstall
	return ready
}

// resetOverlaySteps make the next boot reinstall the system. An image in ncn-images needs no step: it
// installs itself on disks without partition tables.
func (s storage) resetOverlaySteps(before ...step.Check) []lifecycle.Step {
	if s.node.disks.ErasesTables {
		return nil
	}
	return []lifecycle.Step{s.node.params.ResetOverlayStep(s.liveDir, before...)}
}

func (s storage) rebuild() (r runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	osds := ceph.Destroyer{Host: s.ceph, Wiper: n.disks, IsOff: n.bmc.IsOff}
	r.checkAtPlanning(n.outage.CouldGoDown, n.returns.CanReinstall)

	// Prepare, and take the node out of Ceph.
	r.do(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	if s.firstBoot.CorrectsBSS {
		r.do(s.firstBoot.KeepOSDsStep())
	}
	r.do(s.cephReadyStep())
	r.do(n.bmc.CheckStep("bmc-check", n.returns.CanReinstall))
	r.do(n.outage.LockStep())
	if destroysOSDs {
		r.do(osds.DrainStep())
	}
	r.do(s.ceph.StopSteps(n.outage.Recheck)...)
	r.do(n.files.SaveStep())

	if destroysOSDs {
		// The armed boot erases all disks. The node is armed only while it is off.
		powerOff := n.restart.CutPowerStep(n.returns.CanReinstall, s.mayInstall,
			osds.CheckUnchanged, osds.CheckEmpty, s.isErasable)
		powerOff.Done = osds.IsTurnedOff
		arm := n.params.ArmStep()
		arm.Summary = "set metal.no-wipe=0: " + n.machine.Node.Name + " destroys " +
			s.ceph.Destroyed.String() + " at its next boot"
		arm.Before = step.All(osds.CheckEmpty, osds.CheckOff)
		r.do(n.params.SetStep())
		r.do(n.bmc.NetworkBootStep(n.returns.CanReinstall))
		r.do(powerOff)
		r.do(arm)
	} else {
		// Only the node's own installation is erased. The node is never armed.
		mayErase := step.All(n.returns.CanReinstall, s.mayInstall, s.isErasable)
		r.do(n.bmc.CheckStep("bmc-recheck", mayErase))
		r.do(n.disks.WipeStep(mayErase))
		r.do(n.params.SetStep())
		r.do(s.resetOverlaySteps()...)
		r.do(n.bmc.NetworkBootStep(n.returns.CanReinstall))
		r.do(n.restart.CutPowerStep(n.returns.CanReinstall, s.mayInstall, n.disks.CheckNoneAdded, n.outage.Recheck))
	}

	// Install the new system.
	r.do(n.restart.NetworkPowerOnStep(s.mayInstall))
	r.do(n.restart.BootScriptStep())
	r.do(n.restart.WaitSteps()...)
	if destroysOSDs {
		r.do(n.params.DisarmStep("disarm"))
		r.do(n.params.KeepOverlayStep("overlay-keep"))
		r.do(osds.PurgeStep())
		r.do(n.files.RestoreSteps()...)
		r.do(osds.ForgetStep())
	} else {
		r.do(n.params.KeepOverlayStep("overlay-keep"))
		r.do(n.files.RestoreSteps()...)
	}

	// Return the node to Ceph.
	r.do(s.ceph.ReturnSteps()...)
	r.do(s.ceph.ServiceSteps()...)
	r.do(n.docs.Steps()...)
	n.addValidation(&r)
	r.do(n.outage.IsBackStep())

	if destroysOSDs {
		r.atEnd(n.params.DisarmStep("disarm-at-last"))
	}
	r.atEnd(n.params.KeepOverlayStep("overlay-keep-at-last"))
	r.atEnd(n.restart.HostKeyAtEndSteps()...)
	if destroysOSDs {
		r.atEnd(osds.AtEndStep())
	}
	r.atEnd(s.ceph.AtEndStep())
	r.atEnd(n.bmc.AtEndStep())
	r.atEnd(n.outage.UnlockStep())
	return r
}

func (s storage) wipe() (r runbook) {
	n := s.node
	r.checkAtPlanning(n.outage.CouldGoDown, n.returns.CanReinstall)

	r.do(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	r.do(s.cephReadyStep())
	r.do(n.bmc.CheckStep("bmc-check", n.returns.CanReinstall))
	r.do(n.outage.LockStep())
	r.do(s.ceph.StopSteps(n.outage.Recheck)...)
	r.do(n.files.SaveStep())
	r.do(n.disks.WipeStep(step.All(n.returns.CanReinstall, s.mayInstall, s.isErasable)))
	r.do(s.resetOverlaySteps()...)

	r.atEnd(s.ceph.AfterWipeStep())
	r.atEnd(n.bmc.AtEndStep())
	r.atEnd(n.outage.UnlockStep())
	return r
}

func (s storage) postRebuild() runbook {
	r := s.node.postRebuild()
	r.do(s.ceph.ReturnSteps()...)
	r.do(s.ceph.ServiceSteps()...)
	r.do(s.node.outage.IsBackStep())
	return r
}

func (s storage) postUpgrade() (r runbook) {
	r.do(s.class.sameImageStep())
	r.do(s.class.monitoringStep())
	r.do(s.firstBoot.PreloadStep(s.class.inventory))
	return r
}
