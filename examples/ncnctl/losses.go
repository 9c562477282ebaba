package main

import (
	"context"
	"io"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// printLosses prints the list of a node, one loss a line.
func printLosses(w io.Writer, indent, node string, losses []ncn.Loss) {
	if len(losses) > 0 {
		printSanitizedLine(w, indent+"Losses of %s:", node)
	}
	for _, loss := range losses {
		printSanitizedLine(w, indent+"  %s", loss)
	}
}

func isUnaccepted(loss ncn.Loss) bool { return loss.Accepted == "" }

// checkCanShowLosses refuses --accept-shown unless a person reads the list before confirming.
func (a *app) checkCanShowLosses(accept acceptFlags, confirm confirmFlag) error {
	if accept.AcceptShown == "" || len(confirm.Confirm) == 0 && a.canAsk {
		return nil
	}
	err := lifecycle.Invalid.Errorf("--accept-shown needs a terminal, and no --confirm; name each loss with --accept")
	return errorWithAdvice("", err, a.formatCommandWithout([]string{"--accept-shown"}))
}

// checkLossesAreAsShown refuses a list that has grown while the question was open. A job records
// an accepted loss as it is at the submission.
func (a *app) checkLossesAreAsShown(ctx context.Context, spec ncn.Spec, shown *ncn.Forecast) error {
	seen := map[[2]string]string{} // descriptions by node and ID
	for _, n := range shown.Nodes {
		for _, loss := range n.Losses {
			seen[[2]string{n.Node, loss.ID}] = loss.Description
		}
	}
	if len(seen) == 0 || !a.canAsk {
		return nil
	}
	now, err := a.readForecast(ctx, spec)
	if err != nil {
		return err
	}
	for _, n := range now.Nodes {
		for _, loss := range n.Losses {
			if was, isShown := seen[[2]string{n.Node, loss.ID}]; isShown && was != loss.Description {
				err := lifecycle.Conflict.Errorf("%s of %s has changed since it was shown; look again", loss.ID, n.Node)
				return errorWithAdvice("", err, a.formatOriginalCommand())
			}
		}
	}
	return nil
}

// readForecast also answers for a spec that could not become a new job now.
func (a *app) readForecast(ctx context.Context, spec ncn.Spec) (*ncn.Forecast, error) {
	p, err := a.site.Jobs().Preview(ctx, spec, job.SkipSteps(), job.SkipSchedule())
	if f := ncn.ForecastOf(p); f != nil {
		return f, nil
	}
	return nil, err
}

// refusalWithAdvice returns the refusal of a preview with its losses and advice, or nil.
func (a *app) refusalWithAdvice(p job.Preview) error {
	f := ncn.ForecastOf(p)
	if p.Err() == nil || f == nil {
		return p.Err()
	}
	e := &commandError{err: p.Err(), nodes: f.Nodes}
	for _, entry := range f.Advice {
		spec, err := job.SpecOf[ncn.Spec](job.Status{Kind: entry.Kind, Spec: entry.Spec})
		if isSameRequest := err == nil && len(spec.Consent) > 0; !isSameRequest {
			hints, next := advice.Render(job.Status{Advice: []job.Advice{entry}}, "", a.formatNcnctlCommand)
			e.hints = append(e.hints, hints...)
			e.next = append(e.next, next...)
			continue
		}
		replaced := []string{"--unreachable", "--from", "--disk", "--accept", "--accept-shown", "--waive"}
		command := a.formatCommandWithout(replaced, advice.ConsentFlags(spec)...)
		e.next = append(e.next, joinNonEmpty("   # ", command, sanitizeLine(entry.Reason)))
	}
	if countUnaccepted(f) > 1 {
		e.hints = append(e.hints, "on a terminal, --accept-shown REASON accepts all listed losses in one confirmation")
	}
	if len(p.Schedule.NotStarted) > 0 {
		e.next = append(e.next, a.formatNcnctlCommand("nodes"))
		e.hints = append(e.hints, "return the nodes that are out of service, or count them in --max-unavailable")
	}
	return e
}

func countUnaccepted(f *ncn.Forecast) (count int) {
	for _, n := range f.Nodes {
		for _, loss := range n.Losses {
			if isUnaccepted(loss) {
				count++
			}
		}
	}
	return count
}

// formatCommandWithout returns the user's command line without some flags and their values, and
// with further arguments. The line has no --confirm, because the user has confirmed another one.
func (a *app) formatCommandWithout(flags []string, more ...string) string {
	words := []string{"ncnctl"}
	for i := 0; i < len(a.args); i++ {
		switch name, _, hasValue := strings.Cut(a.args[i], "="); {
		case name != "--confirm" && !slices.Contains(flags, name):
			words = append(words, a.args[i])
		case !hasValue:
			i++
		}
	}
	return shellJoin(append(words, more...))
}
