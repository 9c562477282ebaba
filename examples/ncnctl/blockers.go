package main

import (
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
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
	effect string
	cause  string
	nodes  []string
}

// printBlockers prints each distinct cause once, with its nodes. It leaves the cause of verdict to
// the error message that follows. verdict may be nil.
func printBlockers(w *console, r jobReview, verdict error) {
	for _, b := range listBlockers(r.Preview) {
		isReported := slices.ContainsFunc(b.nodes, func(node string) bool { return mentions(verdict, node, b.cause) })
		switch {
		case !isReported:
			w.printf("%s: %s: %s", b.effect, strings.Join(b.nodes, ", "), b.cause)
		case len(r.hosts) > 1:
			w.printf("%s: %s (see the error below)", b.effect, strings.Join(b.nodes, ", "))
		}
	}
	if len(advice.DeferredHosts(r.Job)) > 0 {
		w.printParagraph("A deferred node still starts if the cause is resolved before its turn.")
	}
}

func listBlockers(p job.Preview) (blockers []blocker) {
	add := func(effect, node, cause string) {
		i := slices.IndexFunc(blockers, func(b blocker) bool { return b.effect == effect && b.cause == cause })
		switch {
		case i < 0:
			blockers = append(blockers, blocker{effect, cause, []string{node}})
		case !slices.Contains(blockers[i].nodes, node):
			blockers[i].nodes = append(blockers[i].nodes, node)
		}
	}

	isListed := map[string]bool{}
	if details := ncn.PreviewDetailsOf(p); details != nil {
		for _, n := range details.Nodes {
			if n.Blocked != nil {
				add(wouldNotStart, n.Node, n.Blocked.Error())
			}
			if n.Err == nil || n.Deferred {
				continue
			}
			isListed[n.Node] = true
			if n.MayClearAfterWait() {
				add(blockedForNow, n.Node, n.Refused)
			} else {
				add(wouldBeRefused, n.Node, n.Refused)
			}
		}
	}
	for _, h := range p.Job.Hosts {
		switch {
		case h.State == job.HostDeferred:
			add(wouldBeDeferred, h.Name, h.Message)
		case len(h.Steps) == 0 && h.Message != "" && !isListed[h.Name]:
			add(wouldBeRefused, h.Name, h.Message)
		}
		for _, step := range h.Steps {
			if step.Warning {
				add(onlyWarns, h.Name, step.Message)
			}
			if step.Outcome == lifecycle.OutcomeRefused && h.State != job.HostDeferred {
				add(wouldBeRefused, h.Name, step.ID+": "+step.Message)
			}
		}
	}
	for _, node := range p.Schedule.NotStarted {
		add(wouldNotStart, node, p.Schedule.Reason)
	}
	return blockers
}

// mentions reports whether the message of err, which may be nil, contains a text about a node.
func mentions(err error, node, text string) bool {
	if err == nil {
		return false
	}
	return strings.Contains(err.Error(), text)
}

// isRefusedBySchedule reports whether the preview's error is about the nodes that would not start.
// Only the refusal of a single node takes precedence over that.
func isRefusedBySchedule(p job.Preview) bool {
	return len(p.Schedule.NotStarted) > 0 && hostOfError(p.Err()) == ""
}
