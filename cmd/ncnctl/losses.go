package main

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// printLosses prints a node's losses, one per line.
func printLosses(w *console, indent, node string, losses []ncn.Loss) {
	if len(losses) > 0 {
		w.printf(indent+"Losses of %s:", node)
	}
	for _, loss := range losses {
		w.printf(indent+"  %s", loss)
	}
}

// printPathSuggestions prints site file entries for the unsaved files of all nodes. They are
// commented out, so that pasting them gives up no data until an operator has chosen each one.
func printPathSuggestions(w *console, nodes []ncn.NodePreview) {
	var paths []string
	byRole := map[lifecycle.Role][]string{}
	for _, n := range nodes {
		paths = append(paths, n.UnsavedPaths...)
		for _, p := range n.UnsavedPaths {
			if !strings.Contains(p, `\`) { // A backup path cannot have the characters of a pattern.
				byRole[n.Role] = append(byRole[n.Role], p)
			}
		}
	}
	if len(paths) == 0 {
		return
	}
	slices.Sort(paths)

	w.printf("# To back up and restore a path, add it to the site file.")
	w.printf("# archive:")
	w.printf("#   paths:")
	for _, role := range slices.Sorted(maps.Keys(byRole)) {
		w.printf("#     %s:", role)
		for _, p := range slices.Compact(slices.Sorted(slices.Values(byRole[role]))) {
			w.printf("#       - %q", p)
		}
	}
	w.printf("# To erase it on every node without asking and without a copy, add it here.")
	w.printf("# Check each one first: it may hold an NFS export or a database's replicas.")
	w.printf("# disposable:")
	for _, p := range slices.Compact(paths) {
		w.printf("#   - %q", p)
	}
}

func isUnaccepted(loss ncn.Loss) bool { return loss.Accepted == "" }

// checkCanShowLosses rejects --accept-shown unless a prompt will show the losses to an operator.
func (a *app) checkCanShowLosses(accept acceptFlags, confirm confirmFlag) error {
	willPrompt := len(confirm.Confirm) == 0 && a.canAsk
	if accept.AcceptShown == "" || willPrompt {
		return nil
	}
	err := lifecycle.Invalid.Errorf("--accept-shown needs a terminal, and no --confirm; name each loss with --accept")
	return errorWithAdvice(err, a.formatCommandWithout([]string{"--accept-shown"}))
}

// refusalWithAdvice returns the refusal of a preview with its losses and advice, or nil.
func (a *app) refusalWithAdvice(p job.Preview) error {
	details := ncn.PreviewDetailsOf(p)
	if p.Err() == nil || details == nil || errors.As(p.Err(), new(*ncn.NodesDownError)) {
		return p.Err()
	}

	e := &commandError{err: p.Err(), nodes: details.Nodes}
	if errors.As(e.err, new(*ncn.DisruptionLimitError)) { // the advice is for other nodes
		if len(details.Advice) == 0 {
			return e
		}
		e.help = a.renderAdvice(job.Status{Advice: details.Advice})
		if len(e.help.Next) == 0 { // repeating the command alone would be refused again
			e.help.Next = append(e.help.Next, a.suggest("show", details.Advice[0].Host))
		}
		e.help.Next = append(e.help.Next, advice.Command{Line: a.formatCommandWithout(nil)})
		return e
	}

	e.help = advice.RenderRefusal(details.Advice, a.formatNcnctlCommand, func(consent ...string) string {
		replaced := []string{"--unreachable", "--from", "--disk", "--accept", "--accept-shown", "--waive"}
		return a.formatCommandWithout(replaced, consent...)
	})
	if countUnaccepted(details) > 1 {
		e.help.Hints = append(e.help.Hints,
			"on a terminal, --accept-shown REASON accepts all listed losses in one confirmation")
	}

	hasUnevictablePods := func(n ncn.NodePreview) bool { return len(n.UnevictablePods) > 0 }
	if errors.Is(p.Err(), lifecycle.Timeout) && slices.ContainsFunc(details.Nodes, hasUnevictablePods) {
		e.help = e.help.WithNext(advice.Retry(a.formatOriginalCommand(), afterFixingCause))
	}
	if isRefusedBySchedule(p) {
		e.suggestedLimit = p.Schedule.SuggestedLimit
	}
	if len(p.Schedule.NotStarted) > 0 {
		e.help = e.help.WithNext(a.suggest("nodes"))
	}
	return e
}

func countUnaccepted(details *ncn.PreviewDetails) (count int) {
	for _, n := range details.Nodes {
		for _, loss := range n.Losses {
			if isUnaccepted(loss) {
				count++
			}
		}
	}
	return count
}
