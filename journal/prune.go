package journal

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Prune removes old runs and their requests, and returns the IDs of the removed runs, oldest first.
// Prune reads all runs, and removes each run for which all of the following hold:
//
//   - The run ended before the given time.
//   - No open run started before the run ended.
//   - The run is a job, or a later run of the same kind on the same target is done.
//
// A corrupt run counts as open. Prune then removes the runs that it can, and also returns the
// corrupt run's error.
func Prune(ctx context.Context, j Journal, before time.Time) (removed []string, err error) {
	if j == nil {
		return nil, errNilJournal()
	}

	summaries, err := j.Find(ctx, Query{})
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}

	for _, run := range selectPrunableRuns(summaries, before) {
		switch err := j.Remove(ctx, run); {
		case err == nil:
			removed = append(removed, run.Run)
		case errors.Is(err, lifecycle.Conflict), errors.Is(err, lifecycle.NotFound):
		// The run was continued or removed in the meantime.
		default:
			return removed, lifecycle.Wrap(err, "")
		}
	}

	var damage error
	for _, run := range summaries {
		damage = cmp.Or(damage, run.Err)
	}
	return removed, lifecycle.Wrap(damage, "")
}

// selectPrunableRuns returns the runs that ended before the given time and are no longer needed.
//
// Runs that ended after an open run began are needed: they may belong to the hosts of an open job,
// which would start those hosts again without them. Of each target and kind, the last successful
// run and all later ones are needed too: the next rebuild, for example, restores the labels that a
// failed rebuild recorded. Jobs are exempt from the second rule, because each has its own target.
// The runs of a job stay as long as the job, whose retry needs them.
func selectPrunableRuns(summaries []RunSummary, before time.Time) []RunSummary {
	type series struct{ target, kind string }
	lastDone := map[series]time.Time{}
	for _, run := range summaries {
		if run.State == lifecycle.StateOpen && run.Began.Before(before) {
			before = run.Began
		}
		if s := (series{run.Target, run.Kind}); run.State == lifecycle.StateDone && run.Began.After(lastDone[s]) {
			lastDone[s] = run.Began
		}
	}

	hasExpired := func(run RunSummary) bool { return run.State != lifecycle.StateOpen && run.Ended.Before(before) }
	keptJobs := map[string]bool{}
	for _, run := range summaries {
		keptJobs[run.Run] = IsJob(run.Kind) && !hasExpired(run)
	}

	var expired []RunSummary
	for _, run := range slices.Backward(summaries) {
		superseded := run.Began.Before(lastDone[series{run.Target, run.Kind}]) || IsJob(run.Kind)
		job, _ := JobOfRun(run.Run, run.Target)
		if hasExpired(run) && superseded && !keptJobs[job] {
			expired = append(expired, run)
		}
	}
	return expired
}
