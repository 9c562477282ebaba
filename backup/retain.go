package backup

import (
	"cmp"
	"context"
	"errors"
	"path"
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
	// may be good: kept without being read, written by a newer version, encrypted for other keys,
	// or refused by the options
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
// replace them. It does not read the other archives, and reports them as Unverified.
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
	if err != nil || len(all) == 0 {
		return nil, err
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
		return markRemovalFailed(all, all), err
	}
	return removeMarked(ctx, store, all)
}

func hasCondition(all []storedBackup, c Condition) bool {
	return slices.ContainsFunc(all, func(f storedBackup) bool { return f.Condition == c })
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
		at, err := parsePrefix(prefix)
		if err != nil {
			return err
		}
		if at.host != host {
			return lifecycle.Invalid.Errorf("the retention policy lists %s, which is not a backup of %s", prefix, host)
		}
	}
	return nil
}

// storedBackup is a backup in the store, or the remains of one.
type storedBackup struct {
	RetentionResult
	parsedPrefix
	hasManifest bool
	base        string // see [Info]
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
	s := retentionScan{keep: keep, now: o.now, listed: groupByBackup(objects)}
	for i, f := range s.listed {
		strays := f.archives
		if f.hasManifest {
			needsVerifying := func(m Manifest) bool { return s.needsVerifying(i, m) }
			if strays, err = f.setCondition(ctx, store, o, needsVerifying); err != nil {
				return nil, err
			}
			if f.Condition == Good && !f.Time.After(o.now) {
				s.good = append(s.good, f)
			}
			all = append(all, f)
		}
		for _, o := range strays {
			s := f
			s.Archive, s.archives = strings.TrimPrefix(o.Key, f.Prefix+"/"), []Object{o}
			s.Condition, s.Reason = Unfinished, "no manifest names it"
			all = append(all, s)
		}
	}
	return all, nil
}

// retentionScan decides, from the newest backup to the oldest, which archives have to be read.
type retentionScan struct {
	keep   RetentionPolicy
	now    time.Time
	listed []storedBackup // newest first
	good   []storedBackup // verified so far, except those from the future
}

// needsVerifying reports whether any removal depends on the condition of the backup at index i.
func (s retentionScan) needsVerifying(i int, m Manifest) bool {
	if len(s.good) == 0 || s.mayRemove(i) {
		return true
	}
	countsForLast := len(s.good) < s.keep.KeepLast
	mayBeNewestConsistent := len(m.InUse) == 0 && !slices.ContainsFunc(s.good, storedBackup.isConsistent)
	if !countsForLast && !mayBeNewestConsistent {
		return false
	}

	// The backup would take the place of an older one, which a damaged backup must not do.
	for older := i + 1; older < len(s.listed); older++ {
		if s.mayRemove(older) {
			return true
		}
	}
	return false
}

// mayRemove reports whether the backup at index i could be removed, assuming that all newer backups
// are good.
func (s retentionScan) mayRemove(i int) bool {
	f := s.listed[i]
	f.Condition = Good
	if s.keep.DropDamaged {
		f.Condition = Damaged
	}
	isRemoved, _ := s.keep.shouldRemove(f, i+1, s.good[0].Time.Sub(f.Time), s.now)
	return f.hasManifest && isRemoved
}

func groupByBackup(objects []Object) []storedBackup {
	at := map[string]*storedBackup{}
	for _, o := range objects {
		prefix, isManifest := strings.CutSuffix(o.Key, manifestName)
		if !isManifest {
			prefix = path.Dir(o.Key)
		}
		where, err := parsePrefix(prefix)
		if err != nil || !isManifest && !archiveNamePattern.MatchString(path.Base(o.Key)) {
			continue
		}
		f := at[prefix]
		if f == nil {
			f = &storedBackup{RetentionResult: RetentionResult{Prefix: prefix, Time: where.time}, parsedPrefix: where}
			at[prefix] = f
		}
		if isManifest {
			f.hasManifest = true
		} else {
			f.archives = append(f.archives, o)
		}
	}
	var all []storedBackup
	for _, f := range at {
		all = append(all, *f)
	}
	slices.SortFunc(all, func(a, b storedBackup) int {
		return cmp.Or(b.time.Compare(a.time), cmp.Compare(b.run, a.run))
	})
	return all
}

// setCondition sets the condition of a backup that has a manifest, and returns the archives that
// the manifest does not name. Errors that do not concern the backup itself are returned.
func (b *storedBackup) setCondition(
	ctx context.Context, store Store, o options, needsVerifying func(Manifest) bool,
) (strays []Object, err error) {
	m, err := loadManifest(ctx, store, b.Prefix, b.parsedPrefix, o)
	if err == nil { // without a readable manifest, any of the archives may be the valid one
		key := b.Prefix + "/" + m.archiveName()
		strays = slices.DeleteFunc(b.archives, func(a Object) bool { return a.Key == key })
		b.archives = []Object{{Key: key}} // the listing may be older than the archive
		b.hadDirsInUse = len(m.InUse) > 0
		if !needsVerifying(m) {
			b.Condition, b.Reason = Unverified, "the retention policy keeps it in any condition"
			return strays, nil
		}
		m, err = verifyArchive(ctx, store, b.Prefix, m, o)
	}
	switch {
	case err == nil && (m.Partial || m.IsEmpty()):
		b.Condition, b.Reason = Partial, "it is missing some of the host's files"
		b.base = m.Base
	case err == nil:
		b.Condition = Good
	case errors.As(err, new(corruptionError)):
		b.Condition, b.Reason = Damaged, err.Error()
	case lifecycle.KindOf(err) == lifecycle.Precondition, errors.Is(err, lifecycle.NotFound):
		// NotFound: the backup was removed in the meantime
		b.Condition, b.Reason = Unverified, err.Error()
	default:
		return nil, err
	}
	return strays, nil
}

// markForRemoval marks the backups to remove. At least one backup is good.
func markForRemoval(all []storedBackup, keep RetentionPolicy, now time.Time) {
	newestConsistent := slices.IndexFunc(all, func(f storedBackup) bool {
		return f.isConsistent() && !f.Time.After(now)
	})
	good, newest := 0, now
	for i := range all {
		f := &all[i]
		if f.Condition == Good && !f.Time.After(now) {
			if good == 0 {
				newest = f.Time
			}
			good++
		}
		rank := good
		if f.Condition == Partial {
			rank++
		}
		if f.base != "" && good == 0 {
			keep.Prefixes = append(slices.Clip(keep.Prefixes), f.base)
		}
		f.Removed, f.Reason = keep.shouldRemove(*f, rank, newest.Sub(f.Time), now)
		if f.Removed && i == newestConsistent {
			f.Removed, f.Reason = false, "newest good backup in which no directory was in use"
		}
	}
}

// shouldRemove reports whether to remove a backup, and why. good is its rank among the good
// backups; the newest is 1. age is relative to the newest good backup, so that a wrong clock does
// not make backups look old.
func (p RetentionPolicy) shouldRemove(
	f storedBackup, good int, age time.Duration, now time.Time,
) (removed bool, why string) {
	switch {
	case slices.Contains(p.Prefixes, f.Prefix):
		return false, joinReasons("listed in the retention policy", f.Reason)
	case f.Condition == Unverified:
		return false, f.Reason
	case f.Condition == Damaged:
		return p.DropDamaged, f.Reason
	case f.Condition == Unfinished && now.Sub(f.lastModified()) <= unfinishedAge:
		return false, joinReasons(f.Reason, "the backup may still be in progress")
	case f.Condition == Unfinished:
		return p.DropUnfinished, f.Reason
	case f.Time.After(now):
		return false, "the time is in the future, because a clock is or was wrong: remove the backup by hand"
	case good == 1 && f.Condition == Partial:
		return false, joinReasons(f.Reason, "no good backup is newer")
	case good == 1:
		return false, "newest good backup"
	case p.KeepLast == 0 && p.KeepWithin == 0:
		return false, "the retention policy has no limit on number or age"
	case good <= p.KeepLast:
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
	left := groupByBackup(objects)
	for _, f := range all {
		whole := func(now storedBackup) bool {
			same := func(o Object) bool { return o.Key == f.archives[0].Key }
			return now.Prefix == f.Prefix && now.hasManifest && slices.ContainsFunc(now.archives, same)
		}
		if f.Condition == Good && !f.Removed && !slices.ContainsFunc(left, whole) {
			return lifecycle.Conflict.Errorf(
				"somebody else has removed %s in the meantime; nothing was removed here: try again", f.Prefix)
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
		again, err := changedSinceListing(ctx, store, all[i])
		switch {
		case err == nil && again:
			all[i].Removed, all[i].Reason = false, "the backup is in progress"
		case err == nil:
			if all[i].Condition != Unfinished {
				err = store.Delete(ctx, all[i].Prefix+manifestName)
			}
			if err == nil {
				err = removeArchives(ctx, store, all[i])
			}
		}
		if err != nil {
			return markRemovalFailed(all[:i+1], all), err
		}
	}
	return toRetentionResults(all), nil
}

// changedSinceListing reports whether an unfinished archive has got a manifest or was replaced in
// the meantime.
func changedSinceListing(ctx context.Context, store Store, f storedBackup) (bool, error) {
	if f.Condition != Unfinished {
		return false, nil
	}
	objects, err := store.List(ctx, f.Prefix+"/")
	for _, now := range groupByBackup(objects) {
		if now.hasManifest != f.hasManifest {
			return true, err
		}
	}
	for _, o := range objects {
		if o.Key == f.archives[0].Key && !o.Modified.Equal(f.archives[0].Modified) {
			return true, err
		}
	}
	return false, err
}

// markRemovalFailed corrects the results of backups whose removal failed or was not attempted.
func markRemovalFailed(some, all []storedBackup) []RetentionResult {
	for i := range some {
		if some[i].Removed {
			some[i].Removed, some[i].Reason = false,
				joinReasons(some[i].Reason, "the removal failed: the backup or a part of it still exists")
		}
	}
	return toRetentionResults(all)
}

func toRetentionResults(all []storedBackup) []RetentionResult {
	var out []RetentionResult
	for _, f := range all {
		out = append(out, f.RetentionResult)
	}
	return out
}
