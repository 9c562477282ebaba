package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/permit"
)

// backupSelector decides which files a node gets, and sets planFacts.Source.
type backupSelector struct {
	facts        *planFacts
	files        *files.State
	backups      files.Backup
	inspected    machine.Identity
	losesVolumes bool // a wipe has erased the volumes of a storage node, or the boot will
	// isChoiceOutdated means that the caller has chosen before the node's newest permit.
	isChoiceOutdated bool
}

func (r *factReader) newBackupSelector() backupSelector {
	isOutdated := r.spec.Op.Erases() && r.member.SerialAtChoice < r.facts.Permits.Serial &&
		r.permit.MayHaveErased(r.inspected)
	losesVolumes := r.spec.destroysOSDs() || r.permit.Stage == permit.Erased
	return backupSelector{r.facts, &r.files, r.newBackup(), r.inspected, losesVolumes, isOutdated}
}

// selectRestoreSource takes the caller's choice, or else the only plausible backup.
func (s backupSelector) selectRestoreSource(ctx context.Context, choice string, erases bool) (err error) {
	f := s.facts
	switch {
	case choice == NoFiles && !s.mayRestoreNothing() && s.files.OnNode:
		return lifecycle.Invalid.Errorf("the storage node has its files, and needs them to join Ceph; leave backup out")
	case choice == NoFiles && !s.mayRestoreNothing():
		return lifecycle.Invalid.Errorf("a storage node cannot join Ceph without its files; name a backup")
	case choice != CurrentFiles && choice != NoFiles && (erases || !s.files.OnNode) &&
		s.backupLacksCephFiles(ctx, choice):
		return lifecycle.Precondition.Errorf(
			"%s lacks Ceph's files, and the node could not join Ceph; name another backup", choice)
	case slices.Contains(s.files.BackupPrefixes(), choice) && s.backups.IsRecordOnly(ctx, choice):
		return lifecycle.Precondition.Errorf("%s has no files; name another backup, or %s", choice, NoFiles)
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
	if erases {
		hasSurvivors, err := s.backups.HasUnsavedCephFiles(ctx, *s.files, s.inspected)
		if err != nil {
			return err
		}
		if hasSurvivors {
			canKeep = true
			s.files.Ambiguity = "Ceph's files have survived the node's last installation, and may be newer than " +
				"its backup (the operation restore keeps them, and restores the other paths)"
		}
	}
	switch {
	case s.files.Ambiguity != "" && choice == CurrentFiles && canKeep && !s.isChoiceOutdated:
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
	return s.facts.Node.Role != lifecycle.Storage || s.facts.Unreachable && !s.losesVolumes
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
		return s.backupLacksCephFiles(ctx, prefix) || s.backups.IsRecordOnly(ctx, prefix)
	})
	if i := slices.Index(prefixes, s.files.Source); i > 0 {
		prefixes = slices.Concat(prefixes[i:i+1], prefixes[:i], prefixes[i+1:])
	}
	if all = append(all, prefixes...); s.mayRestoreNothing() {
		all = append(all, NoFiles)
	}
	return all
}
