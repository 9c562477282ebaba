package files

import (
	"archive/tar"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/output"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// RestoresFromArchive reports whether the plan restores a backup.
func (b Backup) RestoresFromArchive() bool { return b.Source != None && b.Source != Current }

// ReadFile returns a file from the backup that the plan restores. name is relative to /.
func (b Backup) ReadFile(ctx context.Context, name string) (data []byte, err error) {
	if !b.RestoresFromArchive() {
		return nil, lifecycle.NotFound.Errorf("the plan restores no backup")
	}
	m, err := backup.LoadManifest(ctx, b.Store, b.Source, b.Options...)
	if err == nil && !isEncryptedAndUnread(m) && !slices.Contains(manifestPaths(m), name) {
		return nil, lifecycle.NotFound.Errorf("%s does not contain /%s", b.Source, name)
	}

	_, err = b.download(ctx, func(_ context.Context, r io.Reader, _ backup.Manifest) error {
		for archive := tar.NewReader(r); ; {
			h, err := archive.Next()
			if errors.Is(err, io.EOF) {
				return nil
			}
			if err == nil && h.Typeflag == tar.TypeReg && path.Clean(h.Name) == name {
				content := output.NewBuffer(output.MaxCollected)
				_, err = io.Copy(content, archive)
				data = append([]byte{}, content.Bytes()...) // nil means that the file is missing
			}
			if err != nil {
				return err
			}
		}
	})
	if err == nil && data == nil {
		err = lifecycle.NotFound.Errorf("%s does not contain /%s", b.Source, name)
	}
	return data, err
}

// RestoreStep returns the step that restores the node's files.
func (b Backup) RestoreStep() lifecycle.Step {
	summary := "restore the files of " + b.Source
	if slices.ContainsFunc(b.Kept, b.Overlaps) {
		summary += ", except for those on the kept disks"
	}
	if !b.RestoresFromArchive() {
		summary = "keep the current files of " + b.Machine.Node.Name
	}
	return lifecycle.Step{
		ID: stepid.Restore, Effect: lifecycle.Idempotent, Timeout: step.BackupTimeout, Summary: summary,
		Help:         "Check the backup and the node's file systems.",
		Done:         b.isRestored,
		Precondition: step.ChainChecks(b.checkMayRestore, b.checkUnchangedSinceInstall, b.CheckServicesCanBeRestored),
		Do: func(ctx context.Context) error {
			id, err := b.Machine.ReadVerifiedIdentity(ctx)
			if err != nil {
				return err
			}
			if id.Mark.Stage == "" {
				survived, err := b.hasSurvivingCephFiles(ctx)
				if err != nil {
					return err
				}
				if survived {
					return b.restoreExceptCephFiles(ctx, id)
				}
			}

			if b.RestoresFromArchive() {
				err := b.restoreArchive(ctx, b.Kept, func(ctx context.Context, m backup.Manifest) error {
					if err := b.backUpFilesToOverwrite(ctx, m); err != nil {
						return err
					}
					return b.markRestoreStageOnNode(ctx, id, Restoring)
				})
				if err != nil {
					return err
				}
			}

			if b.Installs || id.Mark.Stage == Returning {
				return b.markRestoreStageOnNode(ctx, id, Returning)
			}
			return b.markRestoreStageOnNode(ctx, id, Restored)
		},
	}
}

// Overlaps reports whether the backup has files at or beneath a directory, which is relative to /.
func (b Backup) Overlaps(dir string) bool {
	return b.Covers("/"+dir) || slices.ContainsFunc(b.backupPaths(), func(root string) bool {
		return strings.HasPrefix(root, dir+"/")
	})
}

// restoreExceptCephFiles restores the paths that were not on Ceph's volumes. It marks the node only
// at the end, so that a retried restore also keeps Ceph's files.
func (b Backup) restoreExceptCephFiles(ctx context.Context, id machine.Identity) error {
	volumes := b.Required
	if err := b.restoreArchive(ctx, volumes, b.backUpFilesToOverwrite); err != nil {
		return err
	}
	lifecycle.SetStepMessage(ctx, "Ceph's files have survived the installation, and are kept")
	b.Source = Current
	return b.markRestoreStageOnNode(ctx, id, Returning)
}

// withoutPaths returns the manifest without the entries at or beneath the roots.
func withoutPaths(m backup.Manifest, roots []string) backup.Manifest {
	m.Entries = slices.DeleteFunc(slices.Clone(m.Entries), func(e backup.Entry) bool {
		return slices.ContainsFunc(roots, func(root string) bool { return strings.HasPrefix(e.Path+"/", root+"/") })
	})
	return m
}

// prefersSurvivingCephFiles reports whether files that a storage node has kept take precedence over
// the backup.
func (b Backup) prefersSurvivingCephFiles() bool {
	return b.Machine.Node.Role == lifecycle.Storage && b.Installs && b.RestoresFromArchive() && !b.HasExplicitSource
}

// hasSurvivingCephFiles reports whether a new installation already has the Ceph daemons' files,
// because no wipe removed their volumes. These files are newer than the backup, and restoring over
// them would mix two monitor databases.
func (b Backup) hasSurvivingCephFiles(ctx context.Context) (bool, error) {
	if !b.prefersSurvivingCephFiles() {
		return false, nil
	}
	return b.hasCephKeyringsOf(ctx, b.Source)
}

// HasUnsavedCephFiles reports whether a storage node that was reinstalled but never restored still
// has the Ceph daemons' files. No backup holds their latest state, and a wipe would remove them.
func (b Backup) HasUnsavedCephFiles(ctx context.Context, s State, id machine.Identity) (bool, error) {
	isUnrestored := id.HasResponded() && id.Wiped == "" && !s.OnNode && s.Stage == ""
	if b.Machine.Node.Role != lifecycle.Storage || !isUnrestored {
		return false, nil
	}
	for _, prefix := range s.BackupPrefixes() {
		if !b.IsMissingRequiredPaths(ctx, prefix) && !b.IsRecordOnly(ctx, prefix) {
			if has, err := b.hasCephKeyringsOf(ctx, prefix); !isMissingOrDamaged(err) {
				return has, err
			}
		}
	}
	return false, nil
}

// hasCephKeyringsOf reports whether the node has the keyring of a daemon that is in the backup.
func (b Backup) hasCephKeyringsOf(ctx context.Context, prefix string) (bool, error) {
	m, err := b.loadEntries(ctx, prefix)
	if err != nil {
		return false, err
	}
	keyrings := slices.DeleteFunc(manifestPaths(m), func(name string) bool {
		isDaemonKeyring, _ := path.Match("var/lib/ceph/*/*/keyring", name)
		return !isDaemonKeyring
	})
	if len(keyrings) == 0 {
		return false, nil
	}
	now, err := b.statPaths(ctx, keyrings)
	return len(now) > 0, err
}

func (b Backup) markRestoreStageOnNode(ctx context.Context, id machine.Identity, stage string) error {
	if id.Mark.Stage == "" && b.Installs {
		id.Mark.Image = id.Booted.Image.String()
	}
	return b.Machine.RunScript(ctx, "ncn.mark-files", stage, cmp.Or(b.Source, id.Mark.Source), id.Mark.Image)
}

// isRestored reports whether the node has the files, and its mark records the restore.
func (b Backup) isRestored(ctx context.Context) (bool, error) {
	if lifecycle.InDryRun(ctx) && b.Prefix != "" {
		return false, lifecycle.NotYet
	}
	id, err := b.Machine.Inspect(ctx)
	if err != nil {
		return false, err
	}
	isNotStarted := b.Installs && id.Mark.Stage == ""
	if isNotStarted || id.Mark.Stage == Restoring {
		return false, nil
	}
	keptCephFiles := b.prefersSurvivingCephFiles() && id.Mark.Source == Current
	if !b.RestoresFromArchive() || keptCephFiles {
		return true, nil
	}

	m, err := b.loadEntries(ctx, b.Source)
	if err != nil {
		return false, err
	}
	if isEncryptedAndUnread(m) {
		return false, nil
	}
	if m, err = b.withoutNewDefaults(ctx, withoutPaths(m, b.Kept)); err != nil {
		return false, err
	}
	// Equal files are not enough for a service's directory, which must lose its other files too.
	if len(b.listReplacedDirs(m)) > 0 && !lifecycle.StepBegan(ctx, stepid.Restore) {
		return false, nil
	}
	now, err := b.statEntries(ctx, m, manifestPaths(m))
	if err != nil {
		return false, err
	}
	return firstPathDifferingFromManifest(m, now) == "", nil
}

// restoreArchive restores the source backup, except for the paths in keep. It calls before after
// verifying the archive and checking for conflicts, and before it changes any file. before gets the
// entries that may overwrite files on the node.
func (b Backup) restoreArchive(
	ctx context.Context, keep []string, before func(context.Context, backup.Manifest) error,
) error {
	m, err := b.download(ctx, func(ctx context.Context, tar io.Reader, m backup.Manifest) error {
		saved := len(m.Entries)
		m, err := b.withoutNewDefaults(ctx, withoutPaths(m, keep))
		if err != nil {
			return err
		}
		if saved+len(keep) > 0 && len(m.Entries) == 0 {
			_, err := io.Copy(io.Discard, tar)
			return err
		}

		merged := withoutPaths(m, b.listReplacedDirs(m))
		had, err := b.statEntries(ctx, m, manifestPaths(merged))
		if err != nil {
			return err
		}
		if err := lifecycle.CheckLease(ctx); err != nil {
			return err
		}
		if err := b.checkNoDirectoryConflict(m, had); err != nil {
			return err
		}
		if err := b.checkRestoredPathsUnused(ctx); err != nil {
			return err
		}
		if err := before(ctx, merged); err != nil {
			return err
		}

		lifecycle.NotifyWaiting(ctx, "the files of "+b.Machine.Node.Name, summarizeRestoreChanges(m, had))
		err = b.unpackOnNode(ctx, tar, m)
		if errors.Is(err, lifecycle.Unknown) {
			// The script may have finished although its result was lost, so check the files instead
			// of running it again (I9).
			now, statErr := b.statEntries(ctx, m, manifestPaths(m))
			if statErr == nil && firstPathDifferingFromManifest(m, now) == "" {
				return nil
			}
		}
		return err
	})
	if err != nil {
		return err
	}

	if m, err = b.withoutNewDefaults(ctx, withoutPaths(m, keep)); err != nil {
		return err
	}
	now, err := b.statEntries(ctx, m, manifestPaths(m))
	if err != nil {
		return err
	}
	if path := firstPathDifferingFromManifest(m, now); path != "" {
		return lifecycle.Internal.Errorf("after the restore, %s differs from the backup; check the node's file system",
			path)
	}
	return b.checkRestoredPathsUnused(ctx) // The transfer may have taken hours.
}

// backUpFilesToOverwrite backs up the changed files that a restore of m would replace (I18). It
// skips symbolic links, because a backup rejects a link that points outside the archive.
func (b Backup) backUpFilesToOverwrite(ctx context.Context, m backup.Manifest) error {
	unsaved, err := b.listUnsavedChanges(ctx, m, topLevelManifestPaths(m))
	if err != nil {
		return err
	}
	unsaved = filesOverwrittenByRestore(m, unsaved)
	if len(unsaved) == 0 {
		return nil
	}

	now, err := b.statEntries(ctx, m, unsaved)
	if err != nil {
		return err
	}
	unsaved = slices.DeleteFunc(unsaved, func(name string) bool { return !now[name].isFile() })
	if len(unsaved) == 0 {
		return nil
	}

	all, err := backup.List(ctx, b.Store, b.Machine.Node.Name)
	if err != nil {
		return err
	}
	b.Info.Run, b.Record.Source = b.Info.Run+".replaced", b.Source
	b.Prefix = backup.Prefix(b.Machine.Node.Name, NextBackupTime(all, b.Info.Created), b.Info.Run)
	lifecycle.SetStepMessage(ctx, "the replaced files are in "+b.Prefix)
	return b.createAndVerify(ctx, unsaved)
}

// topLevelManifestPaths returns the manifest entries whose parent is not in the manifest.
func topLevelManifestPaths(m backup.Manifest) []string {
	all := expectedStats(m)
	return slices.DeleteFunc(manifestPaths(m), func(name string) bool {
		return name == "." || all[path.Dir(name)] != fileStat{}
	})
}

// MarkRebuildCompleteStep returns the step that records on the node that its rebuild is complete.
func (b Backup) MarkRebuildCompleteStep() lifecycle.Step {
	return lifecycle.Step{
		ID: stepid.Finish, Effect: lifecycle.Idempotent,
		Summary: "record on " + b.Machine.Node.Name + " that its rebuild is complete",
		Help:    "Check that /var/lib/lifecycle on the node can be written.",
		Done: func(ctx context.Context) (bool, error) {
			if lifecycle.InDryRun(ctx) && b.Installs {
				return false, nil
			}
			id, err := b.Machine.ReadVerifiedIdentity(ctx)
			if err != nil {
				return false, err
			}
			return id.Mark.Stage != Returning, nil
		},
		Do: func(ctx context.Context) error {
			id, err := b.Machine.ReadVerifiedIdentity(ctx)
			if err != nil {
				return err
			}
			return b.markRestoreStageOnNode(ctx, id, Restored)
		},
	}
}

// checkMayRestore returns an error if the machine is not the planned one, or if an archive would be
// restored while Ceph is running on it.
func (b Backup) checkMayRestore(ctx context.Context) error {
	id, err := b.Machine.ReadVerifiedIdentity(ctx)
	if err != nil {
		return err
	}
	if id.Ceph == "" || !b.RestoresFromArchive() {
		return nil
	}
	return lifecycle.Precondition.Errorf(
		"Ceph runs on the node, and its monitor could not start again after its files " +
			"were replaced; stop Ceph there first (systemctl stop ceph.target)")
}

// checkUnchangedSinceInstall returns an error if a rebuild is resumed long after its backup and the
// restore would replace changed files, because the node may have been put to use meanwhile. After a
// short interruption, changes are attributed to the configuration service, as in an uninterrupted
// run.
func (b Backup) checkUnchangedSinceInstall(ctx context.Context) error {
	now, _ := lifecycle.ExecutionFrom(ctx)
	saved := journal.LastRecord(ctx, stepid.Backup).Time
	if !now.Resumed || saved.IsZero() || time.Since(saved) < 2*step.BootTimeout || !b.RestoresFromArchive() {
		return nil
	}

	m, err := b.loadEntries(ctx, b.Source)
	if err != nil {
		return err
	}
	unsaved, err := b.listUnsavedChanges(ctx, m, topLevelManifestPaths(m))
	if err != nil {
		return err
	}
	unsaved = filesOverwrittenByRestore(m, unsaved)
	if len(unsaved) > 0 {
		return lifecycle.Precondition.Errorf("/%s has changed since the node was installed; make a new plan",
			unsaved[0])
	}
	return nil
}

// fileStat is the output of checksums.sh for a path.
type fileStat struct {
	modeAndOwner string // MODE:UID:GID, with the mode in hexadecimal
	sum          string // checksum of the content, or of the target of a symbolic link
}

// isDir reports whether the path is a directory. The mode's first digit is the type; see inode(7).
func (f fileStat) isDir() bool { return strings.HasPrefix(f.modeAndOwner, "4") }

func (f fileStat) isFile() bool { return strings.HasPrefix(f.modeAndOwner, "8") }

// manifestPaths returns the paths of all entries of a manifest.
func manifestPaths(m backup.Manifest) []string {
	var all []string
	for _, e := range m.Entries {
		all = append(all, e.Path)
	}
	return all
}

// statPaths reads the state of these paths on the node. Missing paths are left out.
func (b Backup) statPaths(ctx context.Context, paths []string) (map[string]fileStat, error) {
	return b.statEntries(ctx, backup.Manifest{}, paths)
}

// statBatch is the number of paths per run of checksums.sh. Even with the longest paths, one batch
// stays within the output limit, so a backup of any size can be restored.
const statBatch = 20_000

// statEntries is like statPaths, with a timeout that allows for files as large as those in m.
func (b Backup) statEntries(ctx context.Context, m backup.Manifest, paths []string) (map[string]fileStat, error) {
	all := map[string]fileStat{}
	for batch := range slices.Chunk(paths, statBatch) {
		cmd := machine.ScriptCommand("ncn.checksums", machine.PrefixWithCount(batch)...)
		listing, err := b.examineFiles(ctx, stallTimeout(m), cmd)
		if err != nil {
			return nil, err
		}
		if err := addStats(all, batch, listing); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// addStats parses the output of checksums.sh into all. It copies only the requested entries, so
// that a node cannot exhaust the controller's memory over many batches.
func addStats(all map[string]fileStat, paths []string, listing string) error {
	const maxStatLength = 128 // a mode, two IDs and a SHA-256 sum
	isRequested := map[string]bool{}
	for _, name := range paths {
		isRequested[name] = true
	}

	for line := range strings.Lines(listing) {
		what, rest, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		sum, name, _ := strings.Cut(rest, " ")
		if what == "absent" || !isRequested[name] {
			continue
		}
		if len(what)+len(sum) > maxStatLength {
			return lifecycle.Precondition.Errorf("the checksum of /%s is malformed; check sha256sum on the node", name)
		}
		all[strings.Clone(name)] = fileStat{strings.Clone(what), strings.Clone(sum)}
	}
	return nil
}

// firstPathDifferingFromManifest returns the first path that differs from the manifest, or "".
func firstPathDifferingFromManifest(m backup.Manifest, now map[string]fileStat) string {
	expected := expectedStats(m)
	for _, e := range m.Entries {
		if now[e.Path] != expected[e.Path] {
			return e.Path
		}
	}
	return ""
}

// expectedStats returns what checksums.sh prints for the restored entries of a manifest.
func expectedStats(m backup.Manifest) map[string]fileStat {
	expected := map[string]fileStat{}
	for _, e := range m.Entries {
		what := func(kind uint32) string { return fmt.Sprintf("%x:%d:%d", kind|uint32(e.Mode), e.UID, e.GID) }
		switch e.Type { // the type is the first digit of the mode; see inode(7)
		case backup.File:
			expected[e.Path] = fileStat{what(0x8000), e.SHA256}
		case backup.Dir:
			expected[e.Path] = fileStat{what(0x4000), "-"}
		case backup.FIFO:
			expected[e.Path] = fileStat{what(0x1000), "-"}
		case backup.Symlink:
			expected[e.Path] = fileStat{what(0xa000), fmt.Sprintf("%x", sha256.Sum256([]byte(e.Link)))}
		case backup.Hardlink:
			expected[e.Path] = expected[e.Link]
		}
	}
	return expected
}

// checkNoDirectoryConflict returns an error if the node has a directory where the backup has a file
// or a link, because the directory's content would be lost.
func (b Backup) checkNoDirectoryConflict(m backup.Manifest, had map[string]fileStat) error {
	for _, e := range m.Entries {
		if e.Type != backup.Dir && had[e.Path].isDir() {
			return lifecycle.Precondition.Errorf(
				"nothing was changed: /%s is a directory, but the backup has a %s there; move the directory away, "+
					"and restore again", e.Path, e.Type)
		}
	}
	return nil
}

// summarizeRestoreChanges describes how many files a restore adds and replaces.
func summarizeRestoreChanges(m backup.Manifest, had map[string]fileStat) string {
	var added, replaced, same int
	for _, e := range m.Entries {
		switch old, existed := had[e.Path]; {
		case e.Type != backup.File:
		case !existed:
			added++
		case old.sum != e.SHA256:
			replaced++
		default:
			same++
		}
	}
	return fmt.Sprintf("added: %d, replaced: %d, the same: %d", added, replaced, same)
}

func restoreCommand(args []string, tar io.Reader) lifecycle.Command {
	cmd := machine.ScriptCommand("ncn.restore", args...)
	cmd.Stdin = tar
	return cmd
}
