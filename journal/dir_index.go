package journal

import (
	"context"
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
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

func kindIndexFileName(summary RunSummary) string {
	return summary.Began.UTC().Format(entryTimeLayout) + summary.Run
}

func runIDFromIndexFile(entry string) string { return entry[min(len(entry), len(entryTimeLayout)):] }

// parseKindIndex returns the time of each run's entry. It is zero for a run with several entries.
func parseKindIndex(entries []string) map[string]time.Time {
	beganOf := make(map[string]time.Time, len(entries))
	for _, entry := range entries {
		run := runIDFromIndexFile(entry)
		began, _ := time.Parse(entryTimeLayout, strings.TrimSuffix(entry, run))
		if _, isRepeated := beganOf[run]; isRepeated {
			began = time.Time{}
		}
		beganOf[run] = began
	}
	return beganOf
}

// isIndexFileOfRun distinguishes a run's entry from a stale entry of an earlier run with the same
// ID. Without a readable first record, only the ID is compared.
func isIndexFileOfRun(entry string, summary RunSummary) bool {
	if runIDFromIndexFile(entry) != summary.Run {
		return false
	}
	return summary.Rev == 0 || entry == kindIndexFileName(summary)
}

func (d *Dir) openRunMarkerPath(run string) string { return d.indexPath("open", run) }

// indexPathsOfRun returns the files that list the run.
func (d *Dir) indexPathsOfRun(summary RunSummary) []string {
	entries := []string{
		d.indexPath("kinds", indexDirName(summary.Kind), kindIndexFileName(summary)),
		d.indexPath("targets", indexDirName(summary.Target), summary.Run),
	}
	if summary.State == lifecycle.StateOpen {
		entries = append(entries, d.openRunMarkerPath(summary.Run))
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
		dirs[dir] = true
		dirs[filepath.Dir(dir)] = true

		file, err := d.fs.Open(name, os.O_WRONLY|os.O_CREATE)
		if err != nil {
			return err
		}
		if err := file.Close(); err != nil {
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
	summary := SummaryOf([]Record{rec})
	var entries []string
	switch {
	case rec.Rev == 1:
		entries = d.indexPathsOfRun(summary)
	case summary.State == lifecycle.StateOpen && !l.listedOpen:
		entries = []string{d.openRunMarkerPath(summary.Run)}
	}

	if err := d.createIndexFiles(entries); err != nil {
		return err
	}
	l.listedOpen = summary.State == lifecycle.StateOpen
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
	indexed, err := d.hasIndex()
	if err != nil {
		return err
	}
	if indexed {
		return nil
	}

	runs, err := d.listRunIDs()
	if err != nil {
		return err
	}
	summaries, err := d.readSummaries(ctx, runs, Query{})
	if err != nil {
		return err
	}

	var entries []string
	for _, summary := range summaries {
		entries = append(entries, d.indexPathsOfRun(summary)...)
	}
	if err := d.createIndexFiles(entries); err != nil {
		return d.wrapIOError("nothing was started", err)
	}
	return d.wrapIOError("nothing was started", d.createIndexFiles([]string{d.indexPath("complete")}))
}
