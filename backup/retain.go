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

// unfinishedAge is the age at which an archive without a manifest counts as unfinished. A younger one may still be in the making.
const unfinishedAge = 24 * time.Hour

// Keep selects the backups of a host that [Retain] keeps. A good backup is kept if any of Last, Within and Prefixes selects it.
// Without Last and Within, all good backups are kept. The zero Keep is refused, because it selects nothing.
type Keep struct {
	Last     int           // number of newest good backups
	Within   time.Duration // good backups up to this much older than the newest good one
	Prefixes []string      // always kept, for example because a running plan will restore them

	DropDamaged    bool // remove backups that differ from their manifest
	DropUnfinished bool // remove archives without a manifest that are older than a day
}

// Condition is the condition of a backup, as [Retain] found it.
type Condition string

// The conditions.
const (
	Good       Condition = "good"       // verified in this call
	Damaged    Condition = "damaged"    // the archive differs from the manifest, or the manifest is damaged
	Unread     Condition = "unread"     // could not be verified, but may be good: of a newer version, sealed for others, or refused by the options
	Unfinished Condition = "unfinished" // an archive without a manifest
)

// Retained tells what [Retain] did with one backup.
type Retained struct {
	Prefix    string
	Archive   string    // of an unfinished backup: the archive's name beneath the prefix
	Time      time.Time // of the prefix, in UTC
	Condition Condition
	Removed   bool   // in a dry run: would be removed
	Why       string // why the backup was kept or removed, or cannot be used
}

// Retain verifies all backups of host, removes the good ones that keep does not select, and returns the result for each, newest
// first. Damaged and unfinished backups are removed only with DropDamaged and DropUnfinished, and unread ones never. Only good
// backups count for Last, and the newest good backup is always kept. A good backup with a time in the future is kept, and does
// not count. If no backup is good, none is removed, because a damaged backup may be all that is left.
//
// Retain does not look into the backups: those of a node that was erased, and has not got its files back, are good, too. Until then,
// name the backup with the files in Keep.Prefixes.
//
// Like [Remove], Retain removes the manifest before the archive. After a crash in between, an archive without a manifest is left,
// which all functions ignore, and which DropUnfinished removes later.
//
// Errors: Invalid for bad arguments and for the zero Keep; Precondition when no backup is good, with the results; and those of
// the store. After an error during verification, nothing was removed. After an error during removal, Removed tells which backups
// are gone. Retain can be called again after any error.
func Retain(ctx context.Context, store Store, host string, keep Keep, opts ...Option) ([]Retained, error) {
	all, err := retain(ctx, store, host, keep, newOptions(opts))
	return all, lifecycle.Wrap(err, "backup.Retain", host)
}

func retain(ctx context.Context, store Store, host string, keep Keep, o options) ([]Retained, error) {
	if err := keep.check(host); err != nil {
		return nil, err
	}
	all, err := survey(ctx, store, host, o)
	if err != nil || len(all) == 0 {
		return nil, err
	}
	if !slices.ContainsFunc(all, func(f found) bool { return f.Condition == Good }) {
		return results(all), refuse("no backup of the host is good, so none was removed: make one now; the newest, %s, is %s: %s",
			all[0].Prefix, all[0].Condition, all[0].Why)
	}
	decide(all, keep, o.now)
	if o.dryRun {
		return results(all), nil
	}
	if err := stillThere(ctx, store, host, all); err != nil {
		return undo(all, all), err
	}
	return carryOut(ctx, store, all)
}

func (k Keep) check(host string) error {
	if k.Last < 0 || k.Within < 0 {
		return lifecycle.Errorf(lifecycle.Invalid, "", "", "Keep has a negative number or time")
	}
	if k.Last == 0 && k.Within == 0 && !k.DropDamaged && !k.DropUnfinished {
		return lifecycle.Errorf(lifecycle.Invalid, "", "", "Keep selects nothing: set Last, Within, DropDamaged or DropUnfinished")
	}
	for _, prefix := range k.Prefixes {
		at, err := parsePrefix(prefix)
		if err != nil {
			return err
		}
		if at.host != host {
			return lifecycle.Errorf(lifecycle.Invalid, "", "", "Keep names %s, which is not a backup of %s", prefix, host)
		}
	}
	return nil
}

// found is a backup, or the remains of one.
type found struct {
	Retained
	place
	manifest bool
	archives []Object
}

// modified returns the time of the latest archive, or that of the prefix, whichever is later.
func (f found) modified() time.Time {
	t := f.time
	for _, o := range f.archives {
		if o.Modified.After(t) {
			t = o.Modified
		}
	}
	return t
}

// survey finds and verifies all backups of host, newest first. Other objects are ignored.
func survey(ctx context.Context, store Store, host string, o options) ([]found, error) {
	objects, err := listObjects(ctx, store, host)
	if err != nil {
		return nil, err
	}
	var all []found
	for _, f := range group(objects) {
		strays := f.archives
		if f.manifest {
			if strays, err = f.judge(ctx, store, o); err != nil {
				return nil, err
			}
			all = append(all, f)
		}
		for _, o := range strays {
			s := f
			s.Archive, s.archives = strings.TrimPrefix(o.Key, f.Prefix+"/"), []Object{o}
			s.Condition, s.Why = Unfinished, "no manifest names it"
			all = append(all, s)
		}
	}
	return all, nil
}

func group(objects []Object) []found {
	at := map[string]*found{}
	for _, o := range objects {
		prefix, isManifest := strings.CutSuffix(o.Key, manifestName)
		if !isManifest {
			prefix = path.Dir(o.Key)
		}
		where, err := parsePrefix(prefix)
		if err != nil || !isManifest && !archiveName.MatchString(path.Base(o.Key)) {
			continue
		}
		f := at[prefix]
		if f == nil {
			f = &found{Retained: Retained{Prefix: prefix, Time: where.time}, place: where}
			at[prefix] = f
		}
		if isManifest {
			f.manifest = true
		} else {
			f.archives = append(f.archives, o)
		}
	}
	var all []found
	for _, f := range at {
		all = append(all, *f)
	}
	slices.SortFunc(all, func(a, b found) int { return cmp.Or(b.time.Compare(a.time), cmp.Compare(b.run, a.run)) })
	return all
}

// judge sets the condition of a backup that has a manifest, and returns the archives that the manifest does not name. Errors that
// do not concern the backup itself are returned.
func (f *found) judge(ctx context.Context, store Store, o options) (strays []Object, err error) {
	m, err := load(ctx, store, f.Prefix, f.place, o)
	if err == nil { // else the manifest may name any of them
		key := f.Prefix + "/" + m.archive()
		strays = slices.DeleteFunc(f.archives, func(a Object) bool { return a.Key == key })
		f.archives = []Object{{Key: key}} // the listing may be older than the archive
		_, err = proven(ctx, store, f.Prefix, m, o)
	}
	switch {
	case err == nil:
		f.Condition = Good
	case errors.As(err, new(damage)):
		f.Condition, f.Why = Damaged, err.Error()
	case lifecycle.KindOf(err) == lifecycle.Precondition, errors.Is(err, lifecycle.NotFound): // it was removed meanwhile
		f.Condition, f.Why = Unread, err.Error()
	default:
		return nil, err
	}
	return strays, nil
}

// decide marks the backups to remove. At least one backup is good.
func decide(all []found, keep Keep, now time.Time) {
	good, newest := 0, now
	for i := range all {
		f := &all[i]
		if f.Condition == Good && !f.Time.After(now) {
			if good == 0 {
				newest = f.Time
			}
			good++
		}
		f.Removed, f.Why = keep.verdict(*f, good, newest.Sub(f.Time), now)
	}
}

// verdict returns whether a backup is removed, and why. good is its number among the good backups, from the newest, 1. age is
// relative to the newest good backup, so that a wrong clock does not make backups old.
func (k Keep) verdict(f found, good int, age time.Duration, now time.Time) (removed bool, why string) {
	switch {
	case slices.Contains(k.Prefixes, f.Prefix):
		return false, reasons("Keep names the backup", f.Why)
	case f.Condition == Unread:
		return false, f.Why
	case f.Condition == Damaged:
		return k.DropDamaged, f.Why
	case f.Condition == Unfinished && now.Sub(f.modified()) <= unfinishedAge:
		return false, reasons(f.Why, "the backup may still be in progress")
	case f.Condition == Unfinished:
		return k.DropUnfinished, f.Why
	case f.Time.After(now):
		return false, "the time is in the future, because a clock is or was wrong: remove the backup by hand"
	case good == 1:
		return false, "newest good backup"
	case k.Last == 0 && k.Within == 0:
		return false, "no number or time is set"
	case good <= k.Last:
		return false, "among the last ones to keep"
	case k.Within > 0 && age <= k.Within:
		return false, "young enough"
	}
	return true, "there are newer good ones"
}

func reasons(parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), "; ")
}

// stillThere checks that the good backups to keep still exist, because verifying the others may have taken long.
func stillThere(ctx context.Context, store Store, host string, all []found) error {
	objects, err := store.List(ctx, root+"/"+host+"/")
	if err != nil {
		return err
	}
	left := group(objects)
	for _, f := range all {
		whole := func(now found) bool {
			same := func(o Object) bool { return o.Key == f.archives[0].Key }
			return now.Prefix == f.Prefix && now.manifest && slices.ContainsFunc(now.archives, same)
		}
		if f.Condition == Good && !f.Removed && !slices.ContainsFunc(left, whole) {
			return lifecycle.Errorf(lifecycle.Conflict, "", "",
				"somebody else has removed %s in the meantime; nothing was removed here: try again", f.Prefix)
		}
	}
	return nil
}

// carryOut removes the marked backups, oldest first.
func carryOut(ctx context.Context, store Store, all []found) ([]Retained, error) {
	for i := len(all) - 1; i >= 0; i-- {
		if !all[i].Removed {
			continue
		}
		again, err := inProgress(ctx, store, all[i])
		switch {
		case err == nil && again:
			all[i].Removed, all[i].Why = false, "the backup is in progress"
		case err == nil:
			if all[i].Condition != Unfinished {
				err = store.Delete(ctx, all[i].Prefix+manifestName)
			}
			if err == nil {
				err = removeArchives(ctx, store, all[i])
			}
		}
		if err != nil {
			return undo(all[:i+1], all), err
		}
	}
	return results(all), nil
}

// inProgress reports whether an unfinished archive has got a manifest or was replaced in the meantime.
func inProgress(ctx context.Context, store Store, f found) (bool, error) {
	if f.Condition != Unfinished {
		return false, nil
	}
	objects, err := store.List(ctx, f.Prefix+"/")
	for _, now := range group(objects) {
		if now.manifest != f.manifest {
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

// undo marks backups as not removed.
func undo(some, all []found) []Retained {
	for i := range some {
		if some[i].Removed {
			some[i].Removed, some[i].Why = false, reasons(some[i].Why, "the removal failed: the backup or a part of it still exists")
		}
	}
	return results(all)
}

func results(all []found) []Retained {
	var out []Retained
	for _, f := range all {
		out = append(out, f.Retained)
	}
	return out
}
