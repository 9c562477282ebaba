package backup

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// unfinishedAge is the age at which an archive without a manifest counts as unfinished. A younger
// archive may belong to a running backup.
const unfinishedAge = 24 * time.Hour

// RetentionPolicy selects the backups of a host that [ApplyRetentionPolicy] keeps. A good backup is
// kept if any of KeepLast, KeepWithin and Prefixes selects it. Without KeepLast and KeepWithin, all
// good backups are kept. The zero RetentionPolicy is refused, because it selects nothing.
type RetentionPolicy struct {
	KeepLast   int           // number of newest good backups
	KeepWithin time.Duration // maximum age of good backups, relative to the newest good one
	Prefixes   []string      // always kept, for example because a running plan will restore them

	DropDamaged    bool // remove backups that differ from their manifest
	DropUnfinished bool // remove archives without a manifest that are older than a day
}

// Condition is the condition of a backup, as determined by [ApplyRetentionPolicy].
type Condition string

// The conditions.
const (
	Good    Condition = "good"    // verified in this call
	Partial Condition = "partial" // verified, but without files, or marked by [Info].Partial
	Damaged Condition = "damaged" // the archive differs from the manifest, or the manifest is damaged
	// Unverified backups may be good: they were kept without being read, written by a newer
	// version, encrypted for other keys, or refused by the options.
	Unverified Condition = "unread"
	Unfinished Condition = "unfinished" // an archive without a manifest
)

// RetentionResult reports what [ApplyRetentionPolicy] did with one backup.
type RetentionResult struct {
	Prefix    string
	Archive   string    // for an unfinished backup, the archive's name beneath the prefix
	Time      time.Time // time in the prefix, in UTC
	Condition Condition
	Removed   bool
	Reason    string // why the backup was kept or removed, or cannot be used
}

// ApplyRetentionPolicy removes the good backups of host that keep does not select, and returns a
// result for each backup, newest first. It verifies the backups that it removes, and those that
// replace them. It reports the others as Unverified, and reads their manifests only if a removal
// depends on them.
//
// Damaged and unfinished backups are removed only with DropDamaged and DropUnfinished. Unverified
// backups are never removed. Only good backups count for KeepLast, and the newest good backup is
// always kept, as is the newest good one without directories in [Manifest].InUse. A good backup
// with a time in the future is kept, and does not count. If no backup is good, none is removed,
// because a damaged backup may be all that is left.
//
// A partial backup never counts. It is removed once a good backup in its place would be, but only
// if a good backup is newer.
//
// Like [Remove], ApplyRetentionPolicy removes the manifest before the archive. A crash in between
// leaves an archive without a manifest. All functions ignore that archive, and DropUnfinished
// removes it later.
//
// Errors: Invalid for bad arguments and for the zero RetentionPolicy; Precondition, together with
// the results, when no backup is good and the newest is not partial; and those of the store. After
// an error during verification, nothing was removed. After an error during removal, Removed tells
// which backups are gone. ApplyRetentionPolicy can be called again after any error.
func ApplyRetentionPolicy(
	ctx context.Context, store Store, host string, keep RetentionPolicy, opts ...Option,
) ([]RetentionResult, error) {
	all, err := applyRetention(ctx, store, host, keep, newOptions(opts))
	return all, lifecycle.Wrap(err, host)
}

func applyRetention(
	ctx context.Context, store Store, host string, keep RetentionPolicy, o options,
) ([]RetentionResult, error) {
	if err := keep.validate(host); err != nil {
		return nil, err
	}

	all, err := classifyBackups(ctx, store, host, keep, o)
	if err != nil {
		return nil, err
	}
	if len(all) == 0 {
		return nil, nil
	}
	if !hasCondition(all, Good) {
		if all[0].Condition == Partial { // the host may have no files
			return toRetentionResults(all), nil
		}
		return toRetentionResults(all), preconditionErrorf(
			"the node has no usable backup, so none was removed: take one now; the newest, %s, is %s: %s",
			all[0].Prefix, all[0].Condition, all[0].Reason)
	}

	markForRemoval(all, keep, o.now)
	if err := checkKeptBackupsExist(ctx, store, host, all); err != nil {
		markRemovalFailed(all)
		return toRetentionResults(all), err
	}
	return removeMarked(ctx, store, all)
}

func hasCondition(all []storedBackup, c Condition) bool {
	return slices.ContainsFunc(all, func(stored storedBackup) bool { return stored.Condition == c })
}

func (p RetentionPolicy) validate(host string) error {
	if p.KeepLast < 0 || p.KeepWithin < 0 {
		return lifecycle.Invalid.Errorf("the retention policy has a negative KeepLast or KeepWithin")
	}
	if p.KeepLast == 0 && p.KeepWithin == 0 && !p.DropDamaged && !p.DropUnfinished {
		return lifecycle.Invalid.Errorf(
			"the retention policy selects nothing: set KeepLast, KeepWithin, DropDamaged or DropUnfinished")
	}

	for _, prefix := range p.Prefixes {
		parsed, err := parsePrefix(prefix)
		if err != nil {
			return err
		}
		if parsed.host != host {
			return lifecycle.Invalid.Errorf("the retention policy lists %s, which is not a backup of %s", prefix, host)
		}
	}
	return nil
}

// markForRemoval marks the backups to remove. At least one backup is good.
func markForRemoval(all []storedBackup, keep RetentionPolicy, now time.Time) {
	newestConsistent := slices.IndexFunc(all, func(stored storedBackup) bool {
		return stored.isConsistent() && !stored.Time.After(now)
	})

	goodCount := 0
	newestGood := now
	for i := range all {
		stored := &all[i]
		if stored.Condition == Good && !stored.Time.After(now) {
			if goodCount == 0 {
				newestGood = stored.Time
			}
			goodCount++
		}

		rank := goodCount
		if stored.Condition == Partial {
			rank++
		}
		if stored.base != "" && goodCount == 0 {
			keep.Prefixes = append(slices.Clip(keep.Prefixes), stored.base)
		}

		stored.Removed, stored.Reason = keep.shouldRemove(*stored, rank, newestGood.Sub(stored.Time), now)
		if stored.Removed && i == newestConsistent {
			stored.Removed = false
			stored.Reason = "newest good backup in which no directory was in use"
		}
	}
}

// shouldRemove reports whether to remove a backup, and why. rank is its position among the good
// backups; the newest is 1. age is relative to the newest good backup, so that a wrong clock does
// not make backups look old.
func (p RetentionPolicy) shouldRemove(
	stored storedBackup, rank int, age time.Duration, now time.Time,
) (removed bool, why string) {
	switch {
	case slices.Contains(p.Prefixes, stored.Prefix):
		return false, joinReasons("listed in the retention policy", stored.Reason)
	case stored.Condition == Unverified:
		return false, stored.Reason
	case stored.Condition == Damaged:
		return p.DropDamaged, stored.Reason
	case stored.Condition == Unfinished && now.Sub(stored.lastModified()) <= unfinishedAge:
		return false, joinReasons(stored.Reason, "the backup may still be in progress")
	case stored.Condition == Unfinished:
		return p.DropUnfinished, stored.Reason
	case stored.Time.After(now):
		return false, "the time is in the future, because a clock is or was wrong: remove the backup by hand"
	case rank == 1 && stored.Condition == Partial:
		return false, joinReasons(stored.Reason, "no good backup is newer")
	case rank == 1:
		return false, "newest good backup"
	case p.KeepLast == 0 && p.KeepWithin == 0:
		return false, "the retention policy has no limit on number or age"
	case rank <= p.KeepLast:
		return false, "among the newest backups to keep"
	case p.KeepWithin > 0 && age <= p.KeepWithin:
		return false, "within the retention period"
	}
	return true, "newer good backups exist"
}

func joinReasons(parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), "; ")
}

// checkKeptBackupsExist checks that the good backups to keep still exist, because verifying the
// others may have taken long.
func checkKeptBackupsExist(ctx context.Context, store Store, host string, all []storedBackup) error {
	objects, err := store.List(ctx, rootPrefix+"/"+host+"/")
	if err != nil {
		return err
	}

	remaining := groupByBackup(objects)
	for _, stored := range all {
		isStillComplete := func(current storedBackup) bool {
			isSameArchive := func(o Object) bool { return o.Key == stored.archives[0].Key }
			return current.Prefix == stored.Prefix && current.hasManifest &&
				slices.ContainsFunc(current.archives, isSameArchive)
		}
		if stored.Condition == Good && !stored.Removed && !slices.ContainsFunc(remaining, isStillComplete) {
			return lifecycle.Conflict.Errorf(
				"somebody else has removed %s in the meantime; nothing was removed here: try again", stored.Prefix)
		}
	}
	return nil
}

// removeMarked removes the marked backups, oldest first.
func removeMarked(ctx context.Context, store Store, all []storedBackup) ([]RetentionResult, error) {
	for i := len(all) - 1; i >= 0; i-- {
		if !all[i].Removed {
			continue
		}
		if err := all[i].removeUnlessInProgress(ctx, store); err != nil {
			markRemovalFailed(all[:i+1])
			return toRetentionResults(all), err
		}
	}
	return toRetentionResults(all), nil
}

func (b *storedBackup) removeUnlessInProgress(ctx context.Context, store Store) error {
	changed, err := changedSinceListing(ctx, store, *b)
	if err != nil {
		return err
	}
	if changed {
		b.Removed = false
		b.Reason = "the backup is in progress"
		return nil
	}

	if b.Condition != Unfinished {
		if err := store.Delete(ctx, b.Prefix+manifestName); err != nil {
			return err
		}
	}
	return removeArchives(ctx, store, *b)
}

// changedSinceListing reports whether an unfinished archive has got a manifest or was replaced in
// the meantime.
func changedSinceListing(ctx context.Context, store Store, stored storedBackup) (bool, error) {
	if stored.Condition != Unfinished {
		return false, nil
	}
	objects, err := store.List(ctx, stored.Prefix+"/")
	if err != nil {
		return false, err
	}

	for _, current := range groupByBackup(objects) {
		if current.hasManifest != stored.hasManifest {
			return true, nil
		}
	}
	for _, o := range objects {
		if o.Key == stored.archives[0].Key && !o.Modified.Equal(stored.archives[0].Modified) {
			return true, nil
		}
	}
	return false, nil
}

// markRemovalFailed corrects the results of backups whose removal failed or was not attempted.
func markRemovalFailed(backups []storedBackup) {
	for i := range backups {
		if stored := &backups[i]; stored.Removed {
			stored.Removed = false
			stored.Reason = joinReasons(stored.Reason, "the removal failed: the backup or a part of it still exists")
		}
	}
}

func toRetentionResults(all []storedBackup) []RetentionResult {
	var out []RetentionResult
	for _, stored := range all {
		out = append(out, stored.RetentionResult)
	}
	return out
}
