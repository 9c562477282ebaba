package scaletest

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"

	"github.com/ncnkit/lifecycle/journal"
)

// RepeatNightly returns a copy of each job in source, with its runs, for each of the last nights.
// Each element has the records of one run. The oldest night comes first.
func RepeatNightly(ctx context.Context, source journal.Journal, nights int) (runs [][]journal.Record, _ error) {
	summaries, err := source.Find(ctx, journal.Query{})
	if err != nil {
		return nil, err
	}
	var originals [][]journal.Record
	for _, summary := range slices.Backward(summaries) {
		records, err := source.Records(ctx, summary.Run)
		if err != nil {
			return nil, err
		}
		originals = append(originals, records)
	}

	for night := 1; night <= nights; night++ {
		prefix := summaries[0].Began.AddDate(0, 0, night-nights).Format("20060102-")
		for _, original := range originals {
			records := slices.Clone(original)
			for i := range records {
				records[i].Run = prefix + records[i].Run
				records[i].Time = records[i].Time.AddDate(0, 0, night-nights)
				records[i].Epoch = int64(night)
			}
			if plan := *records[0].Plan; journal.IsJob(plan.Kind) {
				plan.Target = prefix + plan.Target
				records[0].Plan = &plan
			}
			runs = append(runs, records)
		}
	}
	return runs, nil
}

// WriteJournal creates a directory journal with the given runs, oldest first. It writes the files
// itself, to save the fsync of each record.
func WriteJournal(ctx context.Context, dir string, runs [][]journal.Record) error {
	if err := os.MkdirAll(filepath.Join(dir, "runs"), 0o700); err != nil {
		return err
	}
	lastOwners := map[string]map[string]any{}
	for _, records := range runs {
		if err := writeRecords(records, dir); err != nil {
			return err
		}
		first := records[0]
		target := first.Plan.LeaseTarget()
		lastOwners[target] = map[string]any{"target": target, "run": first.Run, "epoch": first.Epoch}
	}

	for target, owner := range lastOwners {
		text, _ := json.Marshal(owner) // strings and a number
		if err := os.MkdirAll(filepath.Join(dir, "targets", target), 0o700); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, "targets", target, "owner"), text, 0o600); err != nil {
			return err
		}
	}

	j := journal.NewDir(dir)
	lease, err := j.Acquire(ctx, "indexing", "indexing", "test") // builds the index
	if err != nil {
		return err
	}
	return j.Release(ctx, lease)
}
