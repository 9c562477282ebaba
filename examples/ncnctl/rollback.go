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
	a.stderr.printCommand(a.formatNcnctlCommand("cancel", id, "--reason", "TEXT"))
	a.stderr.printParagraph("To let it start more nodes, run:")
	a.stderr.printCommand(a.formatNcnctlCommand("continue", id))
}

// pauseJobsInTheWay pauses the jobs of a preview without waiting for the confirmation. A busy
// upgrade could otherwise keep the rollback from being submitted until every node has the image.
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
