package ncn

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/disk"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
	"github.com/ncnkit/lifecycle/ncn/internal/staticpod"
	"github.com/ncnkit/lifecycle/ncn/internal/unsaved"
	"github.com/ncnkit/lifecycle/ncn/internal/volume"
)

// This file finds the files that are neither backed up, nor disposable, nor part of another loss
// (invariant I24).

// unknownData is the subject of the loss for an incomplete or missing scan.
const unknownData = "unknown"

// listRestoredPaths returns the site's backup paths that the new installation gets back. An older
// backup is missing the paths that were configured later.
func (t target) listRestoredPaths(ctx context.Context, plan recoveryFacts) ([]string, error) {
	if plan.Source == plan.Backup || len(plan.Record.Paths) == 0 {
		return plan.Record.Paths, nil
	}
	record, err := t.newBackup().ReadRecord(ctx, plan.Source)
	if err != nil {
		return nil, err
	}

	older := files.Backup{Record: record}
	current := t.plannedBackup(plan)
	return slices.DeleteFunc(slices.Concat(record.Paths, plan.Record.Paths), func(name string) bool {
		name = path.Join("/", name)
		return !older.Covers(name) || !current.Covers(name)
	}), nil
}

// tryFindVolumes is findVolumes for a routine backup, which must work while Kubernetes is down. The
// volumes then count as unsaved files, so at worst a later rebuild needs consent for them.
func (t target) tryFindVolumes(ctx context.Context, node kubenode.Facts) (volumes []volume.Volume) {
	if !node.WasRead {
		return nil
	}
	volumes, _ = readWithTimeout(ctx, func(ctx context.Context) ([]volume.Volume, error) {
		return t.findVolumes(ctx, node.Labels, nil)
	})
	return volumes
}

// listCoveredPaths returns the restored paths, and those that another rule is responsible for.
func (e evidence) listCoveredPaths(restored []string, volumes []volume.Volume) []string {
	f := e.facts
	covered := map[string]bool{}
	add := func(names ...string) {
		for _, name := range names {
			covered[path.Join("/", name)] = true
		}
	}
	add(e.site.layoutOf(f.Node).Paths...)
	add(restored...)

	for _, v := range volumes {
		add(v.Path())
	}

	data, state := f.keptMounts()
	add(disk.Targets(slices.Concat(data, state))...)
	for _, c := range f.Contents.Survey.Data {
		if path.IsAbs(c.Name) {
			add(c.Name)
		}
	}

	for name, class := range f.Record.StaticPods.Files {
		if class != staticpod.Dir {
			add(name)
		}
	}
	if f.Node.Role == lifecycle.Master && !e.site.ExternalEtcd { // The other members have the data.
		add("/var/lib/etcd", f.Record.StaticPods.EtcdData)
	}

	delete(covered, "/") // An empty name joins to "/".
	return slices.Sorted(maps.Keys(covered))
}

// recordedScan returns the part of the scan in an unreachable node's last backup that still
// applies.
func (t target) recordedScan(ctx context.Context, isRebuildUnfinished bool) unsaved.Report {
	p := t.permit
	report := t.files.Last.Unsaved
	isNewerThanPermit := report.Backup > p.Record.Prefix // prefixes sort by time
	if isNewerThanPermit || !p.MayHaveErased(t.id) || t.installer().isRefused(ctx, p.Run) {
		return report
	}
	isErased := p.Stage == permit.Spent || p.HasWiped()
	if isErased && isRebuildUnfinished {
		return unsaved.Report{Complete: true}
	}

	// The locations may be intact, or the new installation may have filled them again. The skipped
	// volumes and partitions have their own rules for that.
	report.Scope = unsaved.Scope{}
	return report
}

// findUnsavedFiles returns one loss per location. These losses have no parts, so an acceptance
// also covers the files that are added to its location later.
func findUnsavedFiles(e evidence) (all []finding) {
	report := e.facts.Unsaved
	if report == nil {
		return nil
	}

	isDead := e.facts.rebuildsUnreachable()
	for _, l := range report.Locations {
		all = append(all, describeLocation(l, isDead))
	}

	switch {
	case report.Complete:
	case isDead:
		all = append(all, finding{
			subject:     unknownData,
			description: "the node may have unsaved files, because its last backup has no complete scan of its disk",
			remedy:      "repair the node, or accept the loss",
		})
	default:
		all = append(all, finding{
			subject:     unknownData,
			description: "the node may have more unsaved files, because its disk scan failed or exceeded a limit",
			remedy:      "check for I/O errors and hung mounts, or declare very large directories disposable",
		})
	}
	return all
}

// findAcceptedLocations lists the accepted locations that no other rule reports. Files come and go,
// so accepting a location that has become empty is not an error.
func findAcceptedLocations(e evidence) (all []finding) {
	if e.facts.Unsaved == nil && e.facts.Rescue == nil {
		return nil
	}
	for _, name := range e.spec.consent().acceptedSubjects(lossData) {
		isLocation := path.IsAbs(name) && name == unsaved.LocationOf(name)
		if isLocation || name == unknownData {
			all = append(all, finding{subject: name, description: "its files, if any, are erased", isAvoided: true})
		}
	}
	return all
}

func describeLocation(l unsaved.Location, isDead bool) finding {
	found := finding{subject: l.Path}
	found.remedy = "move the data to a kept disk, back up the path (for a database, its dumps), " +
		"declare it disposable, or accept the loss"

	size := disk.FormatSize(l.Bytes)
	largest := path.Join(l.Path, l.Largest)
	switch l.Files {
	case 0:
		found.description = l.Path + " may hold files that are not restored"
	case 1:
		found.description = fmt.Sprintf("the file %s (%s) is erased", largest, size)
	default:
		found.description = fmt.Sprintf("%d files (%s) are erased, such as %s", l.Files, size, largest)
	}

	if isDead {
		found.description += ", according to the last backup"
		found.remedy = "repair the node, declare the path disposable, or accept the loss"
	}
	return found
}
