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
		proc.needs = append(proc.needs, p.site.gateNeeds(f.Node.Role)...)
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
		proc.runbook = runbookOf(p.newRestarter, restarter.maintain)
	case op == OpReboot && isTakenOut:
		proc.optional, proc.runbook = []string{viaCFS}, runbookOf(p.newRestarter, restarter.rebootInService)
	case op == OpReboot:
		proc.runbook = runbookOf(p.newRestarter, restarter.rebootOutOfService)
	case op == OpPowerOn:
		proc.reads, proc.runbook = nil, runbookOf(p.newRestarter, restarter.powerOn)
	case op == OpPowerOff:
		proc.runbook = runbookOf(p.newRestarter, restarter.powerOff)
	default:
		proc.runbook = runbookOf(p.newRestarter, restarter.powerCycle)
	}
	return proc
}

// restartRunbooks lists the steps of reboots, maintenance and power operations.
type restarter struct {
	node    node
	role    lifecycle.Role
	state   restartState
	force   string     // the reason for skipping the gate, or ""
	mayBoot step.Check // checks the boot parameters before the power-off, and again before the power-on

	followsFailure bool // the plan replaces a failed run of its job, and installs no new system

	// For a storage node after its wipe.
	storage          storage
	runsWipedSystem  bool // the node still runs the system from before the wipe
	mayResetOverlays bool // its boot parameters have, or will have, rd.live.overlay.reset
}

func (p *planner) newRestarter() restarter {
	f := p.facts
	s := restarter{node: p.newNode(), role: f.Node.Role, state: f.restartState, force: p.spec.Force}
	if s.role == lifecycle.Storage {
		s.storage, s.runsWipedSystem = p.newStorage(), f.AwaitsInstall && f.Boot != ""
		s.mayResetOverlays = f.AwaitsInstall || f.Previous != nil && boot.HasOverlayReset(f.Previous.Params)
	}
	installs := f.installs(p.spec.Op)
	s.followsFailure = f.Follows != "" && !installs
	switch wasArmed := f.Previous != nil && bss.Armed(bss.Entry{Params: f.Previous.Params}); {
	case installs && s.role == lifecycle.Storage:
		s.mayBoot = s.storage.mayInstall
	case installs && s.role == lifecycle.Master:
		s.mayBoot = p.newMaster().first.CheckIsOther
	case !installs || !wasArmed: // else a worker is meant to erase itself
		s.mayBoot = s.node.params.CheckKeepsSystem
	}
	return s
}

func (s restarter) maintain() (r runbook) {
	outage := s.outage()
	r.checkAtPlanning(s.mayBoot)
	s.takeOut(&r, s.node.returns.CanBoot)
	r.do(outage.IsBackStep())
	s.putBackAtEnd(&r)
	return r
}

// planRebootInService drains the node first. A node without a BMC always gets this runbook, whatever its state.
func (s restarter) rebootInService() (r runbook) {
	n, outage := s.node, s.outage()
	canReturn := n.returns.CanBoot
	if !s.state.NoBMC {
		canReturn = step.All(n.bmc.CheckPermitted, n.returns.CanBoot)
	}
	mayTurnOff := step.All(s.mayBoot, s.checkNoDiskAdded, s.checkCordoned, outage.Recheck)
	r.checkAtPlanning(s.mayBoot)
	if n.services.UsesCFS {
		r.checkAtPlanning(n.services.CheckConfigurable)
	}
	if s.state.isInService() {
		r.checkAtPlanning(outage.CheckHealthCommand)
	}

	s.takeOut(&r, canReturn)
	switch {
	case s.state.NoBMC:
		r.do(n.restart.CommandSteps(mayTurnOff)...)
	case s.state.NoBSS:
		r.do(n.restart.ShutdownStep(mayTurnOff))
		r.do(n.restart.PowerOnStep(s.mayBoot))
	case s.state.FromDisk: // BSS may name the kernel of another image than the installed one
		r.do(n.restart.ShutdownStep(canReturn, mayTurnOff))
		r.do(n.restart.DiskPowerOnStep(s.mayBoot))
	default:
		r.do(n.bmc.NetworkBootStep(canReturn))
		r.do(n.restart.ShutdownStep(canReturn, mayTurnOff))
		r.do(n.restart.PowerOnAfterShutdownStep(s.mayBoot))
		r.do(n.restart.BootScriptStep())
	}
	r.do(n.restart.WaitSteps()...)
	if n.services.UsesCFS {
		r.do(n.services.ConfiguredStep())
	}
	r.do(outage.IsBackStep())

	if !s.state.NoBMC {
		r.atEnd(n.restart.PowerOnAtEndStep(n.params.CheckKeepsSystem))
	}
	s.putBackAtEnd(&r)
	return r
}

// rebootOutOfService boots a node that is wiped, off or armed. That boot may install a new system.
func (s restarter) rebootOutOfService() (r runbook) {
	n, isRunning := s.node, !s.state.Off && !s.state.Wiped
	canReturn := step.All(n.bmc.CheckPermitted, n.returns.CanBoot)
	mayTurnOff := step.All(s.mayBoot, s.checkWasOn, s.checkNoDiskAdded, n.outage.Recheck)
	if isRunning {
		r.checkAtPlanning(s.mayBoot, n.outage.CouldGoDown, canReturn)
		s.passGate(&r)
	} else {
		r.checkAtPlanning(s.mayBoot, n.outage.CheckNotInUse, canReturn)
	}
	if s.state.NoBSS { // the node is off
		r.do(s.powerOffStep(mayTurnOff))
		r.do(n.restart.PowerOnStep(s.mayBoot))
		r.do(n.restart.WaitSteps()...)
		s.returnToService(&r)
		return r
	}

	if s.runsWipedSystem { // a canceled rebuild has undone the overlay reset
		r.do(s.storage.resetOverlaySteps(s.storage.ceph.CheckStillWiped)...)
	}
	if n.state.Backup != "" {
		r.do(n.backupBeforeErasing)
		mayTurnOff = step.All(mayTurnOff, step.EndDryRun, n.files.CheckSaved)
	}
	r.do(n.bmc.NetworkBootStep(canReturn))
	r.do(s.powerOffStep(canReturn, mayTurnOff))
	r.do(n.restart.NetworkPowerOnStep(s.mayBoot))
	r.do(n.restart.BootScriptStep())
	r.do(n.restart.WaitSteps()...)
	if s.role == lifecycle.Master {
		r.do(n.outage.MemberStep())
	}

	s.returnToService(&r)

	if s.state.Armed {
		r.atEnd(skipUnlessTurnedOn(n.params.DisarmStep("final-disarm")))
	}
	r.atEnd(n.restart.HostKeyAtEndSteps()...)
	if s.mayResetOverlays {
		r.atEnd(skipUnlessTurnedOn(n.params.KeepOverlayStep("final-overlay-keep")))
	}
	if isRunning {
		s.unlockAtEnd(&r)
	}
	return r
}

// addReturnSteps finishes the work of a failed reboot, which has drained the node and left it off.
func (s restarter) returnToService(r *runbook) {
	if !s.followsFailure {
		return
	}
	r.do(s.node.outage.IsBackStep())
	if s.role != lifecycle.Storage {
		r.do(s.node.kube.UncordonLeftStep())
	}
}

func (s restarter) powerOn() (r runbook) {
	r.checkAtPlanning(s.mayBoot, s.node.bmc.CheckPermitted)
	r.do(s.node.restart.PowerOnStep(s.mayBoot))
	return r
}

func (s restarter) powerOff() (r runbook) {
	n := s.node
	if s.force != "" || s.state.Off {
		r.checkAtPlanning(n.bmc.CheckPermitted)
		r.do(s.powerOffStep(n.bmc.CheckPermitted, s.checkWasOn))
		return r
	}
	r.checkAtPlanning(n.outage.MayGoDown, n.bmc.CheckPermitted) // refuse temporary blockers too: the operator expects an immediate answer
	s.passGate(&r)
	r.do(s.powerOffStep(n.bmc.CheckPermitted, n.outage.Recheck))
	s.unlockAtEnd(&r)
	return r
}

func (s restarter) powerCycle() (r runbook) {
	n, isGated := s.node, s.force == "" && !s.state.Off
	if isGated {
		r.checkAtPlanning(s.mayBoot, n.outage.MayGoDown, n.bmc.CheckPermitted, n.returns.CanBoot)
		s.passGate(&r)
		r.do(s.powerOffStep(n.bmc.CheckPermitted, n.returns.CanBoot, s.mayBoot, n.outage.Recheck))
	} else {
		r.checkAtPlanning(s.mayBoot, n.bmc.CheckPermitted)
		r.do(s.powerOffStep(n.bmc.CheckPermitted, s.mayBoot, s.checkWasOn))
	}
	r.do(n.restart.PowerOnStep(s.mayBoot))

	r.atEnd(n.restart.PowerOnAtEndStep(n.params.CheckKeepsSystem))
	if isGated {
		s.unlockAtEnd(&r)
	}
	return r
}

// outageGate returns the gates for addOutOfServiceSteps. A storage node has no pods to drain.
func (s restarter) outage() gate.Outage {
	if s.role == lifecycle.Storage {
		return s.node.outage
	}
	return s.node.drain.Outage
}

// addOutOfServiceSteps adds the steps that take the node out of service.
func (s restarter) takeOut(r *runbook, canReturn step.Check) {
	n, outage := s.node, s.outage()
	r.do(outage.CanSpareStep())
	if s.role != lifecycle.Worker {
		r.do(outage.LockStep())
	}
	if s.role != lifecycle.Storage {
		drain := n.drain.Step()
		drain.Temporary = true
		if n.kube.LeftBy != "" {
			drain.Done = nil // the Finally steps, which undo the cordon, run only after a step with an effect
		}
		r.checkAtPlanning(outage.CouldEvict)
		r.do(drain)
	}
	r.checkAtPlanning(outage.CouldGoDown, canReturn)
	r.do(outage.MayGoDownStep(canReturn, n.params.CheckKeepsSystem))
}

// addFinalUncordonAndUnlock adds the Finally steps that undo addOutOfServiceSteps.
func (s restarter) putBackAtEnd(r *runbook) {
	if s.role != lifecycle.Storage {
		r.atEnd(s.outage().UncordonStep(s.node.kube.LeftBy))
	}
	s.unlockAtEnd(r)
}

// addGateSteps adds the wait until the node may go down, without a drain.
func (s restarter) passGate(r *runbook) {
	r.do(s.node.outage.MayGoDownStep())
	if s.role != lifecycle.Worker {
		r.do(s.node.outage.LockStep())
	}
}

func (s restarter) unlockAtEnd(r *runbook) {
	if s.role != lifecycle.Worker {
		r.atEnd(s.node.outage.UnlockStep())
	}
}

// powerOffStep shuts the system down cleanly, unless the power-off is forced, or the node is wiped or armed.
func (s restarter) powerOffStep(before ...step.Check) lifecycle.Step {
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
func (s restarter) checkWasOn(context.Context) error {
	if s.state.Off {
		return lifecycle.Precondition.Errorf("the node was off at planning, and is on now; make a new plan")
	}
	return nil
}

func (s restarter) checkNoDiskAdded(ctx context.Context) error {
	if !s.runsWipedSystem {
		return nil
	}
	return s.node.disks.CheckNoneAdded(ctx)
}

func (s restarter) checkCordoned(ctx context.Context) error {
	if s.role == lifecycle.Storage {
		return nil
	}
	return s.node.drain.CheckCordoned(ctx)
}

// skipUnlessTurnedOn skips a Finally step of a reboot that has not tried to turn the node on. Such a node stays as [Wipe] has left it.
func skipUnlessTurnedOn(s lifecycle.Step) lifecycle.Step {
	done := s.Done
	s.Done = func(ctx context.Context) (bool, error) {
		if !lifecycle.InDryRun(ctx) && !step.Tried(ctx, "power-on") {
			return true, nil
		}
		return done(ctx)
	}
	return s
}
