package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
)

// backupSelector decides which files a node gets, and sets Facts.Source.
type backupSelector struct {
	facts        *Facts
	files        *files.State
	backups      files.Backup
	inspected    machine.Identity
	destroysOSDs bool
}

func (r *factReader) newBackupSelector() backupSelector {
	return backupSelector{r.facts, &r.files, r.newBackup(), r.inspected, r.spec.DestroyOSDs}
}

// selectRestoreSource takes the caller's choice, or else the only plausible backup.
func (s backupSelector) selectRestoreSource(ctx context.Context, choice string, erases bool) (err error) {
	f := s.facts
	switch {
	case choice == NoFiles && !s.mayRestoreNothing():
		return lifecycle.Invalid.Errorf("a storage node cannot join Ceph without its files; name a backup")
	case choice != CurrentFiles && choice != NoFiles && (erases || !s.files.OnNode) &&
		s.backupLacksCephFiles(ctx, choice):
		return lifecycle.Precondition.Errorf(
			"%s lacks Ceph's files, and the node could not join Ceph; name another backup", choice)
	case choice == NoFiles, slices.Contains(s.files.BackupPrefixes(), choice):
		if f.Source, f.SourceIsChosen = choice, true; choice != NoFiles && erases {
			_, err = backup.Verify(ctx, s.backups.Store, choice, s.backups.Options...)
		}
		return err
	case choice != "" && choice != CurrentFiles:
		return lifecycle.NotFound.Errorf("%.200s is not a complete backup of %s: name another one", choice, f.Node.Name)
	}
	if *s.files, err = s.backups.DetectSourceAmbiguity(ctx, *s.files); err != nil {
		return err
	}
	// Only a running Ceph shows that the files of a storage node are complete.
	canKeep := f.Boot != "" && (f.Node.Role != lifecycle.Storage || s.inspected.Wiped == "" && s.inspected.Ceph != "")
	// the choice referred to the system that was erased since
	isSpent := f.ReplacesRun != "" && slices.Contains(s.files.Last.Runs, f.ReplacesRun)
	switch {
	case s.files.Ambiguity != "" && choice == CurrentFiles && canKeep && !isSpent:
		f.Source, f.SourceIsChosen = CurrentFiles, true
	case s.files.Ambiguity == "", !erases && !s.files.Overwrites:
		f.Source = s.files.Source
	default:
		return lifecycle.Precondition.Errorf("%w",
			&BackupChoiceError{f.Node.Name, s.files.Ambiguity, s.listCandidates(ctx, canKeep)})
	}
	return nil
}

// mayRestoreNothing reports whether the node may do without a backup. A storage node needs Ceph's
// files, which stay on its volumes unless a wipe or an armed boot erases the volumes.
func (s backupSelector) mayRestoreNothing() bool {
	return s.facts.Node.Role != lifecycle.Storage || s.facts.Unreachable && !s.destroysOSDs
}

// backupLacksCephFiles reports whether the node is a storage node, and the backup has only a part
// of its files.
func (s backupSelector) backupLacksCephFiles(ctx context.Context, prefix string) bool {
	return s.facts.Node.Role == lifecycle.Storage && s.backups.LacksRequiredPaths(ctx, prefix)
}

func (s backupSelector) listCandidates(ctx context.Context, canKeep bool) (all []string) {
	if canKeep {
		all = append(all, CurrentFiles)
	}
	prefixes := slices.DeleteFunc(s.files.BackupPrefixes(), func(prefix string) bool {
		return s.backupLacksCephFiles(ctx, prefix)
	})
	if i := slices.Index(prefixes, s.files.Source); i > 0 {
		prefixes = slices.Concat(prefixes[i:i+1], prefixes[:i], prefixes[i+1:])
	}
	if all = append(all, prefixes...); s.mayRestoreNothing() {
		all = append(all, NoFiles)
	}
	return all
}
