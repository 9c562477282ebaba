package ncn

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/hostservice"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// This file has the steps that stop the databases of [Site.BackupServices] while their data is
// saved, restored or mounted, and that start them again.

// stopDatabasesAndSave adds the last backup before the node is erased. The stop does not count as a
// change to the node, because finallyRestartDatabases undoes it.
func (n nodeComponents) stopDatabasesAndSave(r *runbook) {
	if n.wasReachable() {
		r.addPlanningChecks(n.files.CheckDatabasesCanBeSaved)
		r.addNonModifyingSteps(n.stopDatabasesSteps(stepid.StopForBackup, n.machine.CheckSameBoot)...)
	}
	save := n.backupBeforeErasing
	save.Precondition = step.ChainChecks(save.Precondition, r.recheckEncryption)
	r.addNonModifyingSteps(save)
}

// finallyRestartDatabases starts the databases again if the run ends while the old system is
// intact. mayHaveErased reports whether the run may have started to erase it.
func (n nodeComponents) finallyRestartDatabases(r *runbook, mayHaveErased func(context.Context) bool) {
	if !n.wasReachable() {
		return
	}
	n.finallyStartDatabasesIf(r, func(ctx context.Context) bool {
		if !step.MayHaveActed(ctx, stepid.StopForBackup) || mayHaveErased(ctx) {
			return false
		}
		if !step.MayHaveTakenDown(ctx) {
			return true
		}
		id, err := n.machine.Inspect(ctx)
		return err == nil && id.Installed == r.facts.Installed && !id.Stopping
	})
}

// mayHaveWiped reports whether the run's wipe may have written to a disk.
func (n nodeComponents) mayHaveWiped(ctx context.Context) bool {
	if step.Succeeded(ctx, stepid.Wipe) {
		return true
	}
	return lifecycle.StepBegan(ctx, stepid.Wipe) && n.disks.MayHaveErased(ctx)
}

// finallyStartDatabasesIf adds the final step that starts the stopped databases. It adds nothing on
// a node that is waiting for its files, because an empty database must not accept writes.
func (n nodeComponents) finallyStartDatabasesIf(r *runbook, isDue func(context.Context) bool) {
	databases := n.files.Databases
	if len(databases) == 0 || n.recovery.NeedsRestore {
		return
	}
	r.addFinally(skipUnless(lifecycle.Step{
		ID: stepid.FinalServices, Effect: lifecycle.Idempotent, Timeout: step.SettleTimeout,
		Summary:      "if the job ends early, restart " + joinUnits(databases) + " unless their data was changed",
		Help:         "Check the service's log on the node, and start the service.",
		Precondition: n.machine.CheckIdentity,
		Do:           n.files.RestartDatabases,
	}, isDue))
	r.verifications = append(r.verifications, stepid.FinalServices) // a failure keeps the node out of service
}

// stopDatabasesForRestore adds the stop before a restore. A node that has its files is checked
// first, so that a refusal leaves its databases running.
func (n nodeComponents) stopDatabasesForRestore(r *runbook, mayRestore step.Check) {
	if !n.files.RestoresFromArchive() {
		return
	}
	if n.files.Installs {
		r.addSteps(n.stopDatabasesSteps(stepid.StopForRestore, n.machine.CheckIdentity)...)
		return
	}

	r.addSteps(n.stopDatabasesSteps(stepid.StopForRestore, mayRestore)...)
	n.finallyStartDatabasesIf(r, func(ctx context.Context) bool {
		if !step.MayHaveActed(ctx, stepid.StopForRestore) || step.Succeeded(ctx, stepid.Restore) {
			return false
		}
		id, err := n.machine.Inspect(ctx)
		return err == nil && id.Mark.Stage != files.Restoring
	})
}

// mountKeptDisks mounts the kept disks on a new installation, and then starts the databases, whose
// data may be there. The image may have started a database on the directory that a mount hides.
func (n nodeComponents) mountKeptDisks(r *runbook) {
	mounts, _ := r.facts.keptMounts()
	steps := disk.MountSteps(n.machine, mounts, r.spec.consent().acceptedSubjects(lossMount))
	if len(steps) == 0 {
		return
	}
	steps[0].Precondition = step.ChainChecks(steps[0].Precondition, step.SkipRestInDryRun,
		func(ctx context.Context) error { return n.checkMountsHideNothingInUse(ctx, mounts) })

	r.addSteps(n.stopDatabasesSteps(stepid.StopForMounts, n.machine.CheckIdentity)...)
	r.addSteps(steps...)
	r.addSteps(n.startDatabasesSteps()...)
}

func (n nodeComponents) checkMountsHideNothingInUse(ctx context.Context, mounts []disk.Mount) error {
	missing, err := findMissingMounts(ctx, n.machine, mounts) // a mounted share may hang
	if err != nil {
		return err
	}
	uses, err := hostservice.FindUses(ctx, n.machine, disk.Targets(missing))
	if err != nil {
		return err
	}
	return n.files.RefuseUses(uses)
}

// stopDatabasesSteps returns the step that stops the databases, or nil if the node has none.
func (n nodeComponents) stopDatabasesSteps(id string, before step.Check) []lifecycle.Step {
	databases := n.files.Databases
	if len(databases) == 0 {
		return nil
	}

	// The other stops end a database whose data is about to be replaced.
	needsData := id == stepid.StopForBackup && !n.recovery.NeedsRestore
	return []lifecycle.Step{{
		ID: id, Effect: lifecycle.Idempotent, Timeout: step.BackupTimeout,
		Summary:      "stop " + joinUnits(databases),
		Help:         "Check the service's log on the node.",
		Precondition: before,
		Do:           func(ctx context.Context) error { return n.files.StopDatabases(ctx, needsData) },
	}}
}

// startDatabasesSteps returns the step that starts the databases on their restored data, or nil if
// the node has none. A database that does not start is left to the check, which can be waived.
func (n nodeComponents) startDatabasesSteps() []lifecycle.Step {
	databases := n.files.Databases
	if len(databases) == 0 {
		return nil
	}
	return []lifecycle.Step{{
		ID: "start-services", Effect: lifecycle.Idempotent, Timeout: step.BackupTimeout,
		Summary:      "start " + joinUnits(databases) + " again",
		Help:         "Check the node's file systems.",
		Precondition: n.machine.CheckIdentity,
		Do: func(ctx context.Context) error {
			if err := hostservice.FixOwners(ctx, n.machine, databases); err != nil {
				return err
			}
			_, err := hostservice.Start(ctx, n.machine, databases)
			if errors.As(err, new(*lifecycle.ExitError)) {
				lifecycle.SetStepWarning(ctx, err.Error())
				return nil
			}
			return err
		},
	}}
}

// addsHostDatabasesCheck reports whether the runbook has a place for the check host-services. A
// separate restore has one, unless its databases have to wait for the kept disks.
func (r *runbook) addsHostDatabasesCheck() bool {
	if r.spec.Op == OpRestore {
		return !r.databasesAwaitMounts()
	}
	return slices.Contains(r.placed, string(Return))
}

// databasesAwaitMounts reports whether mountKeptDisks starts the databases, instead of the restore.
func (p *procedure) databasesAwaitMounts() bool {
	return len(p.newBackup().Kept) > 0 && !p.facts.HasKeptMounts
}

func joinUnits(databases []hostservice.Database) string {
	return strings.Join(hostservice.ListUnits(databases), ", ")
}
