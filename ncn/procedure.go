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

func (r *runbook) checkAtPlanning(checks ...step.Check) { r.checks = append(r.checks, checks...) }
func (r *runbook) addSteps(steps ...lifecycle.Step)     { r.steps = append(r.steps, steps...) }
func (r *runbook) addFinally(steps ...lifecycle.Step)   { r.finally = append(r.finally, steps...) }

// lazyRunbook delays building the components of a node until the runbook is needed, which is after the facts were read.
func lazyRunbook[T any](parts func() T, write func(T) runbook) func() runbook {
	return func() runbook { return write(parts()) }
}

func allRoles() []lifecycle.Role {
	return []lifecycle.Role{lifecycle.Master, lifecycle.Storage, lifecycle.Worker}
}

// selectProcedure returns the procedure of the spec's operation for the node.
func (p *planner) selectProcedure() (procedure, error) {
	if p.facts.UpToDate {
		return p.addSiteSteps(p.upToDateProcedure()), nil
	}
	if proc := p.procedureFor(p.facts.Node.Role); proc.runbook != nil {
		return p.addSiteSteps(proc), nil
	}
	var roles []string
	for _, role := range allRoles() {
		if p.procedureFor(role).runbook != nil {
			roles = append(roles, string(role)+"s")
		}
	}
	return procedure{}, lifecycle.Precondition.Errorf("the node is a %s node, and the operation %s is for %s",
		p.facts.Node.Role, p.spec.Op, strings.Join(roles, " and "))
}

// procedureFor returns the zero procedure if the operation is not for the role.
func (p *planner) procedureFor(role lifecycle.Role) procedure {
	byRole := map[lifecycle.Role]func() procedure{
		lifecycle.Worker: p.workerProcedure, lifecycle.Master: p.masterProcedure, lifecycle.Storage: p.storageProcedure,
	}
	if byRole[role] == nil {
		return procedure{}
	}
	if proc := byRole[role](); proc.runbook != nil {
		return proc
	}
	if p.spec.Op.isRestart() {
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
			reads:   []step.Check{r.readIdentity, r.readFiles, r.readClusterState, r.planBackup},
			runbook: lazyRunbook(p.newNode, node.planBackup),
		}
	case op == OpRestore:
		return procedure{
			needs:   []string{viaExec, viaBackups},
			reads:   []step.Check{r.readIdentity, r.readFiles, r.planRestore},
			runbook: lazyRunbook(p.newNode, node.planRestore),
		}
	case op == OpSetBootParameters:
		return procedure{needs: []string{viaBSS}, runbook: lazyRunbook(p.newNode, node.planSetBootParameters)}
	case op == OpDisarm:
		return procedure{
			needs:   []string{viaBSS},
			reads:   []step.Check{r.findInterruptedRun},
			runbook: lazyRunbook(p.newNode, node.planDisarm),
		}
	case op == OpValidate: // its transports depend on the suites
		return procedure{
			optional: []string{viaChecks},
			reads:    []step.Check{r.checkPoweredOn},
			runbook:  lazyRunbook(p.newNode, node.planValidate),
		}
	case op == OpPostRebuild && inKube:
		return procedure{
			needs:   []string{viaBSS},
			reads:   []step.Check{r.readDocs},
			runbook: lazyRunbook(p.newNode, node.planPostRebuild),
		}
	case op == OpUncordon && inKube:
		return procedure{needs: []string{viaKube}, runbook: lazyRunbook(p.newNode, node.planUncordon)}
	}
	return procedure{}
}

// rebuildReads returns the reads of a rebuild, with those of the node's role in the middle.
func (r *factReader) rebuildReads(ofRole ...step.Check) []step.Check {
	return slices.Concat([]step.Check{
		r.checkNotSelf, r.readDocs, r.readNodeToRebuild, r.selectRollbackImage, r.readBootParams, r.detectFinishOnly,
		r.skipIfFinishOnly(r.selectDisks),
	}, ofRole, []step.Check{r.planBackupBeforeErasing, r.planHostKey})
}

// wipeReads is rebuildReads for a wipe.
func (r *factReader) wipeReads(ofRole ...step.Check) []step.Check {
	return slices.Concat([]step.Check{r.checkNotSelf, r.readIdentity, r.selectDisks, r.readFiles, r.readBootParams},
		ofRole, []step.Check{r.planBackupBeforeErasing, r.planHostKey})
}

// selectRebuildRunbook selects the runbook of a rebuild by the state of the node.
func selectRebuildRunbook[T any](p *planner, parts func() T, answers, unreachable, finish func(T) runbook) func() runbook {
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

// withoutDryRunAfter skips, in a dry run, the checks of all steps after the given one, because the node answers only after that step.
func (r runbook) withoutDryRunAfter(id string) runbook {
	later := r.steps[slices.Index(stepIDs(r.steps), id)+1:]
	for _, steps := range [][]lifecycle.Step{later, r.finally} {
		for i, s := range steps {
			steps[i].Precondition = step.All(step.EndDryRun, s.Precondition)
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
func (n node) identifyByBMCStep() lifecycle.Step {
	return n.bmc.IdentifyStep(n.returnGate.Inventory, n.state.Record.UUID)
}

// armWhileOffStep arms a node whose disks no wipe has checked. The checks in before run first.
func (n node) armWhileOffStep(before ...step.Check) lifecycle.Step {
	arm := n.params.ArmStep()
	arm.Precondition = step.All(step.EndDryRun, step.All(before...), n.bmc.CheckOff)
	return arm
}

func (n node) planBackup() (r runbook) {
	r.addSteps(n.machine.IdentifyStep())
	r.addSteps(n.files.BackupStep())
	return r
}

func (n node) planRestore() (r runbook) {
	r.addSteps(n.machine.IdentifyStep())
	r.addSteps(n.files.RestoreSteps()...)
	if n.machine.Node.Role == lifecycle.Master {
		r.addSteps(controlplane.LoadKeysStep(n.machine))
	}
	return r
}

func (n node) planSetBootParameters() (r runbook) {
	r.addSteps(n.params.SetStep())
	return r
}

func (n node) planDisarm() (r runbook) {
	r.addSteps(n.params.DisarmStep("disarm"))
	return r
}

func (n node) planValidate() (r runbook) {
	n.addValidation(&r)
	return r
}

// addValidation adds no step to a rebuild without tests.
func (n node) addValidation(r *runbook) {
	if n.tests != nil {
		r.checkAtPlanning(n.tests.CheckTransports)
		r.addSteps(n.tests.Step())
	}
}

func (n node) planPostRebuild() (r runbook) {
	r.addSteps(n.docs.Steps()...)
	r.addSteps(n.params.DisarmStep("disarm"))
	r.addSteps(n.params.KeepOverlayStep("overlay-keep"))
	return r
}

func (n node) planDrain() (r runbook) {
	r.checkAtPlanning(n.drain.Outage.PrecheckEviction, n.drain.Outage.PrecheckCapacity)
	r.addSteps(n.drain.Step())
	return r
}

func (n node) planUncordon() (r runbook) {
	r.addSteps(n.kube.UncordonStep())
	return r
}

// noOpStep returns a step that only shows why there is nothing to do.
func noOpStep(id, why string) lifecycle.Step {
	return lifecycle.Step{
		ID: id, Effect: lifecycle.Read, Summary: "nothing: " + why, Do: func(context.Context) error { return nil },
	}
}
