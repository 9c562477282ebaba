package main

import (
	"context"
	"fmt"

	"github.com/ncnkit/lifecycle/ncn"
)

type rebootCmd struct {
	Hosts []string `arg:"" name:"host" help:"Names of the nodes, which are rebooted in this order."`
	confirmingAll
	Drain  draining `embed:"" prefix:"drain-"`
	DryRun bool     `help:"Check what each step would do, and change nothing."`
	Erase  bool     `help:"Reboot an armed node without a recorded wipe. The node erases its disks. Use this for a node that was wiped and no longer answers."`
}

// Help says what stops the run.
func (*rebootCmd) Help() string { return stopHelp("resume; for several hosts: ncnctl rollout resume ID") }

// Run reboots one node, or several as a rollout that ends at the first failure.
func (c *rebootCmd) Run(ctx context.Context, a *app) error {
	t, err := rebootTask(c.Drain)
	switch {
	case err != nil:
		return failed("reboot", err)
	case c.Erase && len(c.Hosts) > 1:
		return failed("reboot", refuse("", "--erase is for one node at a time"))
	case c.Erase:
		t.opts = append(t.opts, ncn.Erasing())
	}
	switch {
	case c.DryRun:
		return a.dryRun(ctx, "reboot", c.Hosts, t.verb, t.opts...)
	case len(c.Hosts) == 1:
		return a.single(ctx, t.name, single{Host: c.Hosts[0]}, &c.confirmation, t.verb, t.opts...)
	}
	return c.run(ctx, a, fmt.Sprintf("reboot of %d hosts", len(c.Hosts)), &rolling{Hosts: c.Hosts}, t)
}

func rebootTask(d draining) (task, error) {
	drain, err := d.args()
	return task{
		name: "Reboot", verb: ncn.Reboot, opts: []ncn.Option{ncn.Draining(drain)},
		means: append([]string{"Each node is drained, shut down, booted, and returned to service."}, evicted("each", &drain)...),
	}, err
}
