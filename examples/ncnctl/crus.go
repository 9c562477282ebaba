package main

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/job"
)

// crusCmd has the flags of the original CRUS command line, plus flags for sites without HSM.
type crusCmd struct {
	Nodes         string `xor:"nodes" required:"" placeholder:"LIST" help:"Nodes to upgrade, such as cn[001-128]."`
	Partition     string `xor:"nodes" required:"" placeholder:"NAME" help:"Slurm partition to upgrade."`
	StartingLabel string `xor:"nodes" required:"" placeholder:"GROUP" help:"HSM group to upgrade."`

	UpgradingLabel string `placeholder:"GROUP" help:"With --starting-label: empty group for the nodes that boot."`
	FailedLabel    string `placeholder:"GROUP" help:"With --starting-label: empty group for the nodes that fail."`

	Image       string `aliases:"upgrade-template-id" placeholder:"NAME" help:"Image, or BOS template, to boot."`
	MaxBooting  int    `aliases:"upgrade-step-size" required:"" placeholder:"N" help:"Nodes that boot at a time."`
	MaxDraining int    `placeholder:"N" help:"Drained nodes that wait for jobs at a time. Default: grows with time."`
	MaxFailed   int    `placeholder:"N" help:"Halt at this many failed nodes. Default: --max-booting; at first 2."`
	Order       string `enum:"as-free,steps" default:"as-free" help:"Boot each node when it is free, or in steps."`

	RebootCurrent bool `help:"Also reboot the nodes that already run the image."`
	jobFlags
}

// Help shows examples.
func (*crusCmd) Help() string {
	return "Select the nodes with one of --nodes, --partition and --starting-label.\n\n" + formatExamples(
		"crus --partition batch --max-booting 30",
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
		RebootCurrent: c.RebootCurrent,
	}
	err := a.runRequest(ctx, c.jobFlags, func(jobs *job.Service) (jobReview, error) {
		p, err := jobs.Preview(ctx, spec, c.previewOptions()...)
		if err != nil {
			return jobReview{}, err
		}
		selection, _ := p.Details.(crus.Selection)
		describe := func(w *console) { c.printUpgradePreview(w, selection) }
		return jobReview{Preview: p, hosts: selection.Hosts(), describe: describe}, nil
	})
	return renameFieldErrorsToFlags(err)
}

// checkSlurm is the doctor's check of the user's permissions and of slurm.conf.
func checkSlurm(ctx context.Context, s *site.Site) error {
	warnings, err := crus.Check(ctx, s.Compute)
	if len(warnings) > 0 {
		return doctorWarning(strings.Join(warnings, "; "))
	}
	return err
}

// renameFieldErrorsToFlags replaces the JSON field names in a spec validation error with flag
// names.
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

func (c *crusCmd) printUpgradePreview(w *console, selection crus.Selection) {
	nodes := selection.Nodes
	if len(nodes) == 0 {
		w.printf("No node is rebooted.")
	} else {
		w.printf("Reboot %d compute nodes into %s, at most %d at a time: %s",
			len(nodes), cmp.Or(c.Image, "their configured image"), c.MaxBooting, joinFirstNames(nodes))
		c.printOrderAndLimits(w, selection)
	}
	printExceptions(w, selection.Exceptions)
	for _, warning := range selection.Warnings {
		w.printf("WARNING: %s", warning)
	}
}

func (c *crusCmd) printOrderAndLimits(w *console, selection crus.Selection) {
	halts := strconv.Itoa(cmp.Or(c.MaxFailed, c.MaxBooting))
	if crus.Order(c.Order) == crus.OrderAsFree {
		w.printf("One node goes first. When it has recovered, each node is rebooted once its jobs have ended.")
		if c.MaxFailed == 0 {
			halts += ", or 2 until one has recovered"
		}
	} else {
		w.printf("Each step is drained, and rebooted when all its jobs have ended.")
	}
	w.printf("Up to %d nodes take no new jobs at a time; up to %d of them are kept empty.",
		selection.MaxUnavailable, selection.MaxEmpty)
	w.printf("Failed nodes at which the upgrade halts: %s", halts)
}

// printExceptions prints each group of unusual nodes, and the reason of each node that has one.
func printExceptions(w *console, exceptions []crus.Exception) {
	groups := map[string][]crus.Exception{}
	for _, e := range exceptions {
		groups[e.Summary()] = append(groups[e.Summary()], e)
	}
	for _, summary := range slices.Sorted(maps.Keys(groups)) {
		var names []string
		for _, e := range groups[summary] {
			names = append(names, e.Node)
		}
		w.printf("%d of the nodes: %s: %s", len(names), summary, joinFirstNames(names))
		for _, e := range groups[summary] {
			w.printField("  "+e.Node, e.Detail)
		}
	}
}
