package ncn

import (
	"context"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/ceph"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// storageProcedure returns the procedures of storage nodes. Restarts are in restart.go, and
// procedures that several roles share in procedure.go.
func (p *planner) storageProcedure() procedure {
	switch r := p.reader; p.spec.Op {
	case OpRebuild:
		return procedure{
			needs:    []string{viaExec, viaPower, viaBSS, viaBackups, viaKube},
			optional: []string{viaCFS, viaGoss},
			reads: p.factReadsForRebuild(r.skipIfAlreadyInstalled(r.readOSDsToDestroy),
				r.checkImageFitsWipedStorage, p.readRiskToOSDs),
			runbook: selectRebuildRunbook(p, p.newStorageRunbooks, storageRunbooks.planRebuild,
				storageRunbooks.planRebuildUnreachable, storageRunbooks.planFinishRebuild),
		}
	case OpWipe:
		return procedure{
			needs:   []string{viaExec, viaPower, viaBSS, viaBackups, viaKube},
			reads:   p.factReadsForWipe(r.checkImageFitsWipedStorage),
			runbook: lazyRunbook(p.newStorageRunbooks, storageRunbooks.planWipe),
		}
	case OpSetBootParameters:
		proc := p.commonProcedure(lifecycle.Storage)
		if p.spec.Image != nil {
			proc.reads = []step.Check{r.checkImageFitsWipedStorage}
		}
		return proc
	case OpPostRebuild:
		return procedure{
			needs:    []string{viaExec, viaBSS, viaKube},
			optional: []string{viaGoss},
			reads:    []step.Check{r.readDocsPackage},
			runbook:  lazyRunbook(p.newStorageRunbooks, storageRunbooks.planPostRebuild),
		}
	case OpPostUpgrade:
		return procedure{
			needs:   []string{viaExec, viaBSS},
			runbook: lazyRunbook(p.newStorageRunbooks, storageRunbooks.planPostUpgrade),
		}
	}
	return procedure{}
}

// readRiskToOSDs finds out whether a network boot of the next image could partition an OSD. A
// reboot must work without IMS, and then assumes so.
func (p *planner) readRiskToOSDs(ctx context.Context) (err error) {
	if p.facts.Node.Role != lifecycle.Storage {
		return nil
	}
	p.facts.RisksOSDs, err = p.newPlatformNode().MayPartitionUnarmed(ctx)
	if p.spec.Op == OpReboot {
		return ctx.Err()
	}
	return err
}

// storageRunbooks lists the steps of each operation on a storage node.
type storageRunbooks struct {
	node      nodeComponents
	ceph      ceph.Host
	firstBoot ceph.FirstBoot
	class     postUpgradeSteps
	guard     *permit.Guard
	liveDir   string // rd.live.dir of the new system
}

func (p *planner) newStorageRunbooks() storageRunbooks {
	f, n := p.facts, p.newNodeComponents()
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
		class:   p.newPostUpgradeSteps(),
		guard:   p.guard,
		liveDir: f.Plan,
	}
}

// checkInstallKeepsOSDs refuses to reinstall a node whose next boot might destroy its OSDs.
func (s storageRunbooks) checkInstallKeepsOSDs(ctx context.Context) error {
	return step.ChainChecks(s.firstBoot.CheckKeepsOSDs, s.node.restart.CheckKnownImageGeneration)(ctx)
}

// checkDisksWereListed refuses the network boot of an image that could partition an OSD, unless the
// node has just listed its system disks, or its OSDs were given up.
func (s storageRunbooks) checkDisksWereListed(ctx context.Context) error {
	n := s.node
	if s.ceph.Destroyed != nil || !n.state.RisksOSDs {
		return nil
	}
	e, _ := lifecycle.ExecutionFrom(ctx)
	isWatched := n.machine.BootID != "" && !e.Resumed
	if isWatched || s.guard.Current().WasSeenRecently() {
		return nil
	}
	if n.machine.BootID != "" && n.machine.CheckIdentity(ctx) == nil { // the power-off lists the disks first
		return nil
	}
	return lifecycle.Precondition.Errorf("%w", &OSDRiskError{Node: n.machine.Node.Name})
}

// checkMayBoot makes the last checks before a boot that installs the node.
func (s storageRunbooks) checkMayBoot(ctx context.Context) error {
	return step.ChainChecks(s.checkInstallKeepsOSDs, s.checkDisksWereListed)(ctx)
}

// checkSafeToErase makes the last checks before the node's own installation is erased.
func (s storageRunbooks) checkSafeToErase(ctx context.Context) error {
	n := s.node
	return step.ChainChecks(step.SkipRestInDryRun, s.ceph.CheckStopped, n.machine.CheckSameBoot,
		n.disks.CheckDisksUnchanged,
		n.files.CheckReadableAndCurrent, n.outage.RecheckMayGoDown)(ctx)
}

func (s storageRunbooks) waitCephCanSpareStep() lifecycle.Step {
	ready := s.node.outage.WaitCanSpareStep()
	ready.ID, ready.Summary = "ceph-ready", "wait until Ceph is healthy, and can do without "+s.node.machine.Node.Name
	ready.Help, ready.Precondition = "Run ceph health detail.", s.checkInstallKeepsOSDs
	return ready
}

// resetOverlaySteps make the next boot reinstall the system. An image in ncn-images needs no step:
// it installs itself on disks without partition tables.
func (s storageRunbooks) resetOverlaySteps(before ...step.Check) []lifecycle.Step {
	if s.node.disks.ErasesTables {
		return nil
	}
	return []lifecycle.Step{s.node.params.SetOverlayResetStep(s.liveDir, before...)}
}

// wipeStep returns the wipe, or a step that only makes the checks if an earlier wipe has left
// nothing to erase.
func (s storageRunbooks) wipeStep(before step.Check) lifecycle.Step {
	if w := s.node.disks; s.node.state.LacksFiles && len(w.Selection.Groups) == 0 && !w.ErasesTables {
		wipe := noOpStep("wipe", "an earlier wipe has removed the volumes of "+w.Machine.Node.Name)
		wipe.Precondition = before
		return wipe
	}
	return s.node.disks.WipeStep(before)
}

func (s storageRunbooks) osdDestroyer() ceph.OSDDestroyer {
	return ceph.OSDDestroyer{Host: s.ceph, Wiper: s.node.disks, IsOff: s.node.bmc.IsOff}
}

func (s storageRunbooks) armToDestroyOSDsStep() lifecycle.Step {
	arm := s.node.armWhileOffStep(s.osdDestroyer().CheckSafeToDestroy, s.node.files.Verify)
	arm.Summary = "set metal.no-wipe=0: " + s.node.machine.Node.Name + " destroys " + s.ceph.Destroyed.String() +
		" at its next boot"
	return arm
}

func (s storageRunbooks) stopCeph(r *runbook) {
	for _, part := range s.ceph.SetNooutAndStopSteps(s.node.outage.RecheckMayGoDown) {
		r.addGuardedStep(part)
	}
}

func (s storageRunbooks) planRebuild(r *runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	osds := s.osdDestroyer()
	r.addPlanningChecks(n.outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Prepare, and take the node out of Ceph.
	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	if s.firstBoot.CorrectsBSS {
		r.addSteps(s.firstBoot.DisableClusterBootstrapStep())
	}
	r.addSteps(s.waitCephCanSpareStep())
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", n.returnGate.CanReinstall))
	r.addSteps(n.outage.AcquireRoleLockStep())
	n.prepareOutage(r)
	if destroysOSDs {
		r.addGuardedStep(osds.DrainStep())
	}
	s.stopCeph(r)
	n.phaseDrained(r, n.outage.RecheckMayGoDown)
	r.addHarmlessSteps(n.backupBeforeErasing)

	if destroysOSDs {
		// The armed boot erases all disks. The node is armed only while it is off.
		powerOff := n.restart.CutPowerStep(n.returnGate.CanReinstall, s.checkInstallKeepsOSDs,
			osds.CheckNoUnplannedOSDs, osds.CheckSafeToDestroy, s.checkSafeToErase)
		powerOff.Done = osds.WasTurnedOffByRun
		r.grantPermit()
		r.addSteps(n.params.SetImageAndGlobalsStep())
		r.addSteps(n.bmc.SetNetworkBootOnceStep(n.returnGate.CanReinstall))
		r.addSteps(powerOff)
		n.phaseOff(r)
		r.recordPermitStage(permit.Armed)
		r.addSteps(s.armToDestroyOSDsStep())
	} else {
		// Only the node's own installation is erased. The node is never armed.
		mayErase := step.ChainChecks(n.returnGate.CanReinstall, s.checkInstallKeepsOSDs, s.checkSafeToErase)
		r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-recheck", mayErase))
		r.grantPermit()
		r.addSteps(s.wipeStep(mayErase))
		r.recordPermitStage(permit.Erased)
		r.addSteps(n.params.SetImageAndGlobalsStep())
		r.addSteps(s.resetOverlaySteps()...)
		r.addSteps(n.bmc.SetNetworkBootOnceStep(n.returnGate.CanReinstall))
		r.addSteps(n.restart.CutPowerStep(n.returnGate.CanReinstall, s.checkInstallKeepsOSDs, n.disks.CheckNoDiskAdded,
			n.outage.RecheckMayGoDown,
			step.SkipRestInDryRun, n.files.CheckReadableAndCurrent))
		n.phaseOff(r)
	}

	// Install the new system.
	r.addSteps(n.restart.PowerOnForNetbootStep(s.checkMayBoot))
	n.awaitNetworkBoot(r)
	s.restoreAndReturn(r)
	s.addCleanupSteps(r)
}

// planRebuildUnreachable resets the overlay of the system, and leaves the OSDs alone. Only a plan
// that destroys them arms the node, and so can install images of CSM 1.5 and later on blank disks.
func (s storageRunbooks) planRebuildUnreachable(r *runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	mayErase := step.ChainChecks(n.returnGate.CanReinstall, s.checkMayBoot, step.SkipRestInDryRun,
		n.files.CheckReadableAndCurrent)
	r.addPlanningChecks(s.checkDisksWereListed, n.outage.PrecheckShutdown, n.returnGate.CanReinstall)

	// Take the node out of Ceph.
	r.addSteps(n.identifyByBMCStep())
	if s.firstBoot.CorrectsBSS {
		r.addSteps(s.firstBoot.DisableClusterBootstrapStep())
	}
	r.addSteps(s.waitCephCanSpareStep())
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", n.returnGate.CanReinstall))
	r.addSteps(n.outage.AcquireRoleLockStep())
	n.prepareOutage(r)
	if destroysOSDs {
		r.addGuardedStep(s.osdDestroyer().DrainStep())
	}
	r.addGuardedStep(s.ceph.SetNooutStep())
	n.phaseDrained(r, n.outage.RecheckMayGoDown)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.grantPermit()
	r.addSteps(n.restart.CutPowerStep(mayErase, n.machine.CheckUnreachable, n.outage.RecheckMayGoDown))
	n.phaseOff(r)

	// Install the new system.
	r.addSteps(n.params.SetImageAndGlobalsStep())
	r.addSteps(n.bmc.SetNetworkBootOnceStep(n.returnGate.CanReinstall))
	r.recordPermitStage(permit.Armed)
	if destroysOSDs {
		r.addSteps(s.armToDestroyOSDsStep())
	} else {
		r.addSteps(s.resetOverlaySteps(mayErase, n.bmc.CheckOff)...)
	}
	r.addSteps(n.restart.PowerOnForNetbootStep(mayErase))
	r.deferDryRunChecks()
	if !destroysOSDs {
		n.restart.BootHelp = "If its system disks are new, rebuild it with destroyOSDs: only an armed boot partitions them."
	}
	n.awaitNetworkBoot(r)
	s.restoreAndReturn(r)
	s.addCleanupSteps(r)
}

// planFinishRebuild lists the remaining steps of a rebuild that has already installed the node.
func (s storageRunbooks) planFinishRebuild(r *runbook) {
	s.node.beginFinishing(r)
	s.restoreAndReturn(r)
}

func (s storageRunbooks) restoreAndReturn(r *runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	if destroysOSDs {
		r.addSteps(n.params.DisarmDiskWipeStep("disarm"))
	}
	r.addSteps(n.params.ClearOverlayResetStep("overlay-keep"))
	if isPurged := n.state.Finishes && !n.state.LacksFiles; destroysOSDs && !isPurged {
		r.addSteps(s.osdDestroyer().PurgeStep())
	}
	r.addSteps(n.files.RestoreSteps()...)
	if destroysOSDs {
		r.addSteps(s.osdDestroyer().RemoveOSDFilesStep())
	}
	r.addSteps(s.ceph.RejoinClusterSteps()...)
	r.addSteps(s.ceph.SetUpAuxiliaryServicesSteps()...)
	n.waitConfigured(r)
	n.installDocs(r)
	n.phaseBooted(r)
	n.prove(r)
	n.returnToService(r, n.files.MarkRebuildCompleteStep())
}

func (s storageRunbooks) addCleanupSteps(r *runbook) {
	n, destroysOSDs := s.node, s.ceph.Destroyed != nil
	if destroysOSDs {
		r.addFinalDisarming(n.params.DisarmDiskWipeStep("final-disarm"))
	}
	r.addFinalDisarming(n.params.ClearOverlayResetStep("final-overlay-keep"))
	r.addFinally(n.restart.FinalStoreHostKeySteps()...)
	if destroysOSDs {
		r.addFinally(s.osdDestroyer().MarkSurvivingOSDsInStep())
	}
	r.addFinally(s.ceph.RestartAndClearNooutStep())
	r.addFinally(n.bmc.ClearBootOverrideStep())
	r.addFinalRelease(n.outage.ReleaseRoleLockStep())
}

func (s storageRunbooks) planWipe(r *runbook) {
	n := s.node
	r.addPlanningChecks(n.outage.PrecheckShutdown, n.returnGate.CanReinstall)

	r.addSteps(n.machine.VerifyIdentityStep(n.disks.CheckDisksUnchanged))
	r.addSteps(s.waitCephCanSpareStep())
	r.addHarmlessSteps(n.bmc.TestBootOverrideStep("bmc-check", n.returnGate.CanReinstall))
	r.addSteps(n.outage.AcquireRoleLockStep())
	n.prepareOutage(r)
	s.stopCeph(r)
	n.phaseDrained(r, n.outage.RecheckMayGoDown)
	r.addHarmlessSteps(n.backupBeforeErasing)
	r.grantPermit()
	r.addSteps(s.wipeStep(step.ChainChecks(n.returnGate.CanReinstall, s.checkInstallKeepsOSDs, s.checkSafeToErase)))
	r.recordPermitStage(permit.Erased)
	r.addSteps(s.resetOverlaySteps()...)

	r.addFinally(s.ceph.RestartUnlessWipedStep())
	r.addFinally(n.bmc.ClearBootOverrideStep())
	r.addFinalRelease(n.outage.ReleaseRoleLockStep())
}

func (s storageRunbooks) planPostRebuild(r *runbook) {
	n := s.node
	n.addInstallationEndSteps(r)
	r.addSteps(s.ceph.RejoinClusterSteps()...)
	r.addSteps(s.ceph.SetUpAuxiliaryServicesSteps()...)
	n.phaseBooted(r)
	n.prove(r)
	n.returnToService(r, n.files.MarkRebuildCompleteStep())
}

func (s storageRunbooks) planPostUpgrade(r *runbook) {
	r.addSteps(s.class.checkSameImageStep())
	r.addSteps(s.class.deployCephMonitoringStep())
	r.addSteps(s.firstBoot.EnableImagePreloadStep(s.class.site.Inventory))
}
