package ncn

import (
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// procedure describes how to plan one operation on one node.
type procedure struct {
	needs    []string       // required fields of Site
	optional []string       // fields of Site whose steps are left out if they are nil
	reads    []step.Check   // fill in the facts at planning, in this order
	runbook  func(*runbook) // makes the steps from the facts, without I/O
}

// lazyRunbook delays building the components of a node until the runbook is needed, which is after
// the facts were read.
func lazyRunbook[T any](parts func() T, write func(T, *runbook)) func(*runbook) {
	return func(r *runbook) { write(parts(), r) }
}

func allRoles() []lifecycle.Role {
	return []lifecycle.Role{lifecycle.Master, lifecycle.Storage, lifecycle.Worker}
}

// selectProcedure returns the procedure of the spec's operation for the node.
func (p *planner) selectProcedure() (procedure, error) {
	if p.facts.NotNeeded {
		return p.notNeededProcedure(), nil
	}
	if p.facts.UpToDate {
		return p.upToDateProcedure(), nil
	}
	if proc := p.procedureForRole(p.facts.Node.Role); proc.runbook != nil {
		return proc, nil
	}
	var roles []string
	for _, role := range allRoles() {
		if p.procedureForRole(role).runbook != nil {
			roles = append(roles, string(role)+"s")
		}
	}
	return procedure{}, lifecycle.Precondition.Errorf("the node is a %s node, and the operation %s is for %s",
		p.facts.Node.Role, p.spec.Op, strings.Join(roles, " and "))
}

// procedureForRole returns the zero procedure if the operation is not for the role.
func (p *planner) procedureForRole(role lifecycle.Role) procedure {
	if !slices.Contains(allRoles(), role) {
		return procedure{}
	}
	if p.spec.Op == OpRebuild && p.facts.InstallerErases {
		return p.reinstallProcedure()
	}
	proc := p.kubeNodeProcedure(role)
	if role == lifecycle.Storage {
		proc = p.storageProcedure()
	}
	if proc.runbook != nil {
		return proc
	}
	if p.spec.Op.isRestartOrPowerOp() {
		return p.restartProcedure()
	}
	return p.commonProcedure(role)
}

// commonProcedure returns the procedures that several roles share, unless a role has its own.
func (p *planner) commonProcedure(role lifecycle.Role) procedure {
	switch op, r, inKube := p.spec.Op, p.reader, role != lifecycle.Storage; {
	case op == OpBackup:
		return procedure{
			needs: []string{viaExec, viaBackups},
			reads: []step.Check{
				r.readIdentity,
				r.readBackupState,
				r.tryReadKubeAndNote,
				r.tryReadMounts,
				r.planBackup,
			},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planBackup),
		}
	case op == OpRestore:
		return procedure{
			needs:   []string{viaExec, viaBackups},
			reads:   []step.Check{r.readIdentity, r.readBackupState, r.selectBackupToRestore},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planRestore),
		}
	case op == OpSetBootParameters:
		return procedure{
			needs:   []string{viaBoot},
			reads:   []step.Check{r.checkImageFitsWipedStorage},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planSetBootParameters),
		}
	case op == OpDisarm:
		return procedure{
			needs:   []string{viaInstaller},
			reads:   []step.Check{r.findInterruptedRun},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planDisarm),
		}
	case op == OpValidate:
		return procedure{
			optional: []string{viaTests},
			reads:    []step.Check{r.checkPoweredOn},
			runbook:  lazyRunbook(p.newNodeComponents, nodeComponents.planValidate),
		}
	case op == OpPostRebuild && inKube:
		return procedure{
			needs:   []string{viaInstaller},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planPostRebuild),
		}
	case op == OpUncordon && inKube:
		return p.uncordonProcedure()
	}
	return procedure{}
}

// factReadsForRebuild returns the reads of a rebuild, with those of the node's role in the middle.
func (p *planner) factReadsForRebuild(ofRole ...step.Check) []step.Check {
	r := p.reader
	return slices.Concat([]step.Check{
		r.checkNotLocalNode, r.readIdentityAndBackupState, r.selectRollbackImage, r.readBootSettings,
		r.detectAlreadyInstalled, r.checkNotRebuiltByOtherJob, r.dropUsedDecisions, r.checkChoiceIsCurrent,
		r.skipIfAlreadyInstalled(r.keepRunningImage), r.skipIfAlreadyInstalled(r.selectDisks), r.readBootOverride,
	}, ofRole, p.lastReadsBeforeErasing())
}

func (p *planner) lastReadsBeforeErasing() []step.Check {
	r := p.reader
	return []step.Check{
		r.planBackupBeforeErasing, r.checkBackupFitsNewSystem, r.planHostKeyChange, r.checkNotJumpHost, r.planPermit,
	}
}

// factReadsForWipe is factReadsForRebuild for a wipe.
func (p *planner) factReadsForWipe(ofRole ...step.Check) []step.Check {
	r := p.reader
	return slices.Concat(
		[]step.Check{
			r.checkNotLocalNode, r.readIdentity, r.selectDisks, r.readBackupState, r.readBootSettings,
			r.checkNotRebuiltByOtherJob, r.checkChoiceIsCurrent, r.readBootOverride,
		},
		ofRole,
		p.lastReadsBeforeErasing(),
	)
}

// selectRebuildRunbook selects the runbook of a rebuild by the state of the node.
func selectRebuildRunbook[T any](
	p *planner, parts func() T, answers, unreachable, finish func(T, *runbook),
) func(*runbook) {
	return func(r *runbook) {
		switch {
		case p.facts.Unreachable:
			unreachable(parts(), r)
		case p.facts.Finishes:
			finish(parts(), r)
		default:
			answers(parts(), r)
		}
	}
}

// beginFinishing begins the rest of a rebuild that has already installed the node.
func (n nodeComponents) beginFinishing(r *runbook) {
	omitOutage(r)
	r.omitPhases(Off)
	r.addSteps(n.machine.VerifyIdentityStep())
	n.clearLeftOverride(r)
}

// identifyByBMCStep is the first step for a node that does not answer.
func (n nodeComponents) identifyByBMCStep() lifecycle.Step {
	return n.bmc.IdentifyUnreachableNodeStep(n.outage.Cluster.Inventory, n.state.Record.UUID)
}

// armWhileOffStep arms a node whose disks no wipe has checked. The checks in before run first.
func (n nodeComponents) armWhileOffStep(before ...step.Check) lifecycle.Step {
	arm := n.install.armStep()
	arm.Precondition = step.ChainChecks(step.SkipRestInDryRun, step.ChainChecks(before...), n.bmc.CheckOff)
	return arm
}

// awaitNetworkBoot waits for the boot after a power-on. A new installation spends the permit.
func (n nodeComponents) awaitNetworkBoot(r *runbook) {
	installs := r.isUnderPermit
	r.isUnderPermit = false
	n.awaitBootScriptFetch(r)
	if installs {
		n.awaitInstalledSystem(r)
	} else {
		n.awaitBoot(r)
	}
}

func (n nodeComponents) awaitInstalledSystem(r *runbook) {
	n.awaitBoot(r)
	r.addHarmlessSteps(r.guard.SpendStep())
}

// awaitBootScriptFetch adds nothing for an installer that does not see boots.
func (n nodeComponents) awaitBootScriptFetch(r *runbook) {
	if n.restart.LastFetch != boot.FetchUnknown {
		r.addSteps(n.restart.WaitBootScriptFetchStep())
	}
}

// restoreJoinAndReturn takes a new installation of a master or worker into service.
func (n nodeComponents) restoreJoinAndReturn(r *runbook) {
	r.addSteps(n.files.RestoreStep())
	r.phase(Restored, nil, nil)
	n.joinKubernetes(r)
	n.proveRebuiltNode(r)
}

// joinKubernetes gives a new installation its kept disks, lets it register, and gives its Node the
// old labels and a cordon.
func (n nodeComponents) joinKubernetes(r *runbook) {
	mounts, _ := r.planner.facts.keptMounts()
	r.addSteps(disk.MountSteps(n.machine, mounts, r.planner.site.isWaived(waiveMounts))...)
	r.phase(Join, nil, nil)
	r.addSteps(n.rejoin)
}

// planPostRebuildKube returns a master or worker that has its files.
func (n nodeComponents) planPostRebuildKube(r *runbook) {
	if r.planner.facts.Joins {
		n.joinKubernetes(r)
	} else {
		r.omitPhases(Join)
		r.addSteps(n.rejoin)
	}
	n.proveRebuiltNode(r)
}

// proveRebuiltNode ends the rebuild of a master or worker.
func (n nodeComponents) proveRebuiltNode(r *runbook) {
	r.phase(Booted, nil, nil)
	n.prove(r)
	n.returnToService(r, n.files.MarkRebuildCompleteStep())
}

func (n nodeComponents) planBackup(r *runbook) {
	r.addSteps(n.machine.VerifyIdentityStep())
	r.addSteps(n.files.BackupStep())
}

func (n nodeComponents) planRestore(r *runbook) {
	r.addSteps(n.machine.VerifyIdentityStep())
	r.addSteps(n.files.RestoreStep())
	r.phase(Restored, nil, nil)
}

func (n nodeComponents) planSetBootParameters(r *runbook) {
	r.addSteps(n.install.setParametersSteps()...)
}

func (n nodeComponents) planDisarm(r *runbook) {
	r.addSteps(n.install.disarmStep("disarm"))
}

func (n nodeComponents) planValidate(r *runbook) {
	n.addTests(r)
	r.checkBefore(Return)
}

// planPostRebuild is for masters and workers, whose actions and checks belong to post-rebuild-kube.
func (n nodeComponents) planPostRebuild(r *runbook) {
	r.leaveReturnToLaterVerb()
	r.addSteps(n.install.disarmStep("disarm"))
	r.platformPhase(Booted)
}

func (n nodeComponents) planDrain(r *runbook) {
	r.addPlanningChecks(n.drain.Outage.PrecheckEviction, n.drain.Outage.PrecheckCapacity)
	r.checkBefore(Outage)
	r.addDrain(n.drain.CordonAndEvictStep())
}
