package main

import (
	"context"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle/job"
)

// printJobsToPause prints the other jobs that a request would pause.
func printJobsToPause(w *console, p job.Preview) {
	for _, id := range slices.Sorted(maps.Keys(p.Job.Pauses)) {
		w.printParagraph("Job %s would be paused first, because %s.", id, p.Job.Pauses[id])
	}
}

// printPause says that a request has paused another job, and how to end that pause.
func (a *app) printPause(id, reason string) {
	a.stderr.printParagraph("Job %s is paused, because %s. Its running nodes continue. To end that job, run:",
		id, reason)
	a.stderr.printCommand(a.formatNcnctlCommand("cancel", id))
	a.stderr.printParagraph("To let it start more nodes, run:")
	a.stderr.printCommand(a.formatNcnctlCommand("continue", id))
}

// pauseJobsInTheWay pauses the jobs that a preview lists, before the user has confirmed. A running
// upgrade could otherwise block the rollback until every node has the bad image.
func (a *app) pauseJobsInTheWay(ctx context.Context, jobs *job.Service, p job.Preview) {
	for _, id := range slices.Sorted(maps.Keys(p.Job.Pauses)) {
		if status, err := jobs.Get(ctx, id); err == nil && status.Paused != "" {
			continue
		}
		if err := jobs.Pause(ctx, id, p.Job.Pauses[id]); err != nil {
			a.stderr.printParagraph("WARNING: cannot pause job %s: %v", id, err)
			continue
		}
		a.printPause(id, p.Job.Pauses[id])
	}
}
