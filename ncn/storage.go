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
			reads:    r.readsToRebuild(r.unlessFinishing(r.readOSDs), r.checkImageFitsWipe),
			runbook:  rebuildOf(p, p.newStorage, storage.rebuild, storage.rebuildUnreachable, storage.finishRebuild),
		}
	case OpWipe:
		return procedure{
			needs:   []string{viaExec, viaPower, viaBSS, viaBackups, viaKube},
			reads:   r.readsToWipe(r.checkImageFitsWipe),
			runbook: runbookOf(p.newStorage, storage.wipe),
		}
	case OpSetBootParameters:
		proc := p.commonProcedure(lifecycle.Storage)
		if p.spec.Image != nil {
			proc.reads = []step.Check{r.checkImageFitsWipe}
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

// storageRunbooks lists the steps of each operation on a storage node.
type storage struct {
	node      node
	ceph      ceph.Host
	firstBoot ceph.FirstBoot
	class     nodeClass
	liveDir   string // rd.live.dir of the new system
}

func (p *planner) newStorage() storage {
	f, n := p.facts, p.newNode()
	n.disks.ErasesTables = strings.HasPrefix(n.restart.Image, boot.OldImages) && !f.Unreachable
	return storage{
		node: n,
		ceph: ceph.Host{
			Client: p.site.ceph(), Machine: n.machine, Destroyed: f.OSDs, Reinstalls: p.spec.Op == OpRebuild,
			LacksFiles: f.LacksFiles,
		},
		firstBoot: ceph.FirstBoot{
			BSS: p.site.BSS, Node: f.Node, GlobalData: p.spec.GlobalData, DestroysOSDs: f.OSDs != nil,
			CorrectsBSS: f.InUpgrade,
		},
		class:   p.newNodeClass(),
		liveDir: f.Plan,
	}
}

// checkInstallKeepsOSDs refuses to reinstall a node whose next boot might destroy its OSDs.
func (s storage) mayInstall(ctx context.Context) error {
	return step.All(s.firstBoot.CheckKeepsOSDs, s.node.restart.CheckImageGeneration)(ctx)
}

// checkErasable makes the last checks before the node's own installation is erased.
func (s storage) isErasable(ctx context.Context) error {
	n := s.node
	return step.All(step.EndDryRun, s.ceph.CheckStopped, n.machine.CheckSameBoot, n.disks.CheckUnchanged,
		n.files.CheckSaved, n.outage.Recheck)(ctx)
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

// wipeStep returns the wipe, or a step that only makes the checks if an earlier wipe has left nothing to erase.
func (s storage) wipeStep(before step.Check) lifecycle.Step {
	if w := s.node.disks; s.node.state.LacksFiles && len(w.Selection.Groups) == 0 && !w.ErasesTables {
		wipe := noOpStep("wipe", "an earlier wipe has removed the volumes of "+w.Machine.Node.Name)
		wipe.Before = before
		return wipe
	}
	return s.node.disks.WipeStep(before)
}

func (s storage) osds() ceph.Destroyer {
	return ceph.Destroyer{Host: s.ceph, Wiper: s.node.disks, IsOff: s.node.bmc.IsOff}
}

func (s storage) armStep() lifecycle.Step {
	arm := s.node.armWhileOffStep(s.osds().CheckEmpty, s.node.files.Verify)
	arm.Summary = "set metal.no-wipe=0: " + s.node.machine.Node.Name + " destroys " + s.ceph.Destroyed.String() + " at its next boot"
	return arm
}

func (s storage) rebuild() (r runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	osds := s.osds()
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
	r.do(n.backupBeforeErasing)

	if destroysOSDs {
		// The armed boot erases all disks. The node is armed only while it is off.
		powerOff := n.restart.CutPowerStep(n.returns.CanReinstall, s.mayInstall,
			osds.CheckUnchanged, osds.CheckEmpty, s.isErasable)
		powerOff.Done = osds.IsTurnedOff
		r.do(n.params.SetStep())
		r.do(n.bmc.NetworkBootStep(n.returns.CanReinstall))
		r.do(powerOff)
		r.do(s.armStep())
	} else {
		// Only the node's own installation is erased. The node is never armed.
		mayErase := step.All(n.returns.CanReinstall, s.mayInstall, s.isErasable)
		r.do(n.bmc.CheckStep("bmc-recheck", mayErase))
		r.do(s.wipeStep(mayErase))
		r.do(n.params.SetStep())
		r.do(s.resetOverlaySteps()...)
		r.do(n.bmc.NetworkBootStep(n.returns.CanReinstall))
		r.do(n.restart.CutPowerStep(n.returns.CanReinstall, s.mayInstall, n.disks.CheckNoneAdded, n.outage.Recheck,
			step.EndDryRun, n.files.CheckSaved))
	}

	// Install the new system.
	r.do(n.restart.NetworkPowerOnStep(s.mayInstall))
	r.do(n.restart.BootScriptStep())
	r.do(n.restart.WaitSteps()...)
	s.returnToCeph(&r)
	s.cleanUp(&r)
	return r
}

// rebuildUnreachable resets the overlay of the system, and leaves the OSDs alone. Only a plan that
// destroys them arms the node, and so can install images of CSM 1.5 and later on blank disks.
func (s storage) rebuildUnreachable() (r runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	mayErase := step.All(n.returns.CanReinstall, s.mayInstall, step.EndDryRun, n.files.CheckSaved)
	r.checkAtPlanning(n.outage.CouldGoDown, n.returns.CanReinstall)

	// Take the node out of Ceph.
	r.do(n.identifyByBMCStep())
	if s.firstBoot.CorrectsBSS {
		r.do(s.firstBoot.KeepOSDsStep())
	}
	r.do(s.cephReadyStep())
	r.do(n.bmc.CheckStep("bmc-check", n.returns.CanReinstall))
	r.do(n.outage.LockStep())
	if destroysOSDs {
		r.do(s.osds().DrainStep())
	}
	r.do(s.ceph.NoOutStep())
	r.do(n.backupBeforeErasing)
	r.do(n.restart.CutPowerStep(mayErase, n.machine.CheckSilent, n.outage.Recheck))

	// Install the new system.
	r.do(n.params.SetStep())
	r.do(n.bmc.NetworkBootStep(n.returns.CanReinstall))
	if destroysOSDs {
		r.do(s.armStep())
	} else {
		r.do(s.resetOverlaySteps(mayErase, n.bmc.CheckOff)...)
	}
	r.do(n.restart.NetworkPowerOnStep(mayErase))
	r.do(n.restart.BootScriptStep())
	waits := n.restart.WaitSteps()
	if !destroysOSDs {
		waits[0].Help += " If its system disks are new, rebuild it with destroyOSDs: only an armed boot partitions them."
	}
	r.do(waits...)
	s.returnToCeph(&r)
	s.cleanUp(&r)
	return r
}

// planFinishRebuild lists the remaining steps of a rebuild that has already installed the node.
func (s storage) finishRebuild() (r runbook) {
	r.do(s.node.machine.IdentifyStep())
	s.returnToCeph(&r)
	return r
}

func (s storage) returnToCeph(r *runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	if destroysOSDs {
		r.do(n.params.DisarmStep("disarm"))
	}
	r.do(n.params.KeepOverlayStep("overlay-keep"))
	if isPurged := n.state.Finishes && !n.state.LacksFiles; destroysOSDs && !isPurged {
		r.do(s.osds().PurgeStep())
	}
	r.do(n.files.RestoreSteps()...)
	if destroysOSDs {
		r.do(s.osds().ForgetStep())
	}
	r.do(s.ceph.ReturnSteps()...)
	r.do(s.ceph.ServiceSteps()...)
	r.do(n.docs.Steps()...)
	n.addValidation(r)
	r.do(n.outage.IsBackStep())
	r.do(n.files.FinishStep())
}

func (s storage) cleanUp(r *runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	if destroysOSDs {
		r.atEnd(n.params.DisarmStep("final-disarm"))
	}
	r.atEnd(n.params.KeepOverlayStep("final-overlay-keep"))
	r.atEnd(n.restart.HostKeyAtEndSteps()...)
	if destroysOSDs {
		r.atEnd(s.osds().AtEndStep())
	}
	r.atEnd(s.ceph.AtEndStep())
	r.atEnd(n.bmc.AtEndStep())
	r.atEnd(n.outage.UnlockStep())
}

func (s storage) wipe() (r runbook) {
	n := s.node
	r.checkAtPlanning(n.outage.CouldGoDown, n.returns.CanReinstall)

	r.do(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	r.do(s.cephReadyStep())
	r.do(n.bmc.CheckStep("bmc-check", n.returns.CanReinstall))
	r.do(n.outage.LockStep())
	r.do(s.ceph.StopSteps(n.outage.Recheck)...)
	r.do(n.backupBeforeErasing)
	r.do(s.wipeStep(step.All(n.returns.CanReinstall, s.mayInstall, s.isErasable)))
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
	r.do(s.node.files.FinishStep())
	return r
}

func (s storage) postUpgrade() (r runbook) {
	r.do(s.class.sameImageStep())
	r.do(s.class.monitoringStep())
	r.do(s.firstBoot.PreloadStep(s.class.site.Inventory))
	return r
}
