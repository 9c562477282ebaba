package journal

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal/internal/contract"
)

// The index consists of empty files. An entry is durable before the record that needs it, and is
// removed only after the run has ended or is gone. A crash can therefore leave a stale entry, but
// never a run without its entries. Readers check each entry against the run.

// entryTimeLayout begins the entries of a kind, so that their names sort by time.
const entryTimeLayout = "20060102T150405.000000000Z-"

func (d *Dir) indexPath(names ...string) string {
	return filepath.Join(d.path, "index", filepath.Join(names...))
}

// unknownKey lists the runs that any query may concern: those whose plan was unreadable when they
// were indexed, and those whose kind or target cannot be the name of a directory.
const unknownKey = "%"

// indexDirName returns the directory name for a kind or target.
func indexDirName(name string) string {
	key := url.PathEscape(name)
	if strings.Trim(key, ".") == "" || len(key) > 255 {
		return unknownKey
	}
	return key
}

func kindIndexFileName(h RunSummary) string {
	return h.Began.UTC().Format(entryTimeLayout) + h.Run
}

func runIDFromIndexFile(entry string) string { return entry[min(len(entry), len(entryTimeLayout)):] }

// isIndexFileOfRun distinguishes a run's entry from a stale entry of an earlier run with the same
// ID. Without a readable first record, only the ID is compared.
func isIndexFileOfRun(entry string, h RunSummary) bool {
	return runIDFromIndexFile(entry) == h.Run && (h.Rev == 0 || entry == kindIndexFileName(h))
}

func (d *Dir) openRunMarkerPath(run string) string { return d.indexPath("open", run) }

// indexPathsOfRun returns the files that list the run.
func (d *Dir) indexPathsOfRun(h RunSummary) []string {
	entries := []string{
		d.indexPath("kinds", indexDirName(h.Kind), kindIndexFileName(h)),
		d.indexPath("targets", indexDirName(h.Target), h.Run),
	}
	if h.State == lifecycle.StateOpen {
		entries = append(entries, d.openRunMarkerPath(h.Run))
	}
	return entries
}

// createIndexFiles creates empty files below the index directory, durably.
func (d *Dir) createIndexFiles(names []string) error {
	dirs := map[string]bool{}
	for _, name := range names {
		dir := filepath.Dir(name)
		if err := d.mkdirAll(dir); err != nil {
			return err
		}
		// The process that made a directory may have died before it synced the parent.
		dirs[dir], dirs[filepath.Dir(dir)] = true, true
		file, err := d.fs.Open(name, os.O_WRONLY|os.O_CREATE)
		if err == nil {
			err = file.Close()
		}
		if err != nil {
			return err
		}
	}
	for dir := range dirs {
		if err := d.syncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// updateIndexForRecord creates the entries that the run needs once rec is written.
func (d *Dir) updateIndexForRecord(l *dirLease, rec Record) error {
	h := SummaryOf([]Record{rec})
	var entries []string
	switch {
	case rec.Rev == 1:
		entries = d.indexPathsOfRun(h)
	case h.State == lifecycle.StateOpen && !l.listedOpen:
		entries = []string{d.openRunMarkerPath(h.Run)}
	}
	if err := d.createIndexFiles(entries); err != nil {
		return err
	}
	l.listedOpen = h.State == lifecycle.StateOpen
	return nil
}

func (d *Dir) hasIndex() (bool, error) {
	file, err := d.fs.Open(d.indexPath("complete"), os.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, d.wrapIOError("the index cannot be read", err)
	}
	return true, d.wrapIOError("the index cannot be read", file.Close())
}

// ensureIndex indexes a directory that has no complete index. Several processes may do so at once.
func (d *Dir) ensureIndex(ctx context.Context) error {
	if indexed, err := d.hasIndex(); indexed || err != nil {
		return err
	}
	runs, err := d.listRunIDs()
	if err != nil {
		return err
	}
	heads, err := d.readSummaries(ctx, runs, Query{})
	if err != nil {
		return err
	}
	var entries []string
	for _, h := range heads {
		entries = append(entries, d.indexPathsOfRun(h)...)
	}
	if err = d.createIndexFiles(entries); err == nil {
		err = d.createIndexFiles([]string{d.indexPath("complete")})
	}
	return d.wrapIOError("nothing was started", err)
}

// Find implements [Journal]. With Open or Target, Find reads only the open runs, or those
// of the target. With Kind, Find stops reading at the limit.
func (d *Dir) Find(ctx context.Context, q Query) ([]RunSummary, error) {
	heads, err := d.findRuns(ctx, q)
	return heads, lifecycle.Wrap(err, "")
}

func (d *Dir) findRuns(ctx context.Context, q Query) (_ []RunSummary, err error) {
	if err := cmp.Or(d.checkPathIsSet(), cmp.Or(q.Check(), ctx.Err())); err != nil {
		return nil, err
	}
	var after RunSummary
	if q.After != "" {
		if after, err = d.readSummary(q.After); err != nil {
			return nil, err
		}
	}
	indexed, err := d.hasIndex()
	if err != nil {
		return nil, err
	}
	var runs []string
	switch {
	case !indexed || q == Query{}:
		runs, err = d.listRunIDs()
	case q.Open:
		runs, err = d.listIndex("open", ".")
	case q.Target != "":
		runs, err = d.listIndex("targets", indexDirName(q.Target), unknownKey)
	default:
		return d.findByKind(ctx, q, after)
	}
	if err != nil {
		return nil, err
	}
	heads, err := d.readSummaries(ctx, runs, q)
	if err != nil {
		return nil, err
	}
	return q.Page(heads, after), nil
}

// listIndex returns the names in the given subdirectories of a part of the index.
func (d *Dir) listIndex(part string, keys ...string) (all []string, err error) {
	for _, key := range keys {
		names, err := d.fs.ReadDir(d.indexPath(part, key))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, d.wrapIOError("the index cannot be read", err)
		}
		all = append(all, names...)
	}
	return all, nil
}

// listKindIndex returns the entries of a kind, or of all kinds with that prefix, newest first.
func (d *Dir) listKindIndex(kind string) ([]string, error) {
	keys, err := d.listIndex("kinds", ".")
	if err != nil {
		return nil, err
	}
	keys = slices.DeleteFunc(keys, func(key string) bool {
		name, _ := url.PathUnescape(key)
		return key != unknownKey && !Query{Kind: kind}.Matches(RunSummary{Kind: name})
	})
	entries, err := d.listIndex("kinds", keys...)
	slices.Sort(entries)
	slices.Reverse(entries)
	return slices.Compact(entries), err
}

// findByKind reads runs in the order of the index, and stops at the limit.
func (d *Dir) findByKind(
	ctx context.Context, q Query, after RunSummary,
) ([]RunSummary, error) {
	entries, err := d.listKindIndex(q.Kind)
	if err != nil {
		return nil, err
	}
	if q.After != "" {
		cursor := kindIndexFileName(after)
		if i := slices.IndexFunc(entries, func(entry string) bool { return isIndexFileOfRun(entry, after) }); i >= 0 {
			cursor = entries[i] // a damaged run may have lost its time
		}
		entries = slices.DeleteFunc(entries, func(entry string) bool { return entry >= cursor })
	}
	var heads []RunSummary
	for _, entry := range entries {
		found, err := d.readSummaries(ctx, []string{runIDFromIndexFile(entry)}, q)
		if err != nil {
			return nil, err
		}
		if len(found) > 0 && isIndexFileOfRun(entry, found[0]) {
			if heads = append(heads, found[0]); len(heads) == q.Limit {
				break
			}
		}
	}
	return heads, nil
}

// readSummaries returns the runs that exist and match q.
func (d *Dir) readSummaries(ctx context.Context, runs []string, q Query) ([]RunSummary, error) {
	var heads []RunSummary
	for _, run := range slices.Compact(slices.Sorted(slices.Values(runs))) {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if lifecycle.CheckRunID(run) != nil {
			continue
		}
		h, err := d.readSummary(run)
		if err != nil && !errors.Is(err, lifecycle.NotFound) {
			return nil, err
		}
		if err == nil && q.Matches(h) {
			heads = append(heads, h)
		}
	}
	return heads, nil
}

// readSummary reports corruption in the summary's Err, and failures of the file system as an error.
func (d *Dir) readSummary(run string) (RunSummary, error) {
	recs, _, err := d.readRunFile(run)
	if kind := lifecycle.KindOf(err); kind == lifecycle.Internal || kind == lifecycle.Precondition {
		h := RunSummary{Run: run}
		if len(recs) > 0 {
			h = SummaryOf(recs)
		}
		h.State, h.Ended, h.Err = lifecycle.StateOpen, time.Time{}, err
		return h, nil
	}
	if err != nil {
		return RunSummary{}, err
	}
	if len(recs) == 0 {
		return RunSummary{}, contract.RunNotFoundError(run)
	}
	h := SummaryOf(recs)
	if plan := recs[0].Plan; h.State == lifecycle.StateOpen && plan != nil {
		if last, _ := d.readLastOwner(plan.LeaseTarget()); last.Run == run { // Acquire reports a damaged owner file
			h.Owner = last.Owner
		}
	}
	return h, nil
}

// Remove implements [Journal]. After a crash, the run has either all its records or none.
func (d *Dir) Remove(ctx context.Context, h RunSummary) error {
	return lifecycle.Wrap(d.removeRun(ctx, h), "")
}

func (d *Dir) removeRun(ctx context.Context, h RunSummary) error {
	recs, err := d.readRecords(ctx, h.Run)
	if err != nil {
		return err
	}
	if recs[0].Plan == nil {
		return lifecycle.Internal.Errorf("%s: %w", d.runFilePath(h.Run), newCorruptionError("it has no plan"))
	}
	// No process can continue the run during the removal, because Acquire needs the same gate.
	door, err := d.lockAcquireGate(ctx, recs[0].Plan.LeaseTarget())
	if err != nil {
		return err
	}
	defer door.Close()
	file, err := d.fs.OpenLocked(d.runFilePath(h.Run), os.O_RDWR)
	if errors.Is(err, errFileLocked) {
		return contract.LockedByOwnerError("run "+h.Run, h.Run, "")
	}
	if err != nil {
		return d.wrapIOError("the run was kept", err)
	}
	defer file.Close()
	if recs, _, err = d.readRunFile(h.Run); err == nil {
		err = checkRemovable(h, recs)
	}
	if err != nil {
		return err
	}
	// Remove the requests first: otherwise the next run of that name would receive them.
	if err = d.fs.Remove(d.requestFilePath(h.Run)); err == nil {
		err = d.syncDir(filepath.Dir(d.requestFilePath(h.Run)))
	}
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = d.fs.Remove(d.runFilePath(h.Run))
	}
	if err == nil {
		d.removeIndexFiles(SummaryOf(recs))
	}
	return d.wrapIOError("the run was kept", err)
}

// removeIndexFiles removes a run from the index, once the run cannot come back after a crash.
// Errors are ignored, because readers skip stale entries.
func (d *Dir) removeIndexFiles(h RunSummary) {
	if d.syncDir(filepath.Join(d.path, "runs")) != nil {
		return
	}
	for _, name := range append(d.indexPathsOfRun(h), d.openRunMarkerPath(h.Run)) {
		_ = d.fs.Remove(name)
	}
}
