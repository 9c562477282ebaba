package main

import (
	"context"
	"io"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/site"
)

// crusCmd has the flags of the original CRUS's command line.
type crusCmd struct {
	StartingLabel     string `required:"" placeholder:"GROUP" help:"Group of the nodes to upgrade."`
	UpgradingLabel    string `required:"" placeholder:"GROUP" help:"Empty group for the nodes being upgraded."`
	FailedLabel       string `required:"" placeholder:"GROUP" help:"Empty group for the nodes that fail."`
	UpgradeStepSize   int    `required:"" placeholder:"N" help:"Maximum number of nodes that are upgraded at a time."`
	UpgradeTemplateID string `required:"" placeholder:"NAME" help:"Name of the boot template."`
	jobFlags
}

// Help shows an example.
func (*crusCmd) Help() string {
	return examples("crus --starting-label old --upgrading-label upgrading --failed-label failed "+
		"--upgrade-step-size 30 --upgrade-template-id cos-2.5") + stopHelp
}

// Run upgrades the compute nodes of a group.
func (c *crusCmd) Run(ctx context.Context, a *app, s *site.Site) error {
	if s.Compute.WLM == nil {
		return lifecycle.Invalid.Errorf("the site file has no slurm: name the node that runs scontrol")
	}
	spec := crus.Spec{
		StartingLabel: c.StartingLabel, UpgradingLabel: c.UpgradingLabel, FailedLabel: c.FailedLabel,
		UpgradeStepSize: c.UpgradeStepSize, UpgradeTemplateID: c.UpgradeTemplateID, WorkloadManagerType: "slurm",
	}
	return a.submit(ctx, c.jobFlags, spec, func() (review, error) {
		nodes, err := s.Compute.Groups.Members(ctx, c.StartingLabel)
		describe := func(w io.Writer) {
			printLine(w, "Reboot %d compute nodes of the group %s into %s, at most %d at a time: %s",
				len(nodes), c.StartingLabel, c.UpgradeTemplateID, c.UpgradeStepSize, abbreviate(nodes))
			printLine(w, "Each is drained in Slurm first, and rebooted when its jobs have ended.")
		}
		recheck := func() error {
			now, err := s.Compute.Groups.Members(ctx, c.StartingLabel)
			if err == nil && !sameNames(now, nodes) {
				return lifecycle.Conflict.Errorf("the group %s has changed since it was shown", c.StartingLabel)
			}
			return err
		}
		return review{spec: spec, hosts: nodes, describe: describe, recheck: recheck}, err
	})
}
