package main

import (
	"cmp"
	"context"

	"golang.org/x/sync/errgroup"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/sitefile"
)

type serveCmd struct{}

// Help says what stops the server.
func (*serveCmd) Help() string {
	return "Ctrl-C or a closed pipe (| head) stops the server. " +
		"A reboot or reinstall that is already under way will complete first. Jobs are not paused, " +
		"so they resume when a server starts again.\n\nIf the site file sets installer.netboot, " +
		"this command also runs the boot server."
}

// Run runs all jobs, including those that other programs made, until the user stops the program.
func (*serveCmd) Run(ctx context.Context, a *app, s *sitefile.Site, jobs *job.Service) error {
	p := a.startProgressDisplay(ctx, jobs)
	defer p.close()
	a.stderr.printf("running the jobs of %s; Ctrl-C stops this server", s.File.Cluster)

	ctx, stopNetboot := context.WithCancel(ctx)
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return s.ServeNetboot(ctx) })

	err := jobs.With(lifecycle.WithObserver(p.handleEvent)).Serve(ctx)
	if a.isSignaled.Load() && ctx.Err() != nil {
		a.printStatesOfOpenJobs(ctx, jobs)
	}

	stopNetboot()
	return cmp.Or(group.Wait(), err)
}
