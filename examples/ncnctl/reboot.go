package main

import (
	"context"
	"fmt"

	"github.com/ncnkit/lifecycle/ncn"
)

type rebootCmd struct {
	Hosts []string `arg:"" name:"host" help:"Names of the nodes, which are rebooted in this order."`
	confirmingAll
	Drain          draining `embed:"" prefix:"drain-"`
	MaxUnavailable amount   `help:"With several nodes: how many nodes of the cluster may be out, including cordoned ones. Default: 1." placeholder:"N"`
	DryRun         bool     `help:"Check what each step would do, and change nothing."`
	Erase          bool     `help:"Reboot an armed node without a recorded wipe. The node erases its disks. Use this for a node that was wiped and no longer answers."`
}

// Help says what stops the run.
func (*rebootCmd) Help() string {
	return stopHelp("resume; for several hosts: ncnctl rollout resume ID")
}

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
	on := &rolling{Hosts: c.Hosts}
	on.MaxUnavailable = c.MaxUnavailable
	return c.run(ctx, a, fmt.Sprintf("reboot of %d hosts", len(c.Hosts)), on, t)
}

func rebootTask(d draining) (task, error) {
	drain, err := d.args()
	return task{
		name: "Reboot", verb: ncn.Reboot, opts: []ncn.Option{ncn.Draining(drain)},
		means: append([]string{
			"Each node in service is drained, shut down, booted, and returned to service.",
			"A node that is off or wiped is only booted. A wiped node then erases its disks, and needs restore and post-rebuild.",
		}, evicted("each", &drain)...),
	}, err
}
