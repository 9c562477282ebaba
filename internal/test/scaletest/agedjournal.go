package scaletest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// AddEndedRuns adds n ended runs to a journal. Half of them are jobs, each with one run of 2.7 KB
// on a host that no test uses.
func AddEndedRuns(ctx context.Context, j journal.Journal, n int) error {
	step := lifecycle.Step{ID: "work", Summary: strings.Repeat("x", 2000), Effect: lifecycle.Idempotent}
	step.Do = func(context.Context) error { return nil }
	plan := func(_ context.Context, host string) (*lifecycle.Plan, error) {
		return &lifecycle.Plan{Kind: "ncn.old", Target: host, Steps: []lifecycle.Step{step}}, nil
	}

	for i := range n / 2 {
		r := scheduler.Rollout{
			ID:      fmt.Sprint("old-", i),
			Rollout: rollout.Rollout{Hosts: []string{fmt.Sprint("retired-", i%100)}, Plan: plan},
		}
		if err := r.Run(ctx, engine.WithJournal(j), lifecycle.WithOwner("test")); err != nil {
			return err
		}
	}
	return nil
}

// CreateJournalWithOldRuns creates a directory journal with the runs of [AddEndedRuns]. To save the
// fsync of each record, CreateJournalWithOldRuns writes the files itself, and then lets the journal
// index them.
func CreateJournalWithOldRuns(ctx context.Context, dir string, n int) error {
	source := journal.NewMemory()
	if err := AddEndedRuns(ctx, source, n); err != nil {
		return err
	}
	summaries, err := source.Find(ctx, journal.Query{})
	if err != nil {
		return err
	}

	if err := os.MkdirAll(filepath.Join(dir, "runs"), 0o700); err != nil {
		return err
	}
	for _, h := range summaries {
		if err := writeRunFile(ctx, source, h.Run, dir); err != nil {
			return err
		}
	}

	j := journal.NewDir(dir)
	lease, err := j.Acquire(ctx, "indexing", "indexing", "test")
	if err != nil {
		return err
	}

	ended, err := j.Find(ctx, journal.Query{Kind: "ncn.old", Limit: 1})
	if err != nil {
		return err
	}
	isReadable := len(ended) > 0 && ended[0].State == lifecycle.StateDone
	if n > 1 && !isReadable {
		return fmt.Errorf("the journal cannot read the files in %s: %+v", dir, ended)
	}
	return j.Release(ctx, lease)
}

// PointSiteAtOldJournal gives the site file of a lab a journal with n ended runs. The journal is
// not the one that the lab watches, so that the lab's own reads are not measured.
func PointSiteAtOldJournal(ctx context.Context, file string, n int) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}

	before, after, found := strings.Cut(string(text), "\njournal: journal\n")
	if !found {
		return fmt.Errorf("%s does not name the lab's journal", file)
	}
	if err := os.WriteFile(file, []byte(before+"\njournal: aged\n"+after), 0o600); err != nil {
		return err
	}

	return CreateJournalWithOldRuns(ctx, filepath.Join(filepath.Dir(file), "aged"), n)
}

// writeRunFile writes a run in the format that [journal.Dir] documents.
func writeRunFile(ctx context.Context, source journal.Journal, run, dir string) error {
	records, err := source.Records(ctx, run)
	if err != nil {
		return err
	}
	return writeRecords(records, dir)
}

func writeRecords(records []journal.Record, dir string) error {
	var text bytes.Buffer
	for _, rec := range records {
		line, err := json.Marshal(rec)
		if err != nil {
			return err
		}
		fmt.Fprintf(&text, "%08x %s\n", crc32.Checksum(line, crc32.MakeTable(crc32.Castagnoli)), line)
	}
	return os.WriteFile(filepath.Join(dir, "runs", records[0].Run+".jsonl"), text.Bytes(), 0o600)
}
