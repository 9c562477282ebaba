package main

import (
	"errors"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// What a blocker would do to its nodes.
const (
	wouldBeRefused  = "Would be refused"
	wouldBeDeferred = "Would be deferred"
	wouldNotStart   = "Would not start"
	blockedForNow   = "Blocked for now, and checked again later"
	onlyWarns       = "WARNING"
)

// blocker is one cause that keeps some nodes of a job from starting or finishing.
type blocker struct {
	effect    string
	cause     string
	nodes     []string
	isVerdict bool // the error at the end of the dry run has this cause
}

// printBlockers prints each distinct cause once, with its nodes. It leaves the cause of verdict to
// the error message that follows. verdict may be nil.
func printBlockers(w *console, r jobReview, verdict error) {
	for _, b := range listBlockers(r.Preview, verdict) {
		if b.effect == wouldNotStart && !r.isDryRun { // a job that cannot wait has been refused already
			b.effect = blockedForNow
		}
		switch {
		case !b.isVerdict:
			w.printf("%s: %s: %s", b.effect, strings.Join(b.nodes, ", "), b.cause)
		case len(r.hosts) > 1:
			w.printf("%s: %s (see the error below)", b.effect, strings.Join(b.nodes, ", "))
		}
	}
	if len(advice.DeferredHosts(r.Job)) > 0 {
		w.printParagraph("A deferred node still starts if the cause is resolved before its turn.")
	}
}

// blockerList merges the blockers that have the same effect and cause.
type blockerList []blocker

func (l *blockerList) add(effect, node, cause string) *blocker {
	if effect != onlyWarns { // a warning may be the bare output of a check
		cause = advice.Reword(cause)
	}
	i := slices.IndexFunc(*l, func(b blocker) bool { return b.effect == effect && b.cause == cause })
	if i < 0 {
		i = len(*l)
		*l = append(*l, blocker{effect: effect, cause: cause})
	}
	b := &(*l)[i]
	if !slices.Contains(b.nodes, node) {
		b.nodes = append(b.nodes, node)
	}
	return b
}

func (b *blocker) markVerdictIf(isVerdict bool) { b.isVerdict = b.isVerdict || isVerdict }

func listBlockers(p job.Preview, verdict error) (all blockerList) {
	if failure, ok := errors.AsType[*commandError](verdict); ok {
		verdict = failure.err
	}

	nodeErrs := map[string]error{}
	if details := ncn.PreviewDetailsOf(p); details != nil {
		for _, n := range details.Nodes {
			nodeErrs[n.Node] = n.Err
			if slices.Contains(p.Schedule.NotStarted, n.Node) { // the schedule has the cause
				n.Blocked = nil
			}
			all.addNode(n, verdict)
		}
	}

	// If no node is refused, the dry run's final error is about the first deferred node.
	namesDeferral := verdict != nil && p.Err() == nil
	for _, h := range p.Job.Hosts {
		nodeErr := nodeErrs[h.Name]
		if h.State == job.HostDeferred {
			haltsJob := nodeErr != nil && errors.Is(verdict, nodeErr)
			all.add(wouldBeDeferred, h.Name, h.Message).markVerdictIf(namesDeferral || haltsJob)
			namesDeferral = false
		} else if nodeErr == nil {
			all.addDryRun(h, verdict)
		}
	}

	cause := withLimitFlag(p.Schedule.Reason, p.Schedule.SuggestedLimit)
	deferred := jobHostNames(job.Status{Hosts: advice.DeferredHosts(p.Job)})
	for _, node := range withoutNames(p.Schedule.NotStarted, deferred) {
		all.add(wouldNotStart, node, cause).markVerdictIf(verdict != nil && isRefusedBySchedule(p))
	}
	return all
}

// addNode adds what keeps a management node from being planned or from getting its lock.
func (l *blockerList) addNode(n ncn.NodePreview, verdict error) {
	if n.Blocked != nil {
		l.add(wouldNotStart, n.Node, n.Blocked.Error()).markVerdictIf(errors.Is(verdict, n.Blocked))
	}
	if n.Err == nil || n.Deferred {
		return
	}

	effect := wouldBeRefused
	if n.MayClearAfterWait() {
		effect = blockedForNow
	}
	l.add(effect, n.Node, n.Refused).markVerdictIf(errors.Is(verdict, n.Err))
}

// addDryRun adds the refusals and warnings of a host's dry run.
func (l *blockerList) addDryRun(h job.HostStatus, verdict error) {
	// Both errors are restored from the dry run, so they can only be compared by value.
	isVerdict := hostOfError(verdict) == h.Name && lifecycle.CauseText(verdict) == lifecycle.CauseText(h.Err())
	if len(h.Steps) == 0 && h.Message != "" {
		l.add(wouldBeRefused, h.Name, h.Message).markVerdictIf(isVerdict)
	}
	for _, step := range h.Steps {
		if step.Warning {
			l.add(onlyWarns, h.Name, step.Message)
		}
		if step.Outcome == lifecycle.OutcomeRefused {
			cause := stepid.Name(step.ID, step.Summary) + ": " + step.Message
			l.add(wouldBeRefused, h.Name, cause).markVerdictIf(isVerdict)
			isVerdict = false // a host's error is its first refusal
		}
	}
}

// isRefusedBySchedule reports whether the preview's error is about the nodes that would not start.
// Only the refusal of a single node takes precedence over that.
func isRefusedBySchedule(p job.Preview) bool {
	return len(p.Schedule.NotStarted) > 0 && hostOfError(p.Err()) == ""
}
