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
			reads:    r.rebuildReads(r.skipIfFinishOnly(r.readOSDs), r.checkImageFitsWipe),
			runbook:  selectRebuildRunbook(p, p.newStorageRunbooks, storageRunbooks.planRebuild, storageRunbooks.planRebuildUnreachable, storageRunbooks.planFinishRebuild),
		}
	case OpWipe:
		return procedure{
			needs:   []string{viaExec, viaPower, viaBSS, viaBackups, viaKube},
			reads:   r.wipeReads(r.checkImageFitsWipe),
			runbook: lazyRunbook(p.newStorageRunbooks, storageRunbooks.planWipe),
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
			runbook: lazyRunbook(p.newStorageRunbooks, storageRunbooks.planPostRebuild),
		}
	case OpPostUpgrade:
		return procedure{needs: []string{viaExec, viaBSS}, runbook: lazyRunbook(p.newStorageRunbooks, storageRunbooks.planPostUpgrade)}
	}
	return procedure{}
}

// storageRunbooks lists the steps of each operation on a storage node.
type storageRunbooks struct {
	node      node
	ceph      ceph.Host
	firstBoot ceph.FirstBoot
	class     nodeClass
	liveDir   string // rd.live.dir of the new system
}

func (p *planner) newStorageRunbooks() storageRunbooks {
	f, n := p.facts, p.newNode()
	n.disks.ErasesTables = strings.HasPrefix(n.restart.Image, boot.OldImages) && !f.Unreachable
	return storageRunbooks{
		node: n,
		ceph: ceph.Host{
			Client: p.site.newCephClient(), Machine: n.machine, Destroyed: f.OSDs, Reinstalls: p.spec.Op == OpRebuild,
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
func (s storageRunbooks) checkInstallKeepsOSDs(ctx context.Context) error {
	return step.All(s.firstBoot.CheckKeepsOSDs, s.node.restart.CheckImageGeneration)(ctx)
}

// checkErasable makes the last checks before the node's own installation is erased.
func (s storageRunbooks) checkErasable(ctx context.Context) error {
	n := s.node
	return step.All(step.EndDryRun, s.ceph.CheckStopped, n.machine.CheckSameBoot, n.disks.CheckUnchanged,
		n.files.CheckSaved, n.outage.Recheck)(ctx)
}

func (s storageRunbooks) cephReadyStep() lifecycle.Step {
	ready := s.node.outage.CanSpareStep()
	ready.ID, ready.Summary = "ceph-ready", "wait until Ceph is healthy, and can do without "+s.node.machine.Node.Name
	ready.Help, ready.Precondition = "Run ceph health detail.", s.checkInstallKeepsOSDs
	return ready
}

// resetOverlaySteps make the next boot reinstall the system. An image in ncn-images needs no step: it
// installs itself on disks without partition tables.
func (s storageRunbooks) resetOverlaySteps(before ...step.Check) []lifecycle.Step {
	if s.node.disks.ErasesTables {
		return nil
	}
	return []lifecycle.Step{s.node.params.ResetOverlayStep(s.liveDir, before...)}
}

// wipeStep returns the wipe, or a step that only makes the checks if an earlier wipe has left nothing to erase.
func (s storageRunbooks) wipeStep(before step.Check) lifecycle.Step {
	if w := s.node.disks; s.node.state.LacksFiles && len(w.Selection.Groups) == 0 && !w.ErasesTables {
		wipe := noOpStep("wipe", "an earlier wipe has removed the volumes of "+w.Machine.Node.Name)
		wipe.Precondition = before
		return wipe
	}
	return s.node.disks.WipeStep(before)
}

func (s storageRunbooks) osdDestroyer() ceph.Destroyer {
	return ceph.Destroyer{Host: s.ceph, Wiper: s.node.disks, IsOff: s.node.bmc.IsOff}
}

func (s storageRunbooks) armStep() lifecycle.Step {
	arm := s.node.armWhileOffStep(s.osdDestroyer().CheckEmpty, s.node.files.Verify)
	arm.Summary = "set metal.no-wipe=0: " + s.node.machine.Node.Name + " destroys " + s.ceph.Destroyed.String() + " at its next boot"
	return arm
}

func (s storageRunbooks) planRebuild() (r runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	osds := s.osdDestroyer()
	r.checkAtPlanning(n.outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Prepare, and take the node out of Ceph.
	r.addSteps(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	if s.firstBoot.CorrectsBSS {
		r.addSteps(s.firstBoot.KeepOSDsStep())
	}
	r.addSteps(s.cephReadyStep())
	r.addSteps(n.bmc.CheckStep("bmc-check", n.returnGate.CanReinstall))
	r.addSteps(n.outage.LockStep())
	if destroysOSDs {
		r.addSteps(osds.DrainStep())
	}
	r.addSteps(s.ceph.StopSteps(n.outage.Recheck)...)
	r.addSteps(n.backupBeforeErasing)

	if destroysOSDs {
		// The armed boot erases all disks. The node is armed only while it is off.
		powerOff := n.restart.CutPowerStep(n.returnGate.CanReinstall, s.checkInstallKeepsOSDs,
			osds.CheckUnchanged, osds.CheckEmpty, s.checkErasable)
		powerOff.Done = osds.IsTurnedOff
		r.addSteps(n.params.SetStep())
		r.addSteps(n.bmc.NetworkBootStep(n.returnGate.CanReinstall))
		r.addSteps(powerOff)
		r.addSteps(s.armStep())
	} else {
		// Only the node's own installation is erased. The node is never armed.
		mayErase := step.All(n.returnGate.CanReinstall, s.checkInstallKeepsOSDs, s.checkErasable)
		r.addSteps(n.bmc.CheckStep("bmc-recheck", mayErase))
		r.addSteps(s.wipeStep(mayErase))
		r.addSteps(n.params.SetStep())
		r.addSteps(s.resetOverlaySteps()...)
		r.addSteps(n.bmc.NetworkBootStep(n.returnGate.CanReinstall))
		r.addSteps(n.restart.CutPowerStep(n.returnGate.CanReinstall, s.checkInstallKeepsOSDs, n.disks.CheckNoneAdded, n.outage.Recheck,
			step.EndDryRun, n.files.CheckSaved))
	}

	// Install the new system.
	r.addSteps(n.restart.NetworkPowerOnStep(s.checkInstallKeepsOSDs))
	r.addSteps(n.restart.BootScriptStep())
	r.addSteps(n.restart.WaitSteps()...)
	s.addCephReturnSteps(&r)
	s.addCleanupSteps(&r)
	return r
}

// planRebuildUnreachable resets the overlay of the system, and leaves the OSDs alone. Only a plan that
// destroys them arms the node, and so can install images of CSM 1.5 and later on blank disks.
func (s storageRunbooks) planRebuildUnreachable() (r runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	mayErase := step.All(n.returnGate.CanReinstall, s.checkInstallKeepsOSDs, step.EndDryRun, n.files.CheckSaved)
	r.checkAtPlanning(n.outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Take the node out of Ceph.
	r.addSteps(n.identifyByBMCStep())
	if s.firstBoot.CorrectsBSS {
		r.addSteps(s.firstBoot.KeepOSDsStep())
	}
	r.addSteps(s.cephReadyStep())
	r.addSteps(n.bmc.CheckStep("bmc-check", n.returnGate.CanReinstall))
	r.addSteps(n.outage.LockStep())
	if destroysOSDs {
		r.addSteps(s.osdDestroyer().DrainStep())
	}
	r.addSteps(s.ceph.NoOutStep())
	r.addSteps(n.backupBeforeErasing)
	r.addSteps(n.restart.CutPowerStep(mayErase, n.machine.CheckUnreachable, n.outage.Recheck))

	// Install the new system.
	r.addSteps(n.params.SetStep())
	r.addSteps(n.bmc.NetworkBootStep(n.returnGate.CanReinstall))
	if destroysOSDs {
		r.addSteps(s.armStep())
	} else {
		r.addSteps(s.resetOverlaySteps(mayErase, n.bmc.CheckOff)...)
	}
	r.addSteps(n.restart.NetworkPowerOnStep(mayErase))
	r.addSteps(n.restart.BootScriptStep())
	waits := n.restart.WaitSteps()
	if !destroysOSDs {
		waits[0].Help += " If its system disks are new, rebuild it with destroyOSDs: only an armed boot partitions them."
	}
	r.addSteps(waits...)
	s.addCephReturnSteps(&r)
	s.addCleanupSteps(&r)
	return r
}

// planFinishRebuild lists the remaining steps of a rebuild that has already installed the node.
func (s storageRunbooks) planFinishRebuild() (r runbook) {
	r.addSteps(s.node.machine.IdentifyStep())
	s.addCephReturnSteps(&r)
	return r
}

func (s storageRunbooks) addCephReturnSteps(r *runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	if destroysOSDs {
		r.addSteps(n.params.DisarmStep("disarm"))
	}
	r.addSteps(n.params.KeepOverlayStep("overlay-keep"))
	if isPurged := n.state.Finishes && !n.state.LacksFiles; destroysOSDs && !isPurged {
		r.addSteps(s.osdDestroyer().PurgeStep())
	}
	r.addSteps(n.files.RestoreSteps()...)
	if destroysOSDs {
		r.addSteps(s.osdDestroyer().RemoveOSDFilesStep())
	}
	r.addSteps(s.ceph.ReturnSteps()...)
	r.addSteps(s.ceph.ServiceSteps()...)
	r.addSteps(n.docs.Steps()...)
	n.addValidation(r)
	r.addSteps(n.outage.IsBackStep())
	r.addSteps(n.files.FinishStep())
}

func (s storageRunbooks) addCleanupSteps(r *runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	if destroysOSDs {
		r.addFinally(n.params.DisarmStep("final-disarm"))
	}
	r.addFinally(n.params.KeepOverlayStep("final-overlay-keep"))
	r.addFinally(n.restart.FinalHostKeySteps()...)
	if destroysOSDs {
		r.addFinally(s.osdDestroyer().CleanupStep())
	}
	r.addFinally(s.ceph.CleanupStep())
	r.addFinally(n.bmc.CleanupStep())
	r.addFinally(n.outage.UnlockStep())
}

func (s storageRunbooks) planWipe() (r runbook) {
	n := s.node
	r.checkAtPlanning(n.outage.PrecheckShutdown, n.returnGate.CanReinstall)

	r.addSteps(n.machine.IdentifyStep(n.disks.CheckUnchanged))
	r.addSteps(s.cephReadyStep())
	r.addSteps(n.bmc.CheckStep("bmc-check", n.returnGate.CanReinstall))
	r.addSteps(n.outage.LockStep())
	r.addSteps(s.ceph.StopSteps(n.outage.Recheck)...)
	r.addSteps(n.backupBeforeErasing)
	r.addSteps(s.wipeStep(step.All(n.returnGate.CanReinstall, s.checkInstallKeepsOSDs, s.checkErasable)))
	r.addSteps(s.resetOverlaySteps()...)

	r.addFinally(s.ceph.WipeCleanupStep())
	r.addFinally(n.bmc.CleanupStep())
	r.addFinally(n.outage.UnlockStep())
	return r
}

func (s storageRunbooks) planPostRebuild() runbook {
	r := s.node.planPostRebuild()
	r.addSteps(s.ceph.ReturnSteps()...)
	r.addSteps(s.ceph.ServiceSteps()...)
	r.addSteps(s.node.outage.IsBackStep())
	r.addSteps(s.node.files.FinishStep())
	return r
}

func (s storageRunbooks) planPostUpgrade() (r runbook) {
	r.addSteps(s.class.sameImageStep())
	r.addSteps(s.class.monitoringStep())
	r.addSteps(s.firstBoot.PreloadStep(s.class.site.Inventory))
	return r
}
