package ncn

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/staticpod"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// This file adds the files of a node's static pods to its backup, and lists those that a new
// system would lack (I24).

// readPodFiles completes the record of the plan's backup. An unreachable node keeps its last set.
func (r *factReader) readPodFiles(ctx context.Context) error {
	f := r.facts
	if !r.site.keepsPodFiles(f.Node) || f.rebuildsUnreachable() || f.Finishes {
		return nil
	}
	earlier, err := r.readEarlierPodFiles(ctx)
	if err == nil {
		f.Record.StaticPods, err = r.findPodFiles(ctx, earlier)
	}
	return err
}

// readEarlierPodFiles returns the set of this installation's last backup, or else of its restore.
func (r *factReader) readEarlierPodFiles(ctx context.Context) (staticpod.Set, error) {
	last, restored := r.files.Last, r.inspected.Mark.Source
	switch {
	case last.Installation == r.inspected.Installed:
		return last.StaticPods, nil
	case !r.files.OnNode, restored == NoFiles:
		return staticpod.Set{}, nil
	case slices.Contains(r.files.BackupPrefixes(), restored):
		return r.newBackup().ReadStaticPods(ctx, restored)
	}
	return last.StaticPods, nil
}

func (r *factReader) findPodFiles(ctx context.Context, earlier staticpod.Set) (staticpod.Set, error) {
	b := r.newBackup()
	b.Record.Paths = r.facts.Record.Paths
	q := staticpod.Query{Machine: r.newMachine(), MaySaveKeys: !b.RefusesKeys, Covers: b.Covers, Earlier: earlier}
	return staticpod.Find(ctx, q)
}

// readRestoredPodFiles finds out which of these files the new system gets.
func (r *factReader) readRestoredPodFiles(ctx context.Context) (err error) {
	f := r.facts
	switch {
	case !r.site.keepsPodFiles(f.Node):
	case f.Source == f.Backup:
		f.RestoredPods = f.Record.StaticPods
	case f.Source == CurrentFiles:
		f.RestoredPods, err = r.newBackup().ReadStaticPods(ctx, r.inspected.Mark.Source)
	default:
		f.RestoredPods, err = r.newBackup().ReadStaticPods(ctx, f.Source)
	}
	return err
}

func findLostPodFiles(r *factReader) (all []finding) {
	f := r.facts
	if !r.erases() {
		return nil
	}
	mounts, _ := f.keptMounts()
	needed := maps.Collect(maps.All(f.RestoredPods.Files))
	maps.Copy(needed, f.Record.StaticPods.Files)
	for _, name := range slices.Sorted(maps.Keys(needed)) {
		class := cmp.Or(f.RestoredPods.Files[name], needed[name])
		isKept := slices.ContainsFunc(mounts, func(m disk.Mount) bool {
			return strings.HasPrefix(name+"/", m.Target+"/")
		})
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

// checkPodFilesUnchanged refuses a node whose static pods need other files than its backup has.
func (r *factReader) checkPodFilesUnchanged(ctx context.Context) error {
	f := r.facts
	if !r.site.keepsPodFiles(f.Node) || f.rebuildsUnreachable() || step.MayHaveActed(ctx, stepid.Wipe) {
		return nil
	}
	now, err := r.findPodFiles(ctx, f.Record.StaticPods)
	if name := now.FirstDifference(f.Record.StaticPods); err == nil && name != "" {
		return lifecycle.Precondition.Errorf("the static pods have changed since the plan was made (%s); "+
			"continue the job for a new backup", name)
	}
	return err
}
