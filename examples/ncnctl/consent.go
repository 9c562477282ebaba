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

// confirmDecisions shows what the flags give up, and returns the job's new spec once the user has
// confirmed it. confirmDecisions changes nothing.
func (c *continueCmd) confirmDecisions(
	ctx context.Context, a *app, jobs *job.Service, s job.Status,
) (*ncn.Spec, error) {
	if err := c.checkTakesDecisions(ctx, a, jobs, s); err != nil {
		return nil, err
	}
	nodes := jobNodeNames(s)
	answers, err := c.Recovery.toConsent(ctx, a.site.NCN, nodes, c.Waive)
	if err := cmp.Or(err, a.checkCanShowLosses(c.Recovery.acceptFlags, c.confirmFlag)); err != nil {
		return nil, err
	}
	spec, err := advice.UpdatedSpec(s, answers, waiversWithoutNode(c.Waive))
	if err != nil {
		return nil, errorWithAdvice("", err, a.formatNcnctlCommand("continue", s.ID))
	}
	forecast, err := a.forecastRest(ctx, s, spec) // also refuses unknown nodes and checks
	if err == nil && c.Recovery.AcceptShown != "" {
		spec = forecast.AcceptLosses(spec, c.Recovery.AcceptShown)
		forecast, err = a.forecastRest(ctx, s, spec) // an acceptance can change the plan
	}
	if err != nil {
		return nil, err
	}
	a.printReopening(s)
	for _, n := range forecast.Nodes {
		printConsent(a.stderr, a.site.NCN, n, spec.Consent[n.Node])
	}
	printUpdatedWaivers(a.stderr, s, spec)
	if err := a.askConfirmation(ctx, c.confirmFlag, nodes); err != nil {
		return nil, err
	}
	return &spec, a.checkLossesAreAsShown(ctx, spec, forecast)
}

// forecastRest returns the forecast of the nodes that a job has not finished. A forecast is for a
// new job, so the job's own refusals tell which acceptances have ended.
func (a *app) forecastRest(ctx context.Context, s job.Status, spec ncn.Spec) (*ncn.Forecast, error) {
	f, err := a.readForecast(ctx, spec)
	if err != nil {
		return nil, err
	}
	old, _ := job.SpecOf[ncn.Spec](s) // spec was made from it
	var rest []ncn.NodeForecast
	for _, h := range s.Hosts {
		at := slices.IndexFunc(f.Nodes, func(n ncn.NodeForecast) bool { return n.Node == h.Name })
		if at < 0 || h.State == job.HostDone || h.State == job.HostSkipped {
			continue
		}
		n, refused := f.Nodes[at], advice.Losses(h)
		wasTurnedAway := h.State == job.HostRefused || h.State == job.HostDeferred
		if mayBeInstalled := h.Attempts > 0 && !wasTurnedAway && refused == nil; mayBeInstalled {
			n.Losses = slices.DeleteFunc(n.Losses, isUnaccepted) // those of a second installation
		}
		for i, loss := range n.Losses {
			wasOpen := slices.ContainsFunc(refused, func(l ncn.Loss) bool { return l.ID == loss.ID && isUnaccepted(l) })
			if wasOpen && loss.Accepted == old.Consent[n.Node].Accept[loss.ID] {
				n.Losses[i].Accepted = ""
			}
		}
		rest = append(rest, n)
	}
	f.Nodes = rest
	return f, nil
}

// checkTakesDecisions refuses, before the question, a job that cannot get a new spec.
func (c *continueCmd) checkTakesDecisions(ctx context.Context, a *app, jobs *job.Service, s job.Status) (err error) {
	switch {
	case len(c.Hosts) > 0:
		return lifecycle.Invalid.Errorf("hosts after the job are only released; leave out the flags for recovery")
	case s.State == lifecycle.StateOpen:
		err = lifecycle.Conflict.Errorf("job %s is open, and takes consent and waivers only after it has ended; "+
			"continue it without them, or cancel it first", s.ID)
	case s.State == lifecycle.StateDone:
		err = lifecycle.Precondition.Errorf("job %s is done; submit a new one", s.ID)
	case len(c.Waive) == 0: // a waiver may name what this program lacks
		err = jobs.CheckDriver(ctx, s.ID)
	}
	return errorWithAdvice("", err, a.formatNcnctlCommand("show", s.ID))
}

// printConsent prints all that a node gives up, also by the job's earlier consent.
func printConsent(w io.Writer, s *ncn.Site, n ncn.NodeForecast, c ncn.Consent) {
	if c.Unreachable {
		printSanitizedLine(w, "%s is erased if it does not answer, and loses all changes since its last backup.",
			n.Node)
	}
	switch c.Backup {
	case "":
	case ncn.CurrentFiles:
		printSanitizedLine(w, "%s keeps its present files, and gets none from its earlier backups.", n.Node)
	case ncn.NoFiles:
		printSanitizedLine(w, "%s gets none of its files back.", n.Node)
	default:
		printSanitizedLine(w, "%s gets the files of %s, and loses later changes.", n.Node, c.Backup)
	}
	if c.Disks != nil {
		printSanitizedLine(w, "%s loses all data on %s.", n.Node, strings.Join(c.Disks, ", "))
	}
	if enforcesDisks(s) && (c.Unreachable || c.Disks != nil) && len(n.ErasesAtBoot) > 0 {
		printSanitizedLine(w, "%s", n.Node)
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

// printUpdatedWaivers says for which nodes each waiver of a job's new spec holds.
func printUpdatedWaivers(w io.Writer, s job.Status, spec ncn.Spec) {
	old, _ := job.SpecOf[ncn.Spec](s) // spec was made from it
	added := maps.Clone(spec.Waive)
	maps.DeleteFunc(added, func(name, _ string) bool { return old.Waive[name] != "" })
	printWaivers(w, "all nodes of the job", old.Waive)
	printWaiversOfNodes(w, spec)
	if len(added) == 0 {
		return
	}
	nodes := "the nodes that have failed"
	wasTried := func(h job.HostStatus) bool { return h.Attempts > 0 }
	if len(listFailedHosts(s)) == 0 && slices.ContainsFunc(advice.DeferredHosts(s), wasTried) {
		nodes = "the nodes that were tried and deferred"
	}
	printWaivers(w, nodes, added)
	printSanitizedLine(w, "  For further nodes, give --waive NODE:CHECK=REASON. A waiver is for all nodes only if "+
		"none has begun, or if the site file lacks its check or action.")
	for _, node := range slices.Sorted(maps.Keys(spec.Consent)) {
		if spec.Consent[node].Unreachable && old.Consent[node].Unreachable {
			printSanitizedLine(w, "  --unreachable %s is kept, but not renewed. To renew it, give each --waive a NODE.",
				node)
		}
	}
}

func printWaiversOfNodes(w io.Writer, spec ncn.Spec) {
	for _, node := range slices.Sorted(maps.Keys(spec.Consent)) {
		printWaivers(w, node, spec.Consent[node].Waive)
	}
}

func printWaivers(w io.Writer, nodes string, waive ncn.Waivers) {
	for _, check := range slices.Sorted(maps.Keys(waive)) {
		printSanitizedLine(w, "Waived for %s: %s (%s)", nodes, check, waive[check])
	}
}
