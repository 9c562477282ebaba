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
	heads, err := j.Find(ctx, Query{})
	if err != nil {
		return nil, lifecycle.Wrap(err, "")
	}
	for _, h := range selectPrunableRuns(heads, before) {
		switch err := j.Remove(ctx, h); {
		case err == nil:
			removed = append(removed, h.Run)
		case !errors.Is(err, lifecycle.Conflict) && !errors.Is(err, lifecycle.NotFound): // continued or removed meanwhile
			return removed, lifecycle.Wrap(err, "")
		}
	}
	var damage error
	for _, h := range heads {
		damage = cmp.Or(damage, h.Err)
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
func selectPrunableRuns(heads []RunSummary, before time.Time) []RunSummary {
	type series struct{ target, kind string }
	lastDone := map[series]time.Time{}
	for _, h := range heads {
		if h.State == lifecycle.StateOpen && h.Began.Before(before) {
			before = h.Began
		}
		if s := (series{h.Target, h.Kind}); h.State == lifecycle.StateDone && h.Began.After(lastDone[s]) {
			lastDone[s] = h.Began
		}
	}
	keptJobs := map[string]bool{}
	for _, h := range heads {
		keptJobs[h.Run] = IsJob(h.Kind) && (h.State == lifecycle.StateOpen || !h.Ended.Before(before))
	}
	var expired []RunSummary
	for _, h := range slices.Backward(heads) {
		superseded := h.Began.Before(lastDone[series{h.Target, h.Kind}]) || IsJob(h.Kind)
		job, _ := JobOfRun(h.Run, h.Target)
		if h.State != lifecycle.StateOpen && superseded && h.Ended.Before(before) && !keptJobs[job] {
			expired = append(expired, h)
		}
	}
	return expired
}
