package main

import (
	"context"
	"errors"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/sitefile"
)

type statusCmd struct {
	Job   string `arg:"" optional:"" help:"Job ID or node name."`
	Watch bool   `short:"w" help:"Follow the job until it ends, and exit with its exit code."`
}

// Validate rejects --watch without a job. Package kong calls it.
func (c *statusCmd) Validate() error {
	if c.Watch && c.Job == "" {
		return errors.New("--watch needs a job ID or a node name")
	}
	return nil
}

// Run shows a job or a node, or lists all nodes.
func (c *statusCmd) Run(ctx context.Context, a *app, s *sitefile.Site, jobs *job.Service) error {
	if c.Job == "" {
		return new(nodesCmd).Run(ctx, a, s, jobs)
	}
	show := showCmd{jobArg: jobArg{c.Job}, Watch: c.Watch}
	return show.Run(ctx, a, jobs)
}
