package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// restartProcedure returns the procedures of all roles that restart a node without erasing it first.
// They depend on the state that readRestartState has found.
func (p *planner) restartProcedure() procedure {
	f, op, r := p.facts, p.spec.Op, p.reader
	proc := procedure{needs: []string{viaExec}, reads: []step.Check{r.checkNotSelf}}
	if op != OpMaintain && (op != OpReboot || !f.NoBMC) {
		proc.needs = append(proc.needs, viaPower)
	}
	if !f.NoBSS {
		proc.needs = append(proc.needs, viaBSS)
	}
	if op.restartsInPlace() || op != OpPowerOn && !f.Off && p.spec.Force == "" {
		proc.needs = append(proc.needs, p.site.gateTransports(f.Node.Role)...)
	}
	isTakenOut := op == OpMaintain || op == OpReboot && (f.isInService() || f.NoBMC)
	if isTakenOut && f.Node.Role != lifecycle.Storage {
		proc.reads = append(proc.reads, r.readKubeNode)
	}
	if op == OpReboot && !f.NoBMC && !f.NoBSS {
		proc.reads = append(proc.reads, r.readBootParams, r.checkMayBootArmed, r.checkImageFitsWipe, r.planBackupBeforeBoot, r.planHostKey)
	}
	switch {
	case op == OpMaintain:
		proc.runbook = lazyRunbook(p.newRestartRunbooks, restartRunbooks.planMaintain)
	case op == OpReboot && isTakenOut:
		proc.optional, proc.runbook = []string{viaCFS}, lazyRunbook(p.newRestartRunbooks, restartRunbooks.planRebootInService)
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
	node    node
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
	s := restartRunbooks{node: p.newNode(), role: f.Node.Role, state: f.restartState, force: p.spec.Force}
	if s.role == lifecycle.Storage {
		s.storage, s.runsWipedSystem = p.newStorageRunbooks(), f.AwaitsInstall && f.Boot != ""
		s.mayResetOverlays = f.AwaitsInstall || f.Previous != nil && boot.HasOverlayReset(f.Previous.Params)
	}
	installs := f.installsSystem(p.spec.Op)
	s.followsFailure = f.ReplacesRun != "" && !installs
	switch wasArmed := f.Previous != nil && bss.IsArmed(bss.Entry{Params: f.Previous.Params}); {
	case installs && s.role == lifecycle.Storage:
		s.mayBoot = s.storage.checkInstallKeepsOSDs
	case installs && s.role == lifecycle.Master:
		s.mayBoot = p.newMasterRunbooks().first.CheckNotFirstMaster
	case !installs || !wasArmed: // else a worker is meant to erase itself
		s.mayBoot = s.node.params.CheckKeepsSystem
	}
	return s
}

func (s restartRunbooks) planMaintain() (r runbook) {
	outage := s.outageGate()
	r.checkAtPlanning(s.mayBoot)
	s.addOutOfServiceSteps(&r, s.node.returnGate.CanBoot)
	r.addSteps(outage.IsBackStep())
	s.addFinalUncordonAndUnlock(&r)
	return r
}

// planRebootInService drains the node first. A node without a BMC always gets this runbook, whatever its state.
func (s restartRunbooks) planRebootInService() (r runbook) {
	n, outage := s.node, s.outageGate()
	canReturn := n.returnGate.CanBoot
	if !s.state.NoBMC {
		canReturn = step.All(n.bmc.CheckPermitted, n.returnGate.CanBoot)
	}
	mayTurnOff := step.All(s.mayBoot, s.checkNoDiskAdded, s.checkCordoned, outage.Recheck)
	r.checkAtPlanning(s.mayBoot)
	if n.services.UsesCFS {
		r.checkAtPlanning(n.services.CheckConfigurable)
	}
	if s.state.isInService() {
		r.checkAtPlanning(outage.CheckHealthCommand)
	}

	s.addOutOfServiceSteps(&r, canReturn)
	switch {
	case s.state.NoBMC:
		r.addSteps(n.restart.RebootCommandSteps(mayTurnOff)...)
	case s.state.NoBSS:
		r.addSteps(n.restart.ShutdownStep(mayTurnOff))
		r.addSteps(n.restart.PowerOnStep(s.mayBoot))
	case s.state.FromDisk: // BSS may name the kernel of another image than the installed one
		r.addSteps(n.restart.ShutdownStep(canReturn, mayTurnOff))
		r.addSteps(n.restart.DiskPowerOnStep(s.mayBoot))
	default:
		r.addSteps(n.bmc.NetworkBootStep(canReturn))
		r.addSteps(n.restart.ShutdownStep(canReturn, mayTurnOff))
		r.addSteps(n.restart.PowerOnAfterShutdownStep(s.mayBoot))
		r.addSteps(n.restart.BootScriptStep())
	}
	r.addSteps(n.restart.WaitSteps()...)
	if n.services.UsesCFS {
		r.addSteps(n.services.ConfiguredStep())
	}
	r.addSteps(outage.IsBackStep())

	if !s.state.NoBMC {
		r.addFinally(n.restart.FinalPowerOnStep(n.params.CheckKeepsSystem))
	}
	s.addFinalUncordonAndUnlock(&r)
	return r
}

// planRebootOutOfService boots a node that is wiped, off or armed. That boot may install a new system.
func (s restartRunbooks) planRebootOutOfService() (r runbook) {
	n, isRunning := s.node, !s.state.Off && !s.state.Wiped
	canReturn := step.All(n.bmc.CheckPermitted, n.returnGate.CanBoot)
	mayTurnOff := step.All(s.mayBoot, s.checkWasOn, s.checkNoDiskAdded, n.outage.Recheck)
	if isRunning {
		r.checkAtPlanning(s.mayBoot, n.outage.PrecheckShutdown, canReturn)
		s.addGateSteps(&r)
	} else {
		r.checkAtPlanning(s.mayBoot, n.outage.CheckNotInUse, canReturn)
	}
	if s.state.NoBSS { // the node is off
		r.addSteps(s.powerOffStep(mayTurnOff))
		r.addSteps(n.restart.PowerOnStep(s.mayBoot))
		r.addSteps(n.restart.WaitSteps()...)
		s.addReturnSteps(&r)
		return r
	}

	if s.runsWipedSystem { // a canceled rebuild has undone the overlay reset
		r.addSteps(s.storage.resetOverlaySteps(s.storage.ceph.CheckStillWiped)...)
	}
	if n.state.Backup != "" {
		r.addSteps(n.backupBeforeErasing)
		mayTurnOff = step.All(mayTurnOff, step.EndDryRun, n.files.CheckSaved)
	}
	r.addSteps(n.bmc.NetworkBootStep(canReturn))
	r.addSteps(s.powerOffStep(canReturn, mayTurnOff))
	r.addSteps(n.restart.NetworkPowerOnStep(s.mayBoot))
	r.addSteps(n.restart.BootScriptStep())
	r.addSteps(n.restart.WaitSteps()...)
	if s.role == lifecycle.Master {
		r.addSteps(n.outage.EtcdMemberStep())
	}

	s.addReturnSteps(&r)

	if s.state.Armed {
		r.addFinally(skipUnlessTurnedOn(n.params.DisarmStep("final-disarm")))
	}
	r.addFinally(n.restart.FinalHostKeySteps()...)
	if s.mayResetOverlays {
		r.addFinally(skipUnlessTurnedOn(n.params.KeepOverlayStep("final-overlay-keep")))
	}
	if isRunning {
		s.addFinalUnlock(&r)
	}
	return r
}

// addReturnSteps finishes the work of a failed reboot, which has drained the node and left it off.
func (s restartRunbooks) addReturnSteps(r *runbook) {
	if !s.followsFailure {
		return
	}
	r.addSteps(s.node.outage.IsBackStep())
	if s.role != lifecycle.Storage {
		r.addSteps(s.node.kube.UncordonLeftoverStep())
	}
}

func (s restartRunbooks) planPowerOn() (r runbook) {
	r.checkAtPlanning(s.mayBoot, s.node.bmc.CheckPermitted)
	r.addSteps(s.node.restart.PowerOnStep(s.mayBoot))
	return r
}

func (s restartRunbooks) planPowerOff() (r runbook) {
	n := s.node
	if s.force != "" || s.state.Off {
		r.checkAtPlanning(n.bmc.CheckPermitted)
		r.addSteps(s.powerOffStep(n.bmc.CheckPermitted, s.checkWasOn))
		return r
	}
	r.checkAtPlanning(n.outage.MayGoDown, n.bmc.CheckPermitted) // refuse temporary blockers too: the operator expects an immediate answer
	s.addGateSteps(&r)
	r.addSteps(s.powerOffStep(n.bmc.CheckPermitted, n.outage.Recheck))
	s.addFinalUnlock(&r)
	return r
}

func (s restartRunbooks) planPowerCycle() (r runbook) {
	n, isGated := s.node, s.force == "" && !s.state.Off
	if isGated {
		r.checkAtPlanning(s.mayBoot, n.outage.MayGoDown, n.bmc.CheckPermitted, n.returnGate.CanBoot)
		s.addGateSteps(&r)
		r.addSteps(s.powerOffStep(n.bmc.CheckPermitted, n.returnGate.CanBoot, s.mayBoot, n.outage.Recheck))
	} else {
		r.checkAtPlanning(s.mayBoot, n.bmc.CheckPermitted)
		r.addSteps(s.powerOffStep(n.bmc.CheckPermitted, s.mayBoot, s.checkWasOn))
	}
	r.addSteps(n.restart.PowerOnStep(s.mayBoot))

	r.addFinally(n.restart.FinalPowerOnStep(n.params.CheckKeepsSystem))
	if isGated {
		s.addFinalUnlock(&r)
	}
	return r
}

// outageGate returns the gates for addOutOfServiceSteps. A storage node has no pods to drain.
func (s restartRunbooks) outageGate() gate.Outage {
	if s.role == lifecycle.Storage {
		return s.node.outage
	}
	return s.node.drain.Outage
}

// addOutOfServiceSteps adds the steps that take the node out of service.
func (s restartRunbooks) addOutOfServiceSteps(r *runbook, canReturn step.Check) {
	n, outage := s.node, s.outageGate()
	r.addSteps(outage.CanSpareStep())
	if s.role != lifecycle.Worker {
		r.addSteps(outage.LockStep())
	}
	if s.role != lifecycle.Storage {
		drain := n.drain.Step()
		drain.Temporary = true
		if n.kube.CordonedByRun != "" {
			drain.Done = nil // the Finally steps, which undo the cordon, run only after a step with an effect
		}
		r.checkAtPlanning(outage.PrecheckEviction)
		r.addSteps(drain)
	}
	r.checkAtPlanning(outage.PrecheckShutdown, canReturn)
	r.addSteps(outage.MayGoDownStep(canReturn, n.params.CheckKeepsSystem))
}

// addFinalUncordonAndUnlock adds the Finally steps that undo addOutOfServiceSteps.
func (s restartRunbooks) addFinalUncordonAndUnlock(r *runbook) {
	if s.role != lifecycle.Storage {
		r.addFinally(s.outageGate().UncordonStep(s.node.kube.CordonedByRun))
	}
	s.addFinalUnlock(r)
}

// addGateSteps adds the wait until the node may go down, without a drain.
func (s restartRunbooks) addGateSteps(r *runbook) {
	r.addSteps(s.node.outage.MayGoDownStep())
	if s.role != lifecycle.Worker {
		r.addSteps(s.node.outage.LockStep())
	}
}

func (s restartRunbooks) addFinalUnlock(r *runbook) {
	if s.role != lifecycle.Worker {
		r.addFinally(s.node.outage.UnlockStep())
	}
}

// powerOffStep shuts the system down cleanly, unless the power-off is forced, or the node is wiped or armed.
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

// checkWasOn refuses to turn off a node that was off at planning and has been turned on since, because such a plan has no gate.
func (s restartRunbooks) checkWasOn(context.Context) error {
	if s.state.Off {
		return lifecycle.Precondition.Errorf("the node was off at planning, and is on now; make a new plan")
	}
	return nil
}

func (s restartRunbooks) checkNoDiskAdded(ctx context.Context) error {
	if !s.runsWipedSystem {
		return nil
	}
	return s.node.disks.CheckNoneAdded(ctx)
}

func (s restartRunbooks) checkCordoned(ctx context.Context) error {
	if s.role == lifecycle.Storage {
		return nil
	}
	return s.node.drain.CheckCordoned(ctx)
}

// skipUnlessTurnedOn skips a Finally step of a reboot that has not tried to turn the node on. Such a node stays as [Wipe] has left it.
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
