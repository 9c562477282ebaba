package ncn

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/staticpod"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// This file adds the files of a node's static pods to its backup and lists those that a new
// installation would be missing (invariant I24).

// readEarlierPodFiles returns the static pods in this installation's last backup, or else in the
// backup that it was restored from.
func (t target) readEarlierPodFiles(ctx context.Context) (staticpod.Set, error) {
	last := t.files.Last
	restored := t.id.Mark.Source
	switch {
	case last.Installation == t.id.Installed:
		return last.StaticPods, nil
	case !t.files.OnNode || restored == NoFiles:
		return staticpod.Set{}, nil
	case slices.Contains(t.files.BackupPrefixes(), restored):
		return t.newBackup().ReadStaticPods(ctx, restored)
	}
	return last.StaticPods, nil
}

// findPodFiles returns the node's static pods and the files that they need. paths are the extra
// paths of the backup.
func (t target) findPodFiles(ctx context.Context, paths []string, earlier staticpod.Set) (staticpod.Set, error) {
	b := t.newBackup()
	b.Record.Paths = paths
	q := staticpod.Query{Machine: t.machine, MaySaveKeys: !b.RefusesKeys, Covers: b.Covers, Earlier: earlier}
	return staticpod.Find(ctx, q)
}

// readRestoredPodFiles returns the static pods and files that the new installation gets back.
func (t target) readRestoredPodFiles(ctx context.Context, plan recoveryFacts) (staticpod.Set, error) {
	switch {
	case !t.site.keepsPodFiles(t.node):
		return staticpod.Set{}, nil
	case plan.Source == plan.Backup:
		return plan.Record.StaticPods, nil
	case plan.Source == CurrentFiles:
		return t.newBackup().ReadStaticPods(ctx, t.id.Mark.Source)
	}
	return t.newBackup().ReadStaticPods(ctx, plan.Source)
}

// checkPodFilesUnchanged returns an error if the node's static pods need files other than those in
// the record.
func (t target) checkPodFilesUnchanged(ctx context.Context, record files.Record) error {
	if !t.site.keepsPodFiles(t.node) || t.rebuildsUnreachable() || step.MayHaveActed(ctx, stepid.Wipe) {
		return nil
	}
	current, err := t.findPodFiles(ctx, record.Paths, record.StaticPods)
	if err != nil {
		return err
	}
	if name := current.FirstDifference(record.StaticPods); name != "" {
		return lifecycle.Precondition.Errorf("the static pods have changed since the plan was made (%s); "+
			"continue the job for a new backup", name)
	}
	return nil
}

func findLostPodFiles(e evidence) (all []finding) {
	f := e.facts
	if !e.erases() {
		return nil
	}

	mounts, _ := f.keptMounts()
	needed := maps.Collect(maps.All(f.RestoredPods.Files))
	maps.Copy(needed, f.Record.StaticPods.Files)

	for _, name := range slices.Sorted(maps.Keys(needed)) {
		class := cmp.Or(f.RestoredPods.Files[name], needed[name])
		isKept := disk.IsOnAny(mounts, name)
		// Keys that cannot be saved may be newer than those of a backup.
		isRestored := f.RestoredPods.Files[name].IsSaved() && needed[name] != staticpod.Keys
		if needed[name] == staticpod.Dir {
			isRestored = f.RestoredPods.Restores(name)
		}
		if needed[name] == staticpod.Keys {
			class = staticpod.Keys
		}

		if !isKept && !isRestored && class != staticpod.Default {
			description, remedy := class.DescribeLoss(name)
			all = append(all, finding{subject: name, description: description, remedy: remedy})
		}
	}
	return all
}
