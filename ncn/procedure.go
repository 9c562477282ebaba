package ncn

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/controlplane"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// procedure describes how to plan one operation on one node.
type procedure struct {
	needs    []string       // required fields of Site
	optional []string       // fields of Site whose steps are left out if they are nil
	reads    []step.Check   // fill in the facts at planning, in this order
	runbook  func() runbook // makes the steps from the facts, without I/O
}

// runbook lists the steps of a plan.
type runbook struct {
	checks  []step.Check // run at planning, to refuse early what a step would refuse
	steps   []lifecycle.Step
	finally []lifecycle.Step
}

func (r *runbook) addPlanningChecks(checks ...step.Check) { r.checks = append(r.checks, checks...) }
func (r *runbook) addSteps(steps ...lifecycle.Step)       { r.steps = append(r.steps, steps...) }
func (r *runbook) addFinally(steps ...lifecycle.Step)     { r.finally = append(r.finally, steps...) }

// lazyRunbook delays building the components of a node until the runbook is needed, which is after
// the facts were read.
func lazyRunbook[T any](parts func() T, write func(T) runbook) func() runbook {
	return func() runbook { return write(parts()) }
}

func allRoles() []lifecycle.Role {
	return []lifecycle.Role{lifecycle.Master, lifecycle.Storage, lifecycle.Worker}
}

// selectProcedure returns the procedure of the spec's operation for the node.
func (p *planner) selectProcedure() (procedure, error) {
	if p.facts.UpToDate {
		return p.addSiteSpecificSteps(p.verifyOnlyProcedure()), nil
	}
	if proc := p.procedureForRole(p.facts.Node.Role); proc.runbook != nil {
		return p.addSiteSpecificSteps(proc), nil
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
	byRole := map[lifecycle.Role]func() procedure{
		lifecycle.Worker: p.workerProcedure, lifecycle.Master: p.masterProcedure, lifecycle.Storage: p.storageProcedure,
	}
	if byRole[role] == nil {
		return procedure{}
	}
	if proc := byRole[role](); proc.runbook != nil {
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
			needs:   []string{viaExec, viaBackups},
			reads:   []step.Check{r.readIdentity, r.readBackupState, r.tryReadKubeAndCPS, r.planBackup},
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
			needs: []string{viaBSS}, runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planSetBootParameters),
		}
	case op == OpDisarm:
		return procedure{
			needs:   []string{viaBSS},
			reads:   []step.Check{r.findInterruptedRun},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planDisarm),
		}
	case op == OpValidate: // its transports depend on the suites
		return procedure{
			optional: []string{viaChecks},
			reads:    []step.Check{r.checkPoweredOn},
			runbook:  lazyRunbook(p.newNodeComponents, nodeComponents.planValidate),
		}
	case op == OpPostRebuild && inKube:
		return procedure{
			needs:   []string{viaBSS},
			reads:   []step.Check{r.readDocsPackage},
			runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planPostRebuild),
		}
	case op == OpUncordon && inKube:
		return procedure{
			needs: []string{viaKube}, runbook: lazyRunbook(p.newNodeComponents, nodeComponents.planUncordon),
		}
	}
	return procedure{}
}

// factReadsForRebuild returns the reads of a rebuild, with those of the node's role in the middle.
func (r *factReader) factReadsForRebuild(ofRole ...step.Check) []step.Check {
	return slices.Concat([]step.Check{
		r.checkNotLocalNode, r.readDocsPackage, r.readIdentityAndBackupState, r.selectRollbackImage, r.readBootParams,
		r.detectAlreadyInstalled,
		r.skipIfAlreadyInstalled(r.selectDisksToWipe),
	}, ofRole, []step.Check{r.planBackupBeforeErasing, r.planHostKeyChange})
}

// factReadsForWipe is factReadsForRebuild for a wipe.
func (r *factReader) factReadsForWipe(ofRole ...step.Check) []step.Check {
	return slices.Concat([]step.Check{
		r.checkNotLocalNode, r.readIdentity, r.selectDisksToWipe, r.readBackupState, r.readBootParams,
	},
		ofRole, []step.Check{r.planBackupBeforeErasing, r.planHostKeyChange})
}

// selectRebuildRunbook selects the runbook of a rebuild by the state of the node.
func selectRebuildRunbook[T any](
	p *planner, parts func() T, answers, unreachable, finish func(T) runbook,
) func() runbook {
	return func() runbook {
		switch {
		case p.facts.Unreachable:
			return unreachable(parts())
		case p.facts.Finishes:
			return finish(parts())
		}
		return answers(parts())
	}
}

// skipDryRunChecksAfter skips, in a dry run, the checks of all steps after the given one, because
// the node answers only after that step.
func (r runbook) skipDryRunChecksAfter(id string) runbook {
	later := r.steps[slices.Index(stepIDs(r.steps), id)+1:]
	for _, steps := range [][]lifecycle.Step{later, r.finally} {
		for i, s := range steps {
			steps[i].Precondition = step.ChainChecks(step.SkipRestInDryRun, s.Precondition)
			if s.Done != nil {
				steps[i].Done = func(ctx context.Context) (bool, error) {
					if lifecycle.InDryRun(ctx) {
						return false, nil
					}
					return s.Done(ctx)
				}
			}
		}
	}
	return r
}

// identifyByBMCStep is the first step for a node that does not answer.
func (n nodeComponents) identifyByBMCStep() lifecycle.Step {
	return n.bmc.IdentifyUnreachableNodeStep(n.returnGate.Inventory, n.state.Record.UUID)
}

// armWhileOffStep arms a node whose disks no wipe has checked. The checks in before run first.
func (n nodeComponents) armWhileOffStep(before ...step.Check) lifecycle.Step {
	arm := n.params.ArmDiskWipeStep()
	arm.Precondition = step.ChainChecks(step.SkipRestInDryRun, step.ChainChecks(before...), n.bmc.CheckOff)
	return arm
}

func (n nodeComponents) planBackup() (r runbook) {
	r.addSteps(n.machine.VerifyIdentityStep())
	r.addSteps(n.files.BackupStep())
	return r
}

func (n nodeComponents) planRestore() (r runbook) {
	r.addSteps(n.machine.VerifyIdentityStep())
	r.addSteps(n.files.RestoreSteps()...)
	if n.machine.Node.Role == lifecycle.Master {
		r.addSteps(controlplane.ReloadEncryptionKeysStep(n.machine))
	}
	return r
}

func (n nodeComponents) planSetBootParameters() (r runbook) {
	r.addSteps(n.params.SetImageAndGlobalsStep())
	return r
}

func (n nodeComponents) planDisarm() (r runbook) {
	r.addSteps(n.params.DisarmDiskWipeStep("disarm"))
	return r
}

func (n nodeComponents) planValidate() (r runbook) {
	n.addGossTestStep(&r)
	return r
}

// addGossTestStep adds no step to a rebuild without tests.
func (n nodeComponents) addGossTestStep(r *runbook) {
	if n.tests != nil {
		r.addPlanningChecks(n.tests.CheckTransports)
		r.addSteps(n.tests.RunSuitesStep())
	}
}

func (n nodeComponents) planPostRebuild() (r runbook) {
	r.addSteps(n.docs.InstallPackageSteps()...)
	r.addSteps(n.params.DisarmDiskWipeStep("disarm"))
	r.addSteps(n.params.ClearOverlayResetStep("overlay-keep"))
	return r
}

func (n nodeComponents) planDrain() (r runbook) {
	r.addPlanningChecks(n.drain.Outage.PrecheckEviction, n.drain.Outage.PrecheckCapacity)
	r.addSteps(n.drain.CordonAndEvictStep())
	return r
}

func (n nodeComponents) planUncordon() (r runbook) {
	r.addSteps(n.kube.UncordonStep())
	return r
}

// noOpStep returns a step that only shows why there is nothing to do.
func noOpStep(id, why string) lifecycle.Step {
	return lifecycle.Step{
		ID: id, Effect: lifecycle.Read, Summary: "nothing: " + why, Do: func(context.Context) error { return nil },
	}
}
