package files

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/ncn/internal/hostservice"
	"github.com/ncnkit/lifecycle/ncn/internal/staticpod"
)

// This file keeps a rebuild from saving or restoring a directory that a host database is using.
// Comparing files is not enough, because a database may write its data only when it shuts down.

// ServiceWaiver is the prefix of the waiver for a unit's open files and its unclean stop.
const ServiceWaiver = "service:"

// unknownUnit stands for the processes outside any service in the name of a waiver.
const unknownUnit = "unknown"

// CheckDatabasesCanBeSaved returns an error if stopping the declared databases would not yield a
// backup that restores them. It runs before the node is disrupted.
func (b Backup) CheckDatabasesCanBeSaved(ctx context.Context) error {
	databases, err := hostservice.ReadStatus(ctx, b.Machine, b.Databases)
	if err != nil {
		return err
	}
	for _, s := range databases {
		if err := b.checkHasUnit(s); err != nil {
			return err
		}
		// Kept disks are mounted only after the restore.
		s.Mounts = slices.DeleteFunc(s.Mounts, b.isOnKeptDisk)
		if err := b.checkReplaceable(s, b.extraPaths()); err != nil {
			return err
		}
	}
	return b.checkUnused(ctx, b.extraPaths(), databases)
}

// CheckDatabasesCanBeRestored is the equivalent of CheckDatabasesCanBeSaved for a restore.
func (b Backup) CheckDatabasesCanBeRestored(ctx context.Context) error {
	paths, err := b.ReadExtraPaths(ctx)
	if err != nil {
		return err
	}
	databases, err := hostservice.ReadStatus(ctx, b.Machine, b.Databases)
	if err != nil {
		return err
	}
	for _, s := range databases {
		if err := b.checkReplaceable(s, paths); err != nil {
			return err
		}
	}
	return b.checkUnused(ctx, paths, databases)
}

// StopDatabases stops the declared databases. A unit that was killed or has failed may not have
// saved its data. That is an error if needsData is true and the unit is not waived, otherwise a
// warning.
func (b Backup) StopDatabases(ctx context.Context, needsData bool) error {
	var tolerated []string
	for _, s := range b.Databases {
		killed, err := hostservice.Stop(ctx, b.Machine, s)
		if err != nil {
			return err
		}
		for _, unit := range killed {
			if needsData && !b.isWaived(unit) && !b.isWaived(s.Unit) {
				waiver := ServiceWaiver + unit
				refusal := lifecycle.Precondition.Errorf(
					"%s was killed or failed while it was stopping, and may not have saved its data; check the data "+
						"and its log, and raise its TimeoutStopSec or its container's stop timeout if it was too slow "+
						"(a service that never stops cleanly can be waived as %s)", unit, waiver)
				return lifecycle.WrapOption(refusal, "Spec.Waive["+waiver+"]")
			}
		}
		tolerated = append(tolerated, killed...)
	}

	warnOfKilled(ctx, tolerated)
	return nil
}

// RestartDatabases undoes StopDatabases. It warns of killed units, because an interrupted stop has
// not reported them.
func (b Backup) RestartDatabases(ctx context.Context) error {
	killed, err := hostservice.Start(ctx, b.Machine, b.Databases)
	if err != nil {
		return err
	}
	warnOfKilled(ctx, killed)
	return nil
}

func warnOfKilled(ctx context.Context, units []string) {
	if len(units) > 0 {
		lifecycle.SetStepWarning(ctx, fmt.Sprintf("%.500s did not stop cleanly", strings.Join(units, ", ")))
	}
}

// CheckSavedPathsUnused returns an error unless the declared databases are stopped, and no
// other service is using a path of the new backup.
func (b Backup) CheckSavedPathsUnused(ctx context.Context) error {
	if !b.Machine.WasReachable() || lifecycle.InDryRun(ctx) {
		return nil
	}
	return b.checkStoppedAndUnused(ctx, b.extraPaths())
}

// checkRestoredPathsUnused is the equivalent of CheckSavedPathsUnused for a restore.
func (b Backup) checkRestoredPathsUnused(ctx context.Context) error {
	paths, err := b.ReadExtraPaths(ctx)
	if err != nil {
		return err
	}
	return b.checkStoppedAndUnused(ctx, paths)
}

func (b Backup) checkStoppedAndUnused(ctx context.Context, paths []string) error {
	databases, err := hostservice.ReadStatus(ctx, b.Machine, b.Databases)
	if err != nil {
		return err
	}
	if i := slices.IndexFunc(databases, hostservice.Status.IsActive); i >= 0 {
		return lifecycle.Precondition.Errorf(
			"%s is running again, although the job has stopped it; disable whatever has started it, "+
				"then continue the job", databases[i].Unit)
	}

	uses, err := b.findUses(ctx, paths)
	if err != nil {
		return err
	}
	uses = slices.DeleteFunc(uses, func(u hostservice.Use) bool { return b.isOnKeptDisk(u.Path) })
	for _, u := range uses {
		if slices.ContainsFunc(databases, u.BelongsTo) && !b.isWaived(u.Unit) {
			return refuseService(u.Unit, fmt.Sprintf(
				"process %d is still using %s, although the job has stopped %s; stop the process or its container",
				u.PID, printable.SanitizeLine(u.Dir(), 200), u.Unit))
		}
	}
	return b.RefuseUses(uses)
}

// listStoppedForRestore returns the recorded databases that a restore has already stopped, in order
// to move their data aside.
func (b Backup) listStoppedForRestore(ctx context.Context, s State) (stopped []hostservice.Database, err error) {
	if s.Stage == Restoring {
		return s.Last.Databases, nil
	}
	databases, err := hostservice.ReadStatus(ctx, b.Machine, s.Last.Databases)
	if err != nil {
		return nil, err
	}
	for _, db := range databases {
		if db.IsSuspended() {
			stopped = append(stopped, db.Database)
		}
	}
	return stopped, nil
}

// checkHasUnit returns an error if the node has a database's data but not its unit, because we
// could not stop whatever uses the data.
func (b Backup) checkHasUnit(s hostservice.Status) error {
	// An unfinished rebuild may have installed an image without the unit, and must be repeatable.
	if s.HasUnit() || !s.HasData || b.IsRebuildUnfinished || b.isWaived(s.Unit) {
		return nil
	}
	return refuseService(s.Unit, fmt.Sprintf(
		"%s has data, but the node has no unit %s; declare the unit that uses the directory", s.Dir, s.Unit))
}

// checkReplaceable returns an error unless a restore of the paths could move the database's
// directory aside.
func (b Backup) checkReplaceable(s hostservice.Status, paths []string) error {
	for _, dir := range intersect(s.Dir, paths) {
		isInside := func(name string) bool { return isBeneath(name, dir) }
		var problem string
		switch {
		case b.isOnKeptDisk(dir):
			continue
		case dir == s.Dir && s.IsLink:
			problem = "it is a symbolic link; declare its target instead"
		case slices.ContainsFunc(s.Mounts, isInside):
			problem = "it is or contains a mount point; declare a subdirectory instead"
		case slices.ContainsFunc(b.Paths, isInside):
			problem = "it contains files of the node itself; declare a subdirectory instead"
		default:
			continue
		}
		refusal := lifecycle.Precondition.Errorf("a restore cannot replace %s, the data directory of %s, because %s",
			dir, s.Unit, problem)
		return lifecycle.WrapOption(refusal, "Site.BackupServices")
	}
	return nil
}

// checkUnused returns an error if a path is in use, except by the databases in toStop.
func (b Backup) checkUnused(ctx context.Context, paths []string, toStop []hostservice.Status) error {
	uses, err := b.findUses(ctx, paths)
	if err != nil {
		return err
	}
	return b.RefuseUses(slices.DeleteFunc(uses, func(u hostservice.Use) bool {
		return b.isOnKeptDisk(u.Path) || slices.ContainsFunc(toStop, u.IsEndedByStopping)
	}))
}

// findUses returns the uses of the paths, except for those of the role's paths and the files of
// static pods. The runbooks stop the services that write there, such as Ceph, or replace their data
// in another way.
func (b Backup) findUses(ctx context.Context, paths []string) ([]hostservice.Use, error) {
	defaults := b.defaultPaths()
	uses, err := hostservice.FindUses(ctx, b.Machine, paths)
	return slices.DeleteFunc(uses, func(u hostservice.Use) bool { return isBeneath(u.Path, defaults...) }), err
}

// RefuseUses returns an error that has the declaration to add for each unit, or nil if all the uses
// are waived.
func (b Backup) RefuseUses(uses []hostservice.Use) error {
	const maxListed = 10
	uses = slices.DeleteFunc(hostservice.OnePerUnit(uses), func(u hostservice.Use) bool { return b.isWaived(u.Unit) })
	if len(uses) == 0 {
		return nil
	}

	if u := uses[0]; u.Unit == "" {
		return refuseService(unknownUnit, fmt.Sprintf(
			"process %d is using %s outside any systemd service; stop the process, or declare its service",
			u.PID, printable.SanitizeLine(u.Path, 200)))
	}
	var entries []string
	for _, u := range uses[:min(len(uses), maxListed)] {
		entries = append(entries, u.Unit+": "+printable.SanitizeLine(u.Dir(), 200))
	}
	return refuseService(uses[0].Unit, fmt.Sprintf(
		"%s is using %s, but the job cannot stop an undeclared service; declare {%s}",
		uses[0].Unit, printable.SanitizeLine(uses[0].Dir(), 200), strings.Join(entries, ", ")))
}

func refuseService(unit, text string) error {
	waiver := ServiceWaiver + unit
	refusal := lifecycle.Precondition.Errorf("%s (a false alarm can be waived as %s)", text, waiver)
	return lifecycle.WrapOption(lifecycle.WrapOption(refusal, "Site.BackupServices"), "Spec.Waive["+waiver+"]")
}

// isWaived accepts a unit's name with or without its suffix, as systemctl does.
func (b Backup) isWaived(unit string) bool {
	if unit == "" {
		unit = unknownUnit
	}
	name := ServiceWaiver + strings.TrimSuffix(unit, ".service")
	return b.Waivers[name] != "" || b.Waivers[name+".service"] != ""
}

// readServiceDirs returns the absolute directories of the new backup that services are using now,
// whether or not those services are declared.
func (b Backup) readServiceDirs(ctx context.Context) (dirs []string, err error) {
	databases, err := hostservice.ReadStatus(ctx, b.Machine, b.Databases)
	if err != nil {
		return nil, err
	}
	for _, s := range databases {
		if s.IsActive() {
			dirs = append(dirs, intersect(s.Dir, b.extraPaths())...)
		}
	}

	uses, err := b.findUses(ctx, b.extraPaths())
	if err != nil {
		return nil, err
	}
	for _, u := range uses {
		dirs = append(dirs, intersect(u.Dir(), b.extraPaths())...)
	}
	return outermost(dirs), nil
}

// listReplacedDirs returns the directories of a manifest, relative to /, that hold a database's
// data. A restore replaces them as a whole, because merging would mix the files of two databases.
func (b Backup) listReplacedDirs(m backup.Manifest) (dirs []string) {
	declared := hostservice.ListDirs(b.Databases)
	for _, e := range m.Entries {
		if e.Type == backup.Dir && isBeneath(e.Path, declared...) {
			dirs = append(dirs, e.Path)
		}
	}
	return outermost(dirs)
}

// FindLiveDataToReplace returns, for the unit of each running database, the absolute paths of its
// data that the restore replaces.
func (b Backup) FindLiveDataToReplace(ctx context.Context) (map[string][]string, error) {
	databases, err := hostservice.ReadStatus(ctx, b.Machine, b.Databases)
	if err != nil {
		return nil, err
	}
	paths, err := b.ReadExtraPaths(ctx)
	if err != nil {
		return nil, err
	}

	live := map[string][]string{}
	for _, s := range databases {
		replaced := slices.DeleteFunc(intersect(s.Dir, paths), b.isOnKeptDisk)
		if s.IsActive() && len(replaced) > 0 {
			live[s.Unit] = outermost(replaced)
		}
	}
	return live, nil
}

// FindUnrestoredDatabase returns the unit of a database whose data is only in the backup, or "".
func (s State) FindUnrestoredDatabase() string {
	if s.OnNode {
		return ""
	}
	for _, db := range s.Last.Databases {
		if (Backup{Record: s.Last}).Overlaps(strings.TrimPrefix(db.Dir, "/")) {
			return db.Unit
		}
	}
	return ""
}

// defaultPaths returns the paths of the node's role and static pods, relative to /.
func (b Backup) defaultPaths() []string {
	return slices.Concat(b.Paths, b.Record.StaticPods.Paths(staticpod.Own, staticpod.Default))
}

// extraPaths returns the absolute paths of the new backup, except for those of the node's role and
// static pods.
func (b Backup) extraPaths() (paths []string) {
	for _, name := range b.Record.Paths {
		paths = append(paths, path.Join("/", name))
	}
	return paths
}

func (b Backup) isOnKeptDisk(name string) bool { return isBeneath(name, b.Kept...) }

// intersect returns the parts of a directory that the paths cover. All names are absolute.
func intersect(dir string, paths []string) []string {
	if isBeneath(dir, paths...) {
		return []string{dir}
	}
	return slices.DeleteFunc(slices.Clone(paths), func(name string) bool { return !isBeneath(name, dir) })
}

// outermost returns the sorted names that are not inside another one.
func outermost(names []string) (outer []string) {
	for _, name := range slices.Sorted(slices.Values(names)) {
		if !isBeneath(name, outer...) {
			outer = append(outer, name)
		}
	}
	return outer
}
