package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/hostservice"
	"github.com/ncnkit/lifecycle/ncn/internal/unsaved"
	"github.com/ncnkit/lifecycle/ncn/internal/volume"
)

// planFilesOfNewSystem plans the backup of a wipe or a rebuild, and what is restored afterwards.
func (p *planner) planFilesOfNewSystem(ctx context.Context) (err error) {
	f := &p.facts
	if err := p.readHostDatabases(ctx); err != nil {
		return err
	}
	if err := p.planBackupBeforeErasing(ctx); err != nil {
		return err
	}

	if err := p.readPodFiles(ctx); err != nil {
		return err
	}
	f.RestoredPods, err = p.target().readRestoredPodFiles(ctx, f.recoveryFacts)
	if err != nil {
		return err
	}

	if err := p.readUnrestoredVolumes(ctx); err != nil {
		return err
	}
	if err := p.readSavedPaths(ctx); err != nil {
		return err
	}
	if err := p.readInconsistentCopies(ctx); err != nil {
		return err
	}
	return p.target().checkBackupFitsNewSystem(f.Record)
}

// readHostDatabases stores the node's declared databases. Call it after readBackupState.
func (p *planner) readHostDatabases(ctx context.Context) (err error) {
	p.facts.WasUnfinished = p.files.IsRebuildUnfinished()
	p.facts.Databases, err = p.target().readHostDatabases(ctx)
	return err
}

// dropUndeclaredUnitsIfNoFiles keeps a compromised system from choosing the units that are started
// or checked on the new one. It applies to a rebuild that restores no files, and to the later
// operations that finish such a rebuild.
func (p *planner) dropUndeclaredUnitsIfNoFiles(ctx context.Context) (err error) {
	f := &p.facts
	if len(hostservice.ListRunning(f.Databases)) == 0 && f.ServiceBaseline == nil {
		return nil
	}

	// Only the node's mark records the choice of a separate restore.
	id := p.inspected
	if p.spec.Op == OpPostRebuildKube { // It does not inspect the node for any other purpose.
		id, err = p.target().machine.Inspect(ctx)
		if err != nil {
			return err
		}
	}

	hadNoFiles := p.files.Source == NoFiles || id.Mark.Source == NoFiles
	continuesWithoutFiles := f.WasUnfinished && hadNoFiles
	if f.Source == NoFiles || continuesWithoutFiles {
		f.Databases = hostservice.WithDeclaredUnitsOnly(f.Databases)
		f.Record.Databases = hostservice.WithDeclaredUnitsOnly(f.Record.Databases)
		if f.ServiceBaseline != nil { // nil would fall back to the lock's baseline
			f.ServiceBaseline = new(hostservice.Baseline)
		}
	}
	return nil
}

// readBackupState stores where the node's files are.
func (p *planner) readBackupState(ctx context.Context) (err error) {
	if err := p.target().checkConfiguredPaths(); err != nil {
		return err
	}
	p.files, err = p.target().locateFiles(ctx)
	return err
}

func (p *planner) newBackupPlanner() backupPlanner {
	f := p.facts
	return backupPlanner{
		target: p.target(), spec: p.spec, planned: f.Planned, finishes: f.Finishes,
		nextImage: f.NextBoot.Image, kube: f.Kube, contents: f.Contents, osds: f.OSDs, mirror: f.Mirror,
		databases: f.Databases, note: f.Note, hasNote: p.hasReadNote,
	}
}

func (p *planner) setBackupPlan(plan backupPlan) {
	f := &p.facts
	f.Backup = plan.prefix
	f.Newest = plan.newest
	f.Record = plan.record
	f.Source = plan.source
	f.SourceIsChosen = plan.isChosen
	f.NeedsRestore = plan.needsRestore
	p.files = plan.files
	if plan.question != nil {
		p.open.Backup = plan.question
	}
}

func (p *planner) planBackupBeforeErasing(ctx context.Context) error {
	plan, err := p.newBackupPlanner().planBeforeErasing(ctx, p.spec.consent().Backup)
	p.setBackupPlan(plan)
	return err
}

func (p *planner) selectBackupToRestore(ctx context.Context) error {
	plan, err := p.newBackupPlanner().planRestore(ctx)
	p.setBackupPlan(plan)
	return err
}

// readPodFiles adds the static pods to the record of the plan's backup. An unreachable node keeps
// those of its last backup.
func (p *planner) readPodFiles(ctx context.Context) error {
	f := &p.facts
	t := p.target()
	if !p.site.keepsPodFiles(f.Node) || f.rebuildsUnreachable() || f.Finishes {
		return nil
	}

	earlier, err := t.readEarlierPodFiles(ctx)
	if err != nil {
		return err
	}
	f.Record.StaticPods, err = t.findPodFiles(ctx, f.Record.Paths, earlier)
	return err
}

// readUnsavedFiles scans a node that the plan erases. For an unreachable node, it uses the scan
// result in the last backup.
func (p *planner) readUnsavedFiles(ctx context.Context) error {
	f := &p.facts
	t := p.target()
	if !t.isReachable() {
		f.Record.Unsaved = t.recordedScan(ctx, f.Lock != nil && f.Lock.Rebuilds)
	}
	scope := p.site.newScanScope()
	if scope.SkipsEverything() {
		return nil
	}

	restored, err := t.listRestoredPaths(ctx, f.recoveryFacts)
	if err != nil {
		return err
	}
	scope.Covered = p.evidence().listCoveredPaths(restored, p.volumes)
	if !t.isReachable() {
		f.Unsaved = new(f.Record.Unsaved.Rescope(scope))
		return nil
	}

	report, err := unsaved.Scan(ctx, t.machine, scope)
	if err != nil {
		return err
	}
	f.Unsaved = &report
	f.Record.Unsaved = unsaved.Report{Scope: scope}
	return nil
}

// readUnrestoredVolumes stores the volumes that are only in the backup of a partially rebuilt node,
// if an operator has chosen other files for that node.
func (p *planner) readUnrestoredVolumes(ctx context.Context) (err error) {
	f := &p.facts
	t := p.target()
	hasOtherFiles := f.SourceIsChosen && f.Source != t.files.Source
	if !hasOtherFiles || !t.isReachable() || t.files.OnNode || f.Node.Role == lifecycle.Storage {
		return nil
	}

	p.unrestored, err = t.findUnrestoredVolumes(ctx, f.Kube.Labels, t.plannedBackup(f.recoveryFacts))
	p.volumes = slices.DeleteFunc(p.volumes, func(v volume.Volume) bool {
		return slices.ContainsFunc(p.unrestored, func(u volume.Volume) bool { return u.Name == v.Name })
	})
	return err
}

func (p *planner) readVolumesAwaitingRestore(ctx context.Context) (err error) {
	f := &p.facts
	t := p.target()
	p.unrestored, err = t.findVolumesAwaitingRestore(ctx, f.Kube.Labels, t.plannedBackup(f.recoveryFacts))
	return err
}

// readSavedPaths stores the paths in the older backup that the plan restores.
func (p *planner) readSavedPaths(ctx context.Context) (err error) {
	if p.evidence().needsSavedPaths() {
		p.savedPaths, err = p.target().newBackup().ListPaths(ctx, p.facts.Source)
	}
	return err
}

// readLiveDataToReplace records which running services' data a separate restore would replace.
func (p *planner) readLiveDataToReplace(ctx context.Context) (err error) {
	if len(p.facts.Databases) > 0 {
		p.facts.ReplacesLiveData, err = p.newBackup().FindLiveDataToReplace(ctx)
	}
	return err
}

// readInconsistentCopies stores the directories that the plan restores from a copy that was taken
// while they were in use.
func (p *planner) readInconsistentCopies(ctx context.Context) (err error) {
	f := &p.facts
	b := p.newBackup()
	if f.Source == f.Backup {
		return nil
	}
	f.Inconsistent, err = b.ReadRecordedUse(ctx, f.Source)
	if len(f.Inconsistent) > 0 {
		f.LastConsistent = b.FindConsistent(ctx, p.files.BackupPrefixes(), f.Inconsistent)
	}
	return err
}
