package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/site"
)

// crusCmd has the flags of the original CRUS's command line, and those of sites without HSM.
type crusCmd struct {
	Nodes         string `xor:"nodes" required:"" placeholder:"LIST" help:"Nodes to upgrade, such as cn[001-128]."`
	Partition     string `xor:"nodes" required:"" placeholder:"NAME" help:"Slurm partition to upgrade."`
	StartingLabel string `xor:"nodes" required:"" placeholder:"GROUP" help:"HSM group to upgrade."`

	UpgradingLabel string `placeholder:"GROUP" help:"With --starting-label: empty group for the nodes that boot."`
	FailedLabel    string `placeholder:"GROUP" help:"With --starting-label: empty group for the nodes that fail."`

	Image       string `aliases:"upgrade-template-id" placeholder:"NAME" help:"Image, or BOS template, to boot."`
	MaxBooting  int    `aliases:"upgrade-step-size" required:"" placeholder:"N" help:"Nodes that boot at a time."`
	MaxDraining int    `placeholder:"N" help:"Drained nodes that wait for their jobs at a time. Default: all."`
	MaxFailed   int    `placeholder:"N" help:"Halt when so many nodes have failed. Default: --max-booting."`
	Order       string `enum:"as-free,steps" default:"as-free" help:"Boot each node when it is free, or in steps."`
	jobFlags
}

// Help shows examples.
func (*crusCmd) Help() string {
	return formatExamples("crus --partition batch --max-booting 30",
		"crus --starting-label old --upgrading-label busy --failed-label failed --image cos-2.5 --max-booting 30") +
		stopHelp + "\n\nA stopped job leaves its nodes drained. To return them to service: ncnctl cancel" +
		"\n\nThe site file needs the key compute, or a gateway and the key slurm. See docs/slurm.md."
}

// Run upgrades compute nodes.
func (c *crusCmd) Run(ctx context.Context, a *app, s *site.Site) error {
	if s.Compute.WLM == nil {
		return lifecycle.Invalid.Errorf("the site file has no compute nodes: set compute.reboot, or slurm for BOS")
	}
	spec := crus.Spec{
		Nodes: c.Nodes, Partition: c.Partition,
		StartingLabel: c.StartingLabel, UpgradingLabel: c.UpgradingLabel, FailedLabel: c.FailedLabel,
		UpgradeTemplateID: c.Image, UpgradeStepSize: c.MaxBooting, WorkloadManagerType: "slurm",
		Order: crus.Order(c.Order), MaxDraining: c.MaxDraining, MaxFailed: c.MaxFailed,
	}
	selectNodes := func() ([]string, error) {
		preview, err := s.Jobs().Preview(ctx, spec)
		if err != nil {
			return nil, err
		}
		return preview.Hosts, nil
	}
	err := a.confirmSubmitAndRun(ctx, c.jobFlags, spec, func() (jobReview, error) {
		nodes, err := selectNodes()
		recheck := func() error {
			now, err := selectNodes()
			if err == nil && !sameNames(now, nodes) {
				return lifecycle.Conflict.Errorf("the selected nodes have changed since they were shown")
			}
			return err
		}
		describe := func(w io.Writer) { c.printUpgradePreview(w, nodes) }
		return jobReview{
			spec: spec, hosts: nodes, describe: describe, recheck: recheck, maxConcurrent: c.MaxBooting,
		}, err
	})
	return renameFieldErrorsToFlags(err)
}

// renameFieldErrorsToFlags replaces the JSON names in an error about a spec with the names of the
// flags.
func renameFieldErrorsToFlags(err error) error {
	fields, ok := errors.AsType[crus.FieldErrors](err)
	if !ok {
		return err
	}
	renamed := map[string]string{"upgrade_step_size": "max-booting", "upgrade_template_id": "image"}
	flags := crus.FieldErrors{}
	for field, problems := range fields {
		flags["--"+cmp.Or(renamed[field], strings.ReplaceAll(field, "_", "-"))] = problems
	}
	return lifecycle.Invalid.Errorf("%w", flags)
}

func (c *crusCmd) printUpgradePreview(w io.Writer, nodes []string) {
	printSanitizedLine(w, "Reboot %d compute nodes into %s, at most %d at a time: %s",
		len(nodes), cmp.Or(c.Image, "their configured image"), c.MaxBooting, joinFirstNames(nodes))
	if crus.Order(c.Order) == crus.AsFree {
		printSanitizedLine(w,
			"Up to %d nodes with jobs are drained at once. Each is rebooted when its jobs have ended.",
			cmp.Or(c.MaxDraining, len(nodes)))
	} else {
		printSanitizedLine(w, "Each step is drained, and rebooted when all its jobs have ended.")
	}
	printSanitizedLine(w, "Failed nodes at which the upgrade halts: %d", cmp.Or(c.MaxFailed, c.MaxBooting))
	if c.DryRun {
		printSanitizedLine(w, "The schedule leaves out the time that nodes are drained and wait for their jobs.")
	}
}
