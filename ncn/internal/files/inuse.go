package files

import (
	"context"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/printable"
)

// A scheduled backup stops nothing, so its copy of a running database can be inconsistent even if
// tar notices no change. This file records such directories, so that a restore can ask for consent.

// copyFiles writes the archive of the paths, and returns tar's report and the directories that
// were in use at the start or at the end, or whose files changed in between.
func (b Backup) copyFiles(ctx context.Context, paths []string, w io.Writer) (tarReport, []string, error) {
	atStart, err := b.readDirsInUse(ctx)
	if err != nil {
		return tarReport{}, nil, err
	}
	report, err := b.streamArchive(ctx, paths, w)
	if err != nil {
		return tarReport{}, nil, err
	}
	atEnd, err := b.readDirsInUse(ctx)
	if err != nil {
		return tarReport{}, nil, err
	}

	changed, err := b.locateChanges(ctx, report.changed)
	if err != nil {
		return tarReport{}, nil, err
	}
	return report, outermost(slices.Concat(atStart, atEnd, changed)), nil
}

// locateChanges returns the absolute directories to mark as in use for the names that changed
// during the copy. A file that is saved without its directory is marked itself. Only a scheduled
// backup tolerates changes, and only outside the default paths.
func (b Backup) locateChanges(ctx context.Context, changed []string) (dirs []string, err error) {
	// tar does not say which names are directories. Asking for NAME/., which exists only for a
	// directory, finds that out without making the node compute the checksums of the files.
	var asDirs []string
	for _, name := range changed {
		asDirs = append(asDirs, name+"/.")
	}
	onNode, err := b.statPaths(ctx, asDirs)
	if err != nil {
		return nil, err
	}

	extra, defaults := b.extraPaths(), b.defaultPaths()
	for _, name := range changed {
		isDir := onNode[name+"/."].isDir()
		name = path.Join("/", name)
		hasLostDefault := !isDir && slices.ContainsFunc(defaults, func(p string) bool { return isBeneath(p, name) })
		if !b.IsScheduled || !isBeneath(name, extra...) || isBeneath(name, defaults...) || hasLostDefault {
			advice := "stop what writes them first"
			if b.Machine.Node.Role == lifecycle.Storage && isBeneath(name, defaults...) {
				advice += " (systemctl stop ceph.target)"
			}
			return nil, lifecycle.Precondition.Errorf("files such as %s changed while they were read; %s",
				printable.SanitizeLine(name, 200), advice)
		}

		if !isDir && isBeneath(path.Dir(name), extra...) {
			name = path.Dir(name)
		}
		dirs = append(dirs, name)
	}
	return dirs, nil
}

// readDirsInUse returns the saved directories that host services or pods are using. Only scheduled
// backups tolerate changes in them. For other backups, such as the last one before a wipe, it
// returns nil.
func (b Backup) readDirsInUse(ctx context.Context) ([]string, error) {
	if !b.IsScheduled || len(b.Record.Paths) == 0 {
		return nil, nil
	}

	dirs, err := b.readServiceDirs(ctx)
	if err != nil {
		return nil, err
	}
	podDirs, err := b.ReadPodDirs(ctx)
	if err != nil {
		return nil, err
	}
	for _, dir := range podDirs {
		dirs = append(dirs, intersect(dir, b.extraPaths())...)
	}
	return dirs, nil
}

func formatPaths(paths []string) string {
	return printable.SanitizeLine(strings.Join(paths, ", "), 1000)
}

// ReadRecordedUse returns the directories that were in use during the backup at source, except
// those on kept disks. It returns none if the source is not a readable backup, which cannot be
// restored either.
func (b Backup) ReadRecordedUse(ctx context.Context, source string) ([]string, error) {
	if !namesBackup(source) {
		return nil, nil
	}
	m, err := b.LoadManifest(ctx, source)
	if isMissingOrDamaged(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(m.InUse), b.isOnKeptDisk), nil
}

// FindConsistent returns the prefix of the first backup that covers dirs (absolute paths) and was
// taken while no directory was in use. It returns "" if there is none. The result is only a
// suggestion, so unreadable backups are skipped.
func (b Backup) FindConsistent(ctx context.Context, prefixes, dirs []string) string {
	for _, prefix := range prefixes {
		m, err := backup.LoadManifest(ctx, b.Store, prefix, b.Options...) // too many to keep in memory
		if err != nil {
			continue
		}

		b.Record = recordOf(m) // b is a copy, so the caller keeps its record
		isIncomplete := m.Partial || slices.ContainsFunc(dirs, func(dir string) bool { return !b.Covers(dir) })
		if len(m.InUse) == 0 && !isIncomplete {
			return prefix
		}
	}
	return ""
}
