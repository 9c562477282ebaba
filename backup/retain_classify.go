package backup

import (
	"cmp"
	"context"
	"errors"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
)

// storedBackup is a backup in the store, or the remains of one.
type storedBackup struct {
	RetentionResult
	parsedPrefix
	hasManifest bool
	base        string // the backup with the files that a partial one is missing
	archives    []Object

	hadDirsInUse bool
}

// isConsistent reports whether the backup is good, and no directory was in use while it was taken.
func (b storedBackup) isConsistent() bool { return b.Condition == Good && !b.hadDirsInUse }

// lastModified returns the time of the latest archive, or that of the prefix, whichever is later.
func (b storedBackup) lastModified() time.Time {
	t := b.time
	for _, o := range b.archives {
		if o.Modified.After(t) {
			t = o.Modified
		}
	}
	return t
}

// asUnfinished returns a separate backup for one of b's archives that no manifest refers to.
func (b storedBackup) asUnfinished(archive Object) storedBackup {
	b.Archive = strings.TrimPrefix(archive.Key, b.Prefix+"/")
	b.archives = []Object{archive}
	b.Condition, b.Reason = Unfinished, "no manifest names it"
	return b
}

// groupByBackup sorts manifests and archives into backups, newest first. It ignores other objects.
func groupByBackup(objects []Object) []storedBackup {
	byPrefix := map[string]*storedBackup{}
	for _, o := range objects {
		prefix, isManifest := strings.CutSuffix(o.Key, manifestName)
		if !isManifest {
			if !archiveNamePattern.MatchString(path.Base(o.Key)) {
				continue
			}
			prefix = path.Dir(o.Key)
		}
		parsed, err := parsePrefix(prefix)
		if err != nil {
			continue
		}

		stored := byPrefix[prefix]
		if stored == nil {
			stored = &storedBackup{
				RetentionResult: RetentionResult{Prefix: prefix, Time: parsed.time},
				parsedPrefix:    parsed,
			}
			byPrefix[prefix] = stored
		}
		if isManifest {
			stored.hasManifest = true
		} else {
			stored.archives = append(stored.archives, o)
		}
	}

	var all []storedBackup
	for _, stored := range byPrefix {
		all = append(all, *stored)
	}
	slices.SortFunc(all, func(a, b storedBackup) int {
		return cmp.Or(b.time.Compare(a.time), cmp.Compare(b.run, a.run))
	})
	return all
}

// classifyBackups returns all backups of host with their conditions, newest first. Other objects
// are ignored.
func classifyBackups(
	ctx context.Context, store Store, host string, keep RetentionPolicy, o options,
) ([]storedBackup, error) {
	objects, err := listHostObjects(ctx, store, host)
	if err != nil {
		return nil, err
	}

	var all []storedBackup
	scan := newRetentionScan(ctx, store, groupByBackup(objects), keep, o)
	for i, stored := range scan.listed {
		strays := stored.archives
		if stored.hasManifest {
			needsVerifying := func(m Manifest) bool { return scan.needsVerifying(i, m) }
			if strays, err = stored.setCondition(ctx, store, o, needsVerifying); err != nil {
				return nil, err
			}
			if stored.Condition == Good && !stored.Time.After(o.now) {
				scan.good = append(scan.good, stored)
			}
			all = append(all, stored)
		}
		for _, archive := range strays {
			all = append(all, stored.asUnfinished(archive))
		}
	}
	return all, nil
}

// setCondition sets the condition of a backup that has a manifest, and returns the archives that
// the manifest does not name. Errors that do not concern the backup itself are returned.
func (b *storedBackup) setCondition(
	ctx context.Context, store Store, o options, needsVerifying func(Manifest) bool,
) (strays []Object, err error) {
	const keptUnread = "the retention policy keeps it in any condition"
	// An empty manifest has no directories in use, so it is the most likely to need verifying. If
	// even that one does not, skip reading the real one. With several archives, the manifest is
	// still needed to tell which of them are leftovers.
	if len(b.archives) == 1 && !needsVerifying(Manifest{}) {
		b.Condition, b.Reason = Unverified, keptUnread
		return nil, nil
	}

	m, err := loadManifest(ctx, store, b.Prefix, b.parsedPrefix, o)
	if err != nil { // without a readable manifest, any of the archives may be the valid one
		return nil, b.setConditionFromError(err)
	}

	key := b.Prefix + "/" + m.archiveName()
	strays = slices.DeleteFunc(b.archives, func(a Object) bool { return a.Key == key })
	b.archives = []Object{{Key: key}} // the listing may be older than the archive
	b.hadDirsInUse = len(m.InUse) > 0
	if !needsVerifying(m) {
		b.Condition, b.Reason = Unverified, keptUnread
		return strays, nil
	}

	m, err = verifyArchive(ctx, store, b.Prefix, m, o)
	switch {
	case err != nil:
		return strays, b.setConditionFromError(err)
	case m.Partial || m.IsEmpty():
		b.Condition, b.Reason = Partial, "it is missing some of the host's files"
		b.base = m.Base
	default:
		b.Condition = Good
	}
	return strays, nil
}

// setConditionFromError records why the backup could not be verified. It returns err if err does
// not concern the backup itself, for example when the store is unreachable.
func (b *storedBackup) setConditionFromError(err error) error {
	wasRemoved := errors.Is(err, lifecycle.NotFound)
	switch {
	case errors.As(err, new(corruptionError)):
		b.Condition, b.Reason = Damaged, err.Error()
	case lifecycle.KindOf(err) == lifecycle.Precondition, wasRemoved:
		b.Condition, b.Reason = Unverified, err.Error()
	default:
		return err
	}
	return nil
}

// retentionScan decides, from the newest backup to the oldest, which archives have to be read.
type retentionScan struct {
	keep   RetentionPolicy
	now    time.Time
	listed []storedBackup // newest first
	good   []storedBackup // verified so far, except those from the future

	// These return the index of the oldest backup that could be removed, and of the oldest such
	// backup without directories in use, or -1. Call them only once good is not empty.
	oldestRemovable, oldestRemovableConsistent func() int
}

func newRetentionScan(
	ctx context.Context, store Store, listed []storedBackup, keep RetentionPolicy, o options,
) *retentionScan {
	s := &retentionScan{keep: keep, now: o.now, listed: listed}
	s.oldestRemovable = sync.OnceValue(func() int {
		return s.findOldestRemovable(func(storedBackup) bool { return true })
	})
	s.oldestRemovableConsistent = sync.OnceValue(func() int {
		return s.findOldestRemovable(func(b storedBackup) bool {
			// Ignoring an error is safe, because a backup is kept until a successor is verified.
			m, err := loadManifest(ctx, store, b.Prefix, b.parsedPrefix, o)
			return err == nil && len(m.InUse) == 0
		})
	})
	return s
}

func (s *retentionScan) findOldestRemovable(matches func(storedBackup) bool) int {
	for i, stored := range slices.Backward(s.listed) {
		if s.mayRemove(i) && matches(stored) {
			return i
		}
	}
	return -1
}

// needsVerifying reports whether any removal depends on the condition of the backup at index i.
func (s *retentionScan) needsVerifying(i int, m Manifest) bool {
	if len(s.good) == 0 || s.mayRemove(i) {
		return true
	}

	// The backup may take the place of an older one, which a damaged backup must not do.
	countsForLast := len(s.good) < s.keep.KeepLast
	if countsForLast && i < s.oldestRemovable() {
		return true
	}
	mayBeNewestConsistent := len(m.InUse) == 0 && !slices.ContainsFunc(s.good, storedBackup.isConsistent)
	return mayBeNewestConsistent && i < s.oldestRemovableConsistent()
}

// mayRemove reports whether the backup at index i could be removed, assuming that all newer backups
// are good.
func (s *retentionScan) mayRemove(i int) bool {
	stored := s.listed[i]
	stored.Condition = Good
	if s.keep.DropDamaged {
		stored.Condition = Damaged
	}
	isRemoved, _ := s.keep.shouldRemove(stored, i+1, s.good[0].Time.Sub(stored.Time), s.now)
	return stored.hasManifest && isRemoved
}
