package ncn

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
)

// restoreSource is the selection of the files that a node gets, or the question that an operator
// must answer first.
type restoreSource struct {
	source   string // the prefix of a backup, NoFiles or CurrentFiles
	isChosen bool   // the operator named the source
	question *Choice
	files    files.State // the target's, with any ambiguity that the selection has found
}

// backupSelector decides which files a node gets.
type backupSelector struct {
	target
	backups      files.Backup
	losesVolumes bool // a wipe has erased a storage node's volumes, or the next boot will
}

func (t target) newBackupSelector(spec Spec) backupSelector {
	return backupSelector{target: t, backups: t.newBackup(), losesVolumes: spec.destroysOSDs() || t.permit.HasWiped()}
}

// selectSource returns the operator's choice, or else the only plausible backup. If an operator has
// to choose, the result has the question, and the error is a [ConsentError].
func (s backupSelector) selectSource(ctx context.Context, choice string, erases bool) (restoreSource, error) {
	found := restoreSource{files: s.files}
	if err := s.checkChoice(ctx, choice, erases); err != nil {
		return found, err
	}
	if choice == "" || choice == CurrentFiles {
		return s.inferSource(ctx, choice == CurrentFiles, erases)
	}

	found.source = choice
	found.isChosen = true
	if choice == NoFiles || !erases {
		return found, nil
	}
	_, err := s.backups.LoadManifest(ctx, choice)
	return found, err
}

// checkChoice rejects a choice of files that does not exist, or that the node could not work with.
func (s backupSelector) checkChoice(ctx context.Context, choice string, erases bool) error {
	isKeyword := choice == CurrentFiles || choice == NoFiles
	isListed := slices.Contains(s.files.BackupPrefixes(), choice)
	needsAllFiles := erases || !s.files.OnNode
	switch {
	case choice == NoFiles && !s.mayRestoreNothing() && s.files.OnNode:
		return lifecycle.Invalid.Errorf("the storage node needs its current files to join Ceph; do not select a backup")
	case choice == NoFiles && !s.mayRestoreNothing():
		return lifecycle.Invalid.Errorf("a storage node cannot join Ceph without its files; name a backup")
	case !isKeyword && needsAllFiles && s.backupLacksCephFiles(ctx, choice):
		return lifecycle.Precondition.Errorf(
			"%s is missing Ceph's files, so the node could not join Ceph; name another backup", choice)
	case isListed && s.backups.IsRecordOnly(ctx, choice):
		return lifecycle.Precondition.Errorf("%s has no files; name another backup, or %s", choice, NoFiles)
	case !isListed && strings.Contains(choice, s.node.Name+RescueSuffix):
		return lifecycle.NotFound.Errorf("a rescue copy cannot be restored; unpack it with "+
			"ncnctl backups %s --unpack DIR, and copy back the files that you need", s.node.Name+RescueSuffix)
	case choice != "" && !isKeyword && !isListed:
		return lifecycle.NotFound.Errorf("%.200s is not the full name of a complete backup of %s: name another one",
			choice, s.node.Name)
	}
	return nil
}

// inferSource is selectSource if the operator has named no backup. The choice of the current files
// counts only if the backup is in doubt.
func (s backupSelector) inferSource(ctx context.Context, choseCurrent, erases bool) (found restoreSource, err error) {
	found.files, err = s.backups.DetectSourceAmbiguity(ctx, s.files)
	if err != nil {
		return found, err
	}
	state := &found.files

	// Only a running Ceph shows that a storage node's files are complete.
	runsCeph := s.id.Wiped == "" && s.id.Ceph != ""
	hasCompleteFiles := s.node.Role != lifecycle.Storage || runsCeph
	canKeep := s.isReachable() && hasCompleteFiles
	if erases {
		hasSurvivors, err := s.backups.HasUnsavedCephFiles(ctx, *state, s.id)
		if err != nil {
			return found, err
		}
		if hasSurvivors {
			canKeep = true
			state.Ambiguity = "Ceph's files have survived the node's last installation, and may be newer than " +
				"its backup (the restore operation keeps them, and restores the other paths)"
		}
	}

	// At this point only a damaged archive can justify the choice, and the manifest does not reveal
	// such damage.
	if choseCurrent && canKeep && state.Ambiguity == "" && state.Source != NoFiles {
		_, err := s.backups.ReadBack(ctx, state.Source)
		if lifecycle.KindOf(err) == lifecycle.Precondition {
			state.Ambiguity = err.Error()
		} else if err != nil {
			return found, err
		}
	}

	switch {
	case state.Ambiguity != "" && choseCurrent && canKeep:
		found.source = CurrentFiles
		found.isChosen = true
	case state.Ambiguity == "", !erases && !state.Overwrites:
		found.source = state.Source
	default:
		found.question = &Choice{Reason: state.Ambiguity, Candidates: s.listCandidates(ctx, canKeep)}
		return found, &ConsentError{Backup: found.question}
	}
	return found, nil
}

// mayRestoreNothing reports whether the node can do without a backup. A storage node needs Ceph's
// files, which stay on its volumes unless a wipe or an armed boot erases the volumes.
func (s backupSelector) mayRestoreNothing() bool {
	keepsCephFiles := s.rebuildsUnreachable() && !s.losesVolumes
	return s.node.Role != lifecycle.Storage || keepsCephFiles
}

// backupLacksCephFiles reports whether the node is a storage node and the backup has only some of
// its files.
func (s backupSelector) backupLacksCephFiles(ctx context.Context, prefix string) bool {
	return s.node.Role == lifecycle.Storage && s.backups.IsMissingRequiredPaths(ctx, prefix)
}

// listCandidates returns the valid choices of files, the most likely one first.
func (s backupSelector) listCandidates(ctx context.Context, canKeep bool) (all []string) {
	prefixes := slices.DeleteFunc(s.files.BackupPrefixes(), func(prefix string) bool {
		return s.backupLacksCephFiles(ctx, prefix) || s.backups.IsRecordOnly(ctx, prefix)
	})
	isLikeliest := func(prefix string) bool {
		if s.files.Source == "" { // The newer backups are of a system that was never restored.
			return !s.backups.IsPartial(ctx, prefix)
		}
		return prefix == s.files.Source
	}
	if i := slices.IndexFunc(prefixes, isLikeliest); i > 0 {
		prefixes = slices.Concat(prefixes[i:i+1], prefixes[:i], prefixes[i+1:])
	}

	// The files of a new system, such as an empty database, are less likely to be wanted than the
	// backup, unless the node has been put to use. A storage node may have kept Ceph's files.
	hasOwnFiles := s.files.OnNode || s.state.InUse || s.node.Role == lifecycle.Storage
	switch {
	case !canKeep:
		all = prefixes
	case hasOwnFiles || len(prefixes) == 0:
		all = slices.Insert(prefixes, 0, CurrentFiles)
	default:
		all = slices.Insert(prefixes, 1, CurrentFiles)
	}

	if s.mayRestoreNothing() {
		all = append(all, NoFiles)
	}
	return all
}
