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

func (j *Dir) indexPath(names ...string) string {
	return filepath.Join(j.path, "index", filepath.Join(names...))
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

func (j *Dir) openRunMarkerPath(run string) string { return j.indexPath("open", run) }

// indexPathsOfRun returns the files that list the run.
func (j *Dir) indexPathsOfRun(h RunSummary) []string {
	entries := []string{
		j.indexPath("kinds", indexDirName(h.Kind), kindIndexFileName(h)),
		j.indexPath("targets", indexDirName(h.Target), h.Run),
	}
	if h.State == lifecycle.StateOpen {
		entries = append(entries, j.openRunMarkerPath(h.Run))
	}
	return entries
}

// createIndexFiles creates empty files below the index directory, durably.
func (j *Dir) createIndexFiles(names []string) error {
	dirs := map[string]bool{}
	for _, name := range names {
		dir := filepath.Dir(name)
		if err := j.mkdirAll(dir); err != nil {
			return err
		}
		// The process that made a directory may have died before it synced the parent.
		dirs[dir], dirs[filepath.Dir(dir)] = true, true
		file, err := j.fs.Open(name, os.O_WRONLY|os.O_CREATE)
		if err == nil {
			err = file.Close()
		}
		if err != nil {
			return err
		}
	}
	for dir := range dirs {
		if err := j.syncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// updateIndexForRecord creates the entries that the run needs once rec is written.
func (j *Dir) updateIndexForRecord(l *dirLease, rec Record) error {
	h := SummaryOf([]Record{rec})
	var entries []string
	switch {
	case rec.Rev == 1:
		entries = j.indexPathsOfRun(h)
	case h.State == lifecycle.StateOpen && !l.listedOpen:
		entries = []string{j.openRunMarkerPath(h.Run)}
	}
	if err := j.createIndexFiles(entries); err != nil {
		return err
	}
	l.listedOpen = h.State == lifecycle.StateOpen
	return nil
}

func (j *Dir) hasIndex() (bool, error) {
	file, err := j.fs.Open(j.indexPath("complete"), os.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, j.wrapIOError("the index cannot be read", err)
	}
	return true, j.wrapIOError("the index cannot be read", file.Close())
}

// ensureIndex indexes a directory that has no complete index. Several processes may do so at once.
func (j *Dir) ensureIndex(ctx context.Context) error {
	if indexed, err := j.hasIndex(); indexed || err != nil {
		return err
	}
	runs, err := j.listRunIDs()
	if err != nil {
		return err
	}
	heads, err := j.readSummaries(ctx, runs, Query{})
	if err != nil {
		return err
	}
	var entries []string
	for _, h := range heads {
		entries = append(entries, j.indexPathsOfRun(h)...)
	}
	if err = j.createIndexFiles(entries); err == nil {
		err = j.createIndexFiles([]string{j.indexPath("complete")})
	}
	return j.wrapIOError("nothing was started", err)
}

// Find implements [Journal]. With Open or Target, Find reads only the open runs, or those
// of the target. With Kind, Find stops reading at the limit.
func (j *Dir) Find(ctx context.Context, q Query) ([]RunSummary, error) {
	heads, err := j.findRuns(ctx, q)
	return heads, lifecycle.Wrap(err, "")
}

func (j *Dir) findRuns(ctx context.Context, q Query) (_ []RunSummary, err error) {
	if err := cmp.Or(j.checkPathIsSet(), cmp.Or(q.Check(), ctx.Err())); err != nil {
		return nil, err
	}
	var after RunSummary
	if q.After != "" {
		if after, err = j.readSummary(q.After); err != nil {
			return nil, err
		}
	}
	indexed, err := j.hasIndex()
	if err != nil {
		return nil, err
	}
	var runs []string
	switch {
	case !indexed || q == Query{}:
		runs, err = j.listRunIDs()
	case q.Open:
		runs, err = j.listIndex("open", ".")
	case q.Target != "":
		runs, err = j.listIndex("targets", indexDirName(q.Target), unknownKey)
	default:
		return j.findByKind(ctx, q, after)
	}
	if err != nil {
		return nil, err
	}
	heads, err := j.readSummaries(ctx, runs, q)
	if err != nil {
		return nil, err
	}
	return q.Page(heads, after), nil
}

// listIndex returns the names in the given subdirectories of a part of the index.
func (j *Dir) listIndex(part string, keys ...string) (all []string, err error) {
	for _, key := range keys {
		names, err := j.fs.ReadDir(j.indexPath(part, key))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, j.wrapIOError("the index cannot be read", err)
		}
		all = append(all, names...)
	}
	return all, nil
}

// listKindIndex returns the entries of a kind, or of all kinds with that prefix, newest first.
func (j *Dir) listKindIndex(kind string) ([]string, error) {
	keys, err := j.listIndex("kinds", ".")
	if err != nil {
		return nil, err
	}
	keys = slices.DeleteFunc(keys, func(key string) bool {
		name, _ := url.PathUnescape(key)
		return key != unknownKey && !Query{Kind: kind}.Matches(RunSummary{Kind: name})
	})
	entries, err := j.listIndex("kinds", keys...)
	slices.Sort(entries)
	slices.Reverse(entries)
	return slices.Compact(entries), err
}

// findByKind reads runs in the order of the index, and stops at the limit.
func (j *Dir) findByKind(
	ctx context.Context, q Query, after RunSummary,
) ([]RunSummary, error) {
	entries, err := j.listKindIndex(q.Kind)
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
		found, err := j.readSummaries(ctx, []string{runIDFromIndexFile(entry)}, q)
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
func (j *Dir) readSummaries(ctx context.Context, runs []string, q Query) ([]RunSummary, error) {
	var heads []RunSummary
	for _, run := range slices.Compact(slices.Sorted(slices.Values(runs))) {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if lifecycle.CheckRunID(run) != nil {
			continue
		}
		h, err := j.readSummary(run)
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
func (j *Dir) readSummary(run string) (RunSummary, error) {
	recs, _, err := j.readRunFile(run)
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
		if last, _ := j.readLastOwner(plan.LeaseTarget()); last.Run == run { // Acquire reports a damaged owner file
			h.Owner = last.Owner
		}
	}
	return h, nil
}

// Remove implements [Journal]. After a crash, the run has either all its records or none.
func (j *Dir) Remove(ctx context.Context, h RunSummary) error {
	return lifecycle.Wrap(j.removeRun(ctx, h), "")
}

func (j *Dir) removeRun(ctx context.Context, h RunSummary) error {
	recs, err := j.readRecords(ctx, h.Run)
	if err != nil {
		return err
	}
	if recs[0].Plan == nil {
		return lifecycle.Internal.Errorf("%s: %w", j.runFilePath(h.Run), newCorruptionError("it has no plan"))
	}
	// No process can continue the run during the removal, because Acquire needs the same gate.
	door, err := j.lockAcquireGate(ctx, recs[0].Plan.LeaseTarget())
	if err != nil {
		return err
	}
	defer door.Close()
	file, err := j.fs.OpenLocked(j.runFilePath(h.Run), os.O_RDWR)
	if errors.Is(err, errFileLocked) {
		return contract.LockedByOwnerError("run "+h.Run, h.Run, "")
	}
	if err != nil {
		return j.wrapIOError("the run was kept", err)
	}
	defer file.Close()
	if recs, _, err = j.readRunFile(h.Run); err == nil {
		err = checkRemovable(h, recs)
	}
	if err != nil {
		return err
	}
	// Remove the requests first: otherwise the next run of that name would receive them.
	if err = j.fs.Remove(j.requestFilePath(h.Run)); err == nil {
		err = j.syncDir(filepath.Dir(j.requestFilePath(h.Run)))
	}
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = j.fs.Remove(j.runFilePath(h.Run))
	}
	if err == nil {
		j.removeIndexFiles(SummaryOf(recs))
	}
	return j.wrapIOError("the run was kept", err)
}

// removeIndexFiles removes a run from the index, once the run cannot come back after a crash.
// Errors are ignored, because readers skip stale entries.
func (j *Dir) removeIndexFiles(h RunSummary) {
	if j.syncDir(filepath.Join(j.path, "runs")) != nil {
		return
	}
	for _, name := range append(j.indexPathsOfRun(h), j.openRunMarkerPath(h.Run)) {
		_ = j.fs.Remove(name)
	}
}
