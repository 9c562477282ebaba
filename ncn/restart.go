package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// restartProcedure returns the procedures of all roles that restart a node without erasing it
// first. They depend on the state that readRestartState has found.
func (p *planner) restartProcedure() procedure {
	f, op, r := p.facts, p.spec.Op, p.reader
	proc := procedure{needs: []string{viaExec}, reads: []step.Check{r.checkNotLocalNode}}
	if op != OpMaintain && (op != OpReboot || !f.NoBMC) {
		proc.needs = append(proc.needs, viaPower)
	}
	if !f.NoBSS {
		proc.needs = append(proc.needs, viaBSS)
	}
	if op.isRebootOrMaintain() || op != OpPowerOn && !f.Off && p.spec.Force == "" {
		proc.needs = append(proc.needs, p.site.transportsNeededByGates(f.Node.Role)...)
	}
	isTakenOut := op == OpMaintain || op == OpReboot && (f.isInService() || f.NoBMC)
	if isTakenOut && f.Node.Role != lifecycle.Storage {
		proc.reads = append(proc.reads, r.readKubeNode)
	}
	if op == OpReboot && !f.NoBMC && !f.NoBSS {
		proc.reads = append(proc.reads, r.readBootParams, r.checkMayBootArmed, r.checkImageFitsWipedStorage,
			r.planBackupBeforeErasingBoot, r.planHostKeyChange)
	}
	switch {
	case op == OpMaintain:
		proc.runbook = lazyRunbook(p.newRestartRunbooks, restartRunbooks.planMaintain)
	case op == OpReboot && isTakenOut:
		proc.optional, proc.runbook = []string{viaCFS},
			lazyRunbook(p.newRestartRunbooks, restartRunbooks.planRebootInService)
	case op == OpReboot:
		proc.runbook = lazyRunbook(p.newRestartRunbooks, restartRunbooks.planRebootOutOfService)
	case op == OpPowerOn:
		proc.reads, proc.runbook = nil, lazyRunbook(p.newRestartRunbooks, restartRunbooks.planPowerOn)
	case op == OpPowerOff:
		proc.runbook = lazyRunbook(p.newRestartRunbooks, restartRunbooks.planPowerOff)
	default:
		proc.runbook = lazyRunbook(p.newRestartRunbooks, restartRunbooks.planPowerCycle)
	}
	return proc
}

// restartRunbooks lists the steps of reboots, maintenance and power operations.
type restartRunbooks struct {
	node    nodeComponents
	role    lifecycle.Role
	state   restartState
	force   string     // the reason for skipping the gate, or ""
	mayBoot step.Check // checks the boot parameters before the power-off, and again before the power-on

	followsFailure bool // the plan replaces a failed run of its job, and installs no new system

	// For a storage node after its wipe.
	storage          storageRunbooks
	runsWipedSystem  bool // the node still runs the system from before the wipe
	mayResetOverlays bool // its boot parameters have, or will have, rd.live.overlay.reset
}

func (p *planner) newRestartRunbooks() restartRunbooks {
	f := p.facts
	s := restartRunbooks{node: p.newNodeComponents(), role: f.Node.Role, state: f.restartState, force: p.spec.Force}
	if s.role == lifecycle.Storage {
		s.storage, s.runsWipedSystem = p.newStorageRunbooks(), f.AwaitsInstall && f.Boot != ""
		s.mayResetOverlays = f.AwaitsInstall || f.Previous != nil && boot.HasOverlayResetParam(f.Previous.Params)
	}
	installs := f.installsSystem(p.spec.Op)
	s.followsFailure = f.ReplacesRun != "" && !installs
	switch wasArmed := f.Previous != nil && bss.IsDiskWipeArmed(bss.Entry{Params: f.Previous.Params}); {
	case installs && s.role == lifecycle.Storage:
		s.mayBoot = s.storage.checkInstallKeepsOSDs
	case installs && s.role == lifecycle.Master:
		s.mayBoot = p.newMasterRunbooks().first.CheckNotFirstMaster
	case !installs || !wasArmed: // else a worker is meant to erase itself
		s.mayBoot = s.node.params.CheckBootKeepsSystem
	}
	return s
}

func (s restartRunbooks) planMaintain() (r runbook) {
	outage := s.outageGate()
	r.addPlanningChecks(s.mayBoot)
	s.addLockAndDrainSteps(&r, s.node.returnGate.CanBoot)
	r.addSteps(outage.WaitBackInServiceStep())
	s.addFinalUncordonAndUnlock(&r)
	return r
}

// planRebootInService drains the node first. A node without a BMC always gets this runbook,
// whatever its state.
func (s restartRunbooks) planRebootInService() (r runbook) {
	n, outage := s.node, s.outageGate()
	canReturn := n.returnGate.CanBoot
	if !s.state.NoBMC {
		canReturn = step.ChainChecks(n.bmc.CheckNotLocked, n.returnGate.CanBoot)
	}
	mayTurnOff := step.ChainChecks(s.mayBoot, s.checkNoDiskAdded, s.checkCordoned, outage.RecheckMayGoDown)
	r.addPlanningChecks(s.mayBoot)
	if n.services.UsesCFS {
		r.addPlanningChecks(n.services.CheckCFSNotFailed)
	}
	if s.state.isInService() {
		r.addPlanningChecks(outage.CheckHealthCommandExists)
	}

	s.addLockAndDrainSteps(&r, canReturn)
	switch {
	case s.state.NoBMC:
		r.addSteps(n.restart.RebootCommandSteps(mayTurnOff)...)
	case s.state.NoBSS:
		r.addSteps(n.restart.ShutdownStep(mayTurnOff))
		r.addSteps(n.restart.PowerOnStep(s.mayBoot))
	case s.state.FromDisk: // BSS may name the kernel of another image than the installed one
		r.addSteps(n.restart.ShutdownStep(canReturn, mayTurnOff))
		r.addSteps(n.restart.PowerOnFromDiskStep(s.mayBoot))
	default:
		r.addSteps(n.bmc.SetNetworkBootOnceStep(canReturn))
		r.addSteps(n.restart.ShutdownStep(canReturn, mayTurnOff))
		r.addSteps(n.restart.SetPXEAndPowerOnStep(s.mayBoot))
		r.addSteps(n.restart.WaitBootScriptFetchStep())
	}
	r.addSteps(n.restart.WaitForBootSteps()...)
	if n.services.UsesCFS {
		r.addSteps(n.services.WaitCFSConfiguredStep())
	}
	r.addSteps(outage.WaitBackInServiceStep())

	if !s.state.NoBMC {
		r.addFinally(n.restart.PowerOnIfLeftOffStep(n.params.CheckBootKeepsSystem))
	}
	s.addFinalUncordonAndUnlock(&r)
	return r
}

// planRebootOutOfService boots a node that is wiped, off or armed. That boot may install a new
// system.
func (s restartRunbooks) planRebootOutOfService() (r runbook) {
	n, isRunning := s.node, !s.state.Off && !s.state.Wiped
	canReturn := step.ChainChecks(n.bmc.CheckNotLocked, n.returnGate.CanBoot)
	mayTurnOff := step.ChainChecks(s.mayBoot, s.checkWasOnAtPlanning, s.checkNoDiskAdded, n.outage.RecheckMayGoDown)
	if isRunning {
		r.addPlanningChecks(s.mayBoot, n.outage.PrecheckShutdown, canReturn)
		s.addSafetyGateAndLock(&r)
	} else {
		r.addPlanningChecks(s.mayBoot, n.outage.CheckNotLockedByOtherRun, canReturn)
	}
	if s.state.NoBSS { // the node is off
		r.addSteps(s.powerOffStep(mayTurnOff))
		r.addSteps(n.restart.PowerOnStep(s.mayBoot))
		r.addSteps(n.restart.WaitForBootSteps()...)
		s.addFailedRebootRecoverySteps(&r)
		return r
	}

	if s.runsWipedSystem { // a canceled rebuild has undone the overlay reset
		r.addSteps(s.storage.resetOverlaySteps(s.storage.ceph.CheckStillWiped)...)
	}
	if n.state.Backup != "" {
		r.addSteps(n.backupBeforeErasing)
		mayTurnOff = step.ChainChecks(mayTurnOff, step.SkipRestInDryRun, n.files.CheckReadableAndCurrent)
	}
	r.addSteps(n.bmc.SetNetworkBootOnceStep(canReturn))
	r.addSteps(s.powerOffStep(canReturn, mayTurnOff))
	r.addSteps(n.restart.PowerOnForNetbootStep(s.mayBoot))
	r.addSteps(n.restart.WaitBootScriptFetchStep())
	r.addSteps(n.restart.WaitForBootSteps()...)
	if s.role == lifecycle.Master {
		r.addSteps(n.outage.WaitEtcdMemberHealthyStep())
	}

	s.addFailedRebootRecoverySteps(&r)

	if s.state.Armed {
		r.addFinally(skipUnlessTurnedOn(n.params.DisarmDiskWipeStep("final-disarm")))
	}
	r.addFinally(n.restart.FinalStoreHostKeySteps()...)
	if s.mayResetOverlays {
		r.addFinally(skipUnlessTurnedOn(n.params.ClearOverlayResetStep("final-overlay-keep")))
	}
	if isRunning {
		s.addFinalUnlock(&r)
	}
	return r
}

// addFailedRebootRecoverySteps finishes the work of a failed reboot, which has drained the node and
// left it off.
func (s restartRunbooks) addFailedRebootRecoverySteps(r *runbook) {
	if !s.followsFailure {
		return
	}
	r.addSteps(s.node.outage.WaitBackInServiceStep())
	if s.role != lifecycle.Storage {
		r.addSteps(s.node.kube.UndoLeftoverCordonStep())
	}
}

func (s restartRunbooks) planPowerOn() (r runbook) {
	r.addPlanningChecks(s.mayBoot, s.node.bmc.CheckNotLocked)
	r.addSteps(s.node.restart.PowerOnStep(s.mayBoot))
	return r
}

func (s restartRunbooks) planPowerOff() (r runbook) {
	n := s.node
	if s.force != "" || s.state.Off {
		r.addPlanningChecks(n.bmc.CheckNotLocked)
		r.addSteps(s.powerOffStep(n.bmc.CheckNotLocked, s.checkWasOnAtPlanning))
		return r
	}
	// refuse temporary blockers too: the operator expects an immediate answer
	r.addPlanningChecks(n.outage.MayGoDown, n.bmc.CheckNotLocked)
	s.addSafetyGateAndLock(&r)
	r.addSteps(s.powerOffStep(n.bmc.CheckNotLocked, n.outage.RecheckMayGoDown))
	s.addFinalUnlock(&r)
	return r
}

func (s restartRunbooks) planPowerCycle() (r runbook) {
	n, isGated := s.node, s.force == "" && !s.state.Off
	if isGated {
		r.addPlanningChecks(s.mayBoot, n.outage.MayGoDown, n.bmc.CheckNotLocked, n.returnGate.CanBoot)
		s.addSafetyGateAndLock(&r)
		r.addSteps(s.powerOffStep(n.bmc.CheckNotLocked, n.returnGate.CanBoot, s.mayBoot, n.outage.RecheckMayGoDown))
	} else {
		r.addPlanningChecks(s.mayBoot, n.bmc.CheckNotLocked)
		r.addSteps(s.powerOffStep(n.bmc.CheckNotLocked, s.mayBoot, s.checkWasOnAtPlanning))
	}
	r.addSteps(n.restart.PowerOnStep(s.mayBoot))

	r.addFinally(n.restart.PowerOnIfLeftOffStep(n.params.CheckBootKeepsSystem))
	if isGated {
		s.addFinalUnlock(&r)
	}
	return r
}

// outageGate returns the gates for addLockAndDrainSteps. A storage node has no pods to drain.
func (s restartRunbooks) outageGate() gate.Outage {
	if s.role == lifecycle.Storage {
		return s.node.outage
	}
	return s.node.drain.Outage
}

// addLockAndDrainSteps adds the steps that take the node out of service.
func (s restartRunbooks) addLockAndDrainSteps(r *runbook, canReturn step.Check) {
	n, outage := s.node, s.outageGate()
	r.addSteps(outage.WaitCanSpareStep())
	if s.role != lifecycle.Worker {
		r.addSteps(outage.AcquireRoleLockStep())
	}
	if s.role != lifecycle.Storage {
		drain := n.drain.CordonAndEvictStep()
		drain.Temporary = true
		if n.kube.CordonedByRun != "" {
			drain.Done = nil // the Finally steps, which undo the cordon, run only after a step with an effect
		}
		r.addPlanningChecks(outage.PrecheckEviction)
		r.addSteps(drain)
	}
	r.addPlanningChecks(outage.PrecheckShutdown, canReturn)
	r.addSteps(outage.WaitMayGoDownStep(canReturn, n.params.CheckBootKeepsSystem))
}

// addFinalUncordonAndUnlock adds the Finally steps that undo addLockAndDrainSteps.
func (s restartRunbooks) addFinalUncordonAndUnlock(r *runbook) {
	if s.role != lifecycle.Storage {
		r.addFinally(s.outageGate().UncordonIfBackStep(s.node.kube.CordonedByRun))
	}
	s.addFinalUnlock(r)
}

// addSafetyGateAndLock adds the wait until the node may go down, without a drain.
func (s restartRunbooks) addSafetyGateAndLock(r *runbook) {
	r.addSteps(s.node.outage.WaitMayGoDownStep())
	if s.role != lifecycle.Worker {
		r.addSteps(s.node.outage.AcquireRoleLockStep())
	}
}

func (s restartRunbooks) addFinalUnlock(r *runbook) {
	if s.role != lifecycle.Worker {
		r.addFinally(s.node.outage.ReleaseRoleLockStep())
	}
}

// powerOffStep shuts the system down cleanly, unless the power-off is forced, or the node is wiped
// or armed.
func (s restartRunbooks) powerOffStep(before ...step.Check) lifecycle.Step {
	if s.force == "" && !s.state.Wiped && !s.state.Armed {
		return s.node.restart.ShutdownStep(before...)
	}
	off := s.node.restart.CutPowerStep(before...)
	if s.force != "" {
		off.Summary += "; forced: " + s.force
	}
	return off
}

// checkWasOnAtPlanning refuses to turn off a node that was off at planning and has been turned on
// since, because such a plan has no gate.
func (s restartRunbooks) checkWasOnAtPlanning(context.Context) error {
	if s.state.Off {
		return lifecycle.Precondition.Errorf("the node was off at planning, and is on now; make a new plan")
	}
	return nil
}

func (s restartRunbooks) checkNoDiskAdded(ctx context.Context) error {
	if !s.runsWipedSystem {
		return nil
	}
	return s.node.disks.CheckNoDiskAdded(ctx)
}

func (s restartRunbooks) checkCordoned(ctx context.Context) error {
	if s.role == lifecycle.Storage {
		return nil
	}
	return s.node.drain.CheckCordoned(ctx)
}

// skipUnlessTurnedOn skips a Finally step of a reboot that has not tried to turn the node on. Such
// a node stays as [Wipe] has left it.
func skipUnlessTurnedOn(s lifecycle.Step) lifecycle.Step {
	done := s.Done
	s.Done = func(ctx context.Context) (bool, error) {
		if !lifecycle.InDryRun(ctx) && !step.WasAttempted(ctx, "power-on") {
			return true, nil
		}
		return done(ctx)
	}
	return s
}
