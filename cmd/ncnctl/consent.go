package main

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// confirmDecisions shows what the recovery flags and waivers put at risk, and returns the job's new
// spec once the user has confirmed it. It changes nothing.
func (c *continueCmd) confirmDecisions(
	ctx context.Context, a *app, jobs *job.Service, s job.Status,
) (job.Spec, error) {
	if len(c.Hosts) > 0 {
		return nil, lifecycle.Invalid.Errorf(
			"naming nodes after the job only releases them; leave out the recovery flags",
		)
	}

	nodes := jobNodeNames(s)
	answers, err := c.Recovery.toConsent(ctx, a.site.NCN, nodes, c.Waive)
	if err != nil {
		return nil, err
	}
	if err := a.checkCanShowLosses(c.Recovery.acceptFlags, c.confirmFlag); err != nil {
		return nil, err
	}

	spec, err := advice.UpdatedSpec(s, answers, waiversWithoutNode(c.Waive))
	if err != nil {
		return nil, errorWithAdvice(err, a.formatNcnctlCommand("continue", s.ID))
	}
	p, err := jobs.PreviewUpdate(ctx, s.ID, spec)
	if err != nil {
		return nil, errorWithAdvice(err, a.formatNcnctlCommand("show", s.ID))
	}
	if c.Recovery.AcceptShown != "" {
		spec = ncn.PreviewDetailsOf(p).AcceptLosses(spec, c.Recovery.AcceptShown)
		p, err = jobs.PreviewUpdate(ctx, s.ID, spec) // an acceptance can change the plan
		if err != nil {
			return nil, errorWithAdvice(err, a.formatNcnctlCommand("show", s.ID))
		}
	}

	a.printReopening(ctx, s, spec.Consent)
	for _, n := range ncn.PreviewDetailsOf(p).Nodes {
		printConsent(a.stderr, a.site.NCN, n, spec.Consent[n.Node])
	}
	printUpdatedWaivers(a.stderr, s, p)
	if err := a.askConfirmation(ctx, c.confirmFlag, a.describeReopening(s), nodes); err != nil {
		return nil, err
	}
	return p.Spec, nil
}

// printConsent prints everything that a node will lose, including losses that the job accepted
// earlier.
func printConsent(w *console, s *ncn.Site, n ncn.NodePreview, c ncn.Consent) {
	if c.Unreachable {
		w.printf("%s will be erased even if unreachable, and lose all changes since its last backup.",
			n.Node)
	}
	switch c.Backup {
	case "":
	case ncn.CurrentFiles:
		w.printf("%s will keep its current files; earlier backups will not be restored.", n.Node)
	case ncn.NoFiles:
		w.printf("No files will be restored to %s.", n.Node)
	default:
		w.printf("%s will be restored from backup %s; later changes will be lost.", n.Node, c.Backup)
	}
	if c.Disks != nil {
		w.printf("%s will lose all data on %s.", n.Node, strings.Join(c.Disks, ", "))
	}
	affectsDisks := c.Unreachable || c.Disks != nil
	if enforcesDisks(s) && affectsDisks && len(n.ErasesAtBoot) > 0 {
		w.printf("%s", n.Node)
		printDisksAtBoot(w, s, n)
	}

	losses := slices.Clone(n.Losses)
	for _, id := range slices.Sorted(maps.Keys(c.Accept)) {
		if !slices.ContainsFunc(losses, func(l ncn.Loss) bool { return l.ID == id }) {
			losses = append(losses, ncn.Loss{ID: id, Description: "cannot be listed now", Accepted: c.Accept[id]})
		}
	}
	printLosses(w, "", n.Node, losses)
	if c.Unreachable || n.ReducesRedundancy {
		warnOfUnreachableNode(w, s, n)
	}
}

// printUpdatedWaivers prints which nodes each waiver in the job's new spec applies to.
func printUpdatedWaivers(w *console, s job.Status, p job.Preview) {
	old, _ := job.SpecOf[ncn.Spec](s) // the preview was made from it
	recorded, _ := job.SpecOf[ncn.Spec](p.Job)
	printWaivers(w, "all nodes of the job", recorded.Waive)
	printWaiversOfNodes(w, recorded)

	// Find the waivers that were requested for all nodes, but that the job has limited.
	spec, _ := p.Spec.(ncn.Spec)
	limited := maps.Clone(spec.Waive)
	maps.DeleteFunc(limited, func(name, _ string) bool { return recorded.Waive[name] != "" })
	if len(limited) == 0 {
		return
	}

	for _, c := range recorded.Consent {
		maps.DeleteFunc(limited, func(name, reason string) bool { return c.Waive[name] == reason })
	}
	printWaivers(w, "the failed steps that run once for the job", limited)
	w.printf("  For other nodes, give --waive NODE:CHECK=REASON. A waiver applies to all nodes only if " +
		"none has started, or if the site file is missing its check or action.")

	for _, node := range slices.Sorted(maps.Keys(spec.Consent)) {
		if spec.Consent[node].Unreachable && old.Consent[node].Unreachable {
			w.printf("  --unreachable %s is kept, but not renewed. To renew it, give each --waive a NODE.",
				node)
		}
	}
}

func printWaiversOfNodes(w *console, spec ncn.Spec) {
	for _, node := range slices.Sorted(maps.Keys(spec.Consent)) {
		printWaivers(w, node, spec.Consent[node].Waive)
	}
}

func printWaivers(w *console, nodes string, waive ncn.Waivers) {
	for _, check := range slices.Sorted(maps.Keys(waive)) {
		w.printf("Waived for %s: %s (%s)", nodes, check, waive[check])
	}
}
