package main

import (
	"cmp"
	"context"
	"errors"

	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job"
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
func (c *statusCmd) Run(ctx context.Context, a *app, s *site.Site, jobs *job.Service) error {
	if c.Job == "" {
		return new(nodesCmd).Run(ctx, a, s, jobs)
	}
	show := showCmd{jobArg: jobArg{c.Job}, Watch: c.Watch}
	return show.Run(ctx, a, s, jobs)
}

// printStatus lists the power states of the selected nodes.
func (c *powerCmd) printStatus(ctx context.Context, a *app, s *site.Site) error {
	hosts, err := c.resolveHosts(ctx, s)
	if err != nil {
		return err
	}
	states, err := s.NCN.NodeStates(ctx, hosts...)
	if err != nil {
		return err
	}

	rows := [][]string{{"NODE", "POWER", "ERROR"}}
	for _, n := range states {
		rows = append(rows, []string{n.Node, cmp.Or(string(n.Power), "unknown"), n.Errors["power"]})
	}
	data := map[string]any{"cluster": s.File.Cluster, "nodes": states}
	return a.printInOutputFormat(data, func() { a.stdout.printTable(rows) })
}
