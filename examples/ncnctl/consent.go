package main

import (
	"cmp"
	"context"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func (c *continueCmd) decisions() advice.Decisions {
	r := c.Recovery
	return advice.Decisions{
		Unreachable: r.Unreachable, DestroyOSDs: r.DestroyOSDs, Backup: r.From, Disks: r.Disk, Waive: c.Waive,
	}
}

// confirmDecisions shows what the flags give up, and returns the job's new spec once the user has
// confirmed it. confirmDecisions changes nothing.
func (c *continueCmd) confirmDecisions(
	ctx context.Context, a *app, jobs *job.Service, s job.Status,
) (*ncn.Spec, error) {
	if err := c.checkTakesDecisions(ctx, a, jobs, s); err != nil {
		return nil, err
	}
	nodes := jobNodeNames(s)
	if err := cmp.Or(assignBareBackup(c.Recovery.From, nodes), assignBareDisks(c.Recovery.Disk, nodes)); err != nil {
		return nil, err
	}
	spec, err := c.decisions().AddTo(s)
	if err != nil {
		return nil, errorWithAdvice("", err, a.formatNcnctlCommand("continue", s.ID))
	}
	forecast, err := a.site.NCN.Preflight(ctx, spec) // also refuses unknown nodes and checks
	if err != nil {
		return nil, err
	}
	a.printReopening(s)
	printDecisions(a.stderr, spec)
	for _, n := range forecast.Nodes {
		isNamed := slices.Contains(spec.Unreachable, n.Node) || slices.Contains(spec.Unreachable, n.XName)
		if enforcesDisks(a.site.NCN) && (isNamed || spec.Disks[n.Node] != nil) && len(n.ErasesAtBoot) > 0 {
			printSanitizedLine(a.stderr, "%s", n.Node)
			printDisksAtBoot(a.stderr, a.site.NCN, n)
		}
		if isNamed || n.ReducesRedundancy {
			warnOfUnreachableNode(a.stderr, a.site.NCN, n)
		}
	}
	return &spec, a.askConfirmation(ctx, c.confirmFlag, nodes)
}

// checkTakesDecisions refuses, before the question, a job that cannot get a new spec.
func (c *continueCmd) checkTakesDecisions(ctx context.Context, a *app, jobs *job.Service, s job.Status) (err error) {
	switch {
	case len(c.Hosts) > 0:
		return lifecycle.Invalid.Errorf("hosts after the job are only released; leave out the flags for recovery")
	case s.State == lifecycle.StateOpen:
		err = lifecycle.Conflict.Errorf("job %s is open, and takes consent and waivers only after it has failed; "+
			"continue it without them, or cancel it first", s.ID)
	case s.State == lifecycle.StateDone:
		err = lifecycle.Precondition.Errorf("job %s is done; submit a new one", s.ID)
	case len(c.Waive) == 0: // a waiver may name what this program lacks
		err = jobs.CheckDriver(ctx, s.ID)
	}
	return errorWithAdvice("", err, a.formatNcnctlCommand("show", s.ID))
}

// printDecisions prints all that a spec gives up, also by the job's earlier decisions.
func printDecisions(w io.Writer, spec ncn.Spec) {
	for _, node := range spec.Unreachable {
		printSanitizedLine(w, "%s is erased if it does not answer, and loses all changes since its last backup.", node)
	}
	for _, node := range slices.Compact(slices.Sorted(slices.Values(spec.DestroyOSDs))) {
		printSanitizedLine(w, "%s loses its OSDs, once Ceph can spare them.", node)
	}
	for _, node := range slices.Sorted(maps.Keys(spec.Backup)) {
		switch choice := spec.Backup[node]; choice {
		case ncn.CurrentFiles:
			printSanitizedLine(w, "%s keeps its present files, and gets none from its earlier backups.", node)
		case ncn.NoFiles:
			printSanitizedLine(w, "%s gets none of its files back.", node)
		default:
			printSanitizedLine(w, "%s gets the files of %s, and loses later changes.", node, choice)
		}
	}
	for _, node := range slices.Sorted(maps.Keys(spec.Disks)) {
		printSanitizedLine(w, "%s loses all data on %s.", node, strings.Join(spec.Disks[node], ", "))
	}
	for _, check := range slices.Sorted(maps.Keys(spec.Waive)) {
		printFieldIfSet(w, "Waived for all nodes of the job", check+" ("+spec.Waive[check]+")")
	}
}
