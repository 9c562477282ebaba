package main

import (
	"context"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

type rollbackCmd struct {
	rollingJob
	Recovery recoveryFlags `embed:""`

	Configuration string `placeholder:"NAME" help:"CFS configuration to set with the image. Default: unchanged."`
}

// Help shows examples.
func (*rollbackCmd) Help() string {
	return "Reinstalls each node with its previous image. If you select several nodes, " +
		"only the most recent job that changed their images is undone, and nodes that it did not change are skipped. " +
		"Any unfinished job that is still rolling out the newer image is paused first.\n\n" +
		formatExamples(
			"rollback ncn-w001 --dry-run",
			"rollback ncn-w001 --unreachable ncn-w001",
		) + stopHelp
}

// Run rebuilds the nodes with their earlier images.
func (c *rollbackCmd) Run(ctx context.Context, a *app) error {
	c.consent = c.Recovery
	spec := ncn.Spec{Op: ncn.OpRollback, Configuration: c.Configuration}
	return c.submitRollingSpec(ctx, a, spec)
}

// printJobsToPause prints the other jobs that a request would pause.
func printJobsToPause(w *console, p job.Preview) {
	for _, id := range slices.Sorted(maps.Keys(p.Job.Pauses)) {
		w.printParagraph("Job %s would be paused first, because %s.", id, p.Job.Pauses[id])
	}
}

// printPause says that a request has paused another job, and how to end that job.
func (a *app) printPause(id, reason string) {
	a.stderr.printParagraph("Job %s is paused, because %s. It still completes the nodes that are down. "+
		"To end that job, run:", id, reason)
	a.stderr.printCommand(a.formatNcnctlCommand("cancel", id))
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
