package main

import (
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// jobErrorWithAdvice returns the command's error, with advice and an exit code, for a job in state
// s. runErr is the result of running the job, if this process ran it.
func (a *app) jobErrorWithAdvice(s job.Status, runErr error) error {
	failure := &commandError{err: s.Err(), help: a.renderAdvice(s)}
	if s.State == lifecycle.StateOpen {
		failure.err = runErr
		failure.result = describeOpenJob(s, runErr)
	}
	if failure.err == nil {
		return nil
	}

	if stuck, ok := errors.AsType[*kube.StuckError](errors.Join(runErr, failure.err)); ok {
		failure.help.Details = append(failure.help.Details, a.suggest("drain", stuck.Node, "--dry-run"))
	}
	failure.help = failure.help.WithNext(a.suggest("show", s.ID))
	failure.selectReportedHost(s)
	if s.Halted != "" && failure.host == "" {
		failure.suggestedLimit = s.SuggestedLimit
	}

	allRefused := countHostsInState(s, job.HostRefused) == len(listFailedHosts(s))
	switch {
	case s.State == lifecycle.StateOpen && hasRemedy(s, job.RemedyOtherProgram):
		failure.code = exitFailed
		failure.result = "Only another program can continue job " + s.ID + "."
	case anyHostNeedsAttention(s):
		failure.code = exitNeedsAttention
		failure.result = needsAttention
	case exitCodeForError(failure.err) == exitDeferred: // keep that code, even if some nodes are done
	case countHostsInState(s, job.HostDone) > 0:
		failure.code = exitPartial
	case s.State != lifecycle.StateOpen && allRefused: // the error has the exit code of the refusal
	default:
		failure.code = exitFailed
	}
	return failure
}

// selectReportedHost selects the node that a job's error reports on. The job's table shows the
// causes for the other nodes.
func (e *commandError) selectReportedHost(s job.Status) {
	e.host = hostOfError(e.err)
	deferred := advice.DeferredHosts(s)
	if lifecycle.StateOf(e.err) == lifecycle.StateDeferred && len(deferred) > 0 {
		e.host = deferred[0].Name
		e.cause = e.host + ": " + describeHostProgress(deferred[0])
	}

	i := slices.IndexFunc(s.Hosts, func(h job.HostStatus) bool { return h.Name == e.host })
	if i < 0 {
		return
	}

	h := s.Hosts[i]
	e.steps = h.Steps
	e.nodes = []ncn.NodePreview{{Node: h.Name, Losses: advice.Losses(h)}}
	isComputeUpgrade := s.Kind == (crus.Spec{}).JobKind()
	switch {
	case isComputeUpgrade && crus.HasBegunReboot(h):
		e.state = "The reboot of " + h.Name + " has started, but its upgrade is not finished."
	case isComputeUpgrade && h.Attempts <= 1:
		e.state = h.Name + " was not rebooted."
	default:
		e.spared = describeSpared(s, h)
	}
}

// describeSpared returns what the job has provably not done to a node: "rebooted", "erased" or "".
func describeSpared(s job.Status, h job.HostStatus) string {
	if !endedBeforeDisruption(h) {
		return ""
	}
	switch op := ncn.Op(s.Operation); {
	case op == ncn.OpReboot:
		return "rebooted"
	case op.Erases():
		return "erased"
	}
	return ""
}

// endedBeforeDisruption reports whether the host's run has steps that erase or stop the node, and
// no attempt has begun one.
func endedBeforeDisruption(h job.HostStatus) bool {
	isPlanned := slices.ContainsFunc(h.Steps, func(step journal.StepStatus) bool { return step.Disrupts })
	return isPlanned && !h.Disrupted
}

// reportedHostOf returns the node whose cause printFailure prints for err, or "".
func reportedHostOf(err error) string {
	if failure, ok := errors.AsType[*commandError](err); ok {
		return failure.host
	}
	return ""
}

func anyHostNeedsAttention(s job.Status) bool {
	return countHostsInState(s, job.HostNeedsAttention)+countHostsInState(s, job.HostUnknown) > 0
}

func listFailedHosts(s job.Status) []job.HostStatus {
	return slices.DeleteFunc(slices.Clone(s.Hosts), func(h job.HostStatus) bool { return !h.State.IsFailure() })
}

func hasRemedy(s job.Status, remedy job.Remedy) bool {
	return slices.ContainsFunc(s.Advice, func(a job.Advice) bool { return a.Remedy == remedy })
}

// renderAdvice returns a job's advice as hints and commands for this site.
func (a *app) renderAdvice(s job.Status) advice.Text {
	if hasRemedy(s, job.RemedyContinue) {
		s = withCancelAdvice(s)
	}
	movesJournal := s.NeedsHandover && a.site.File.JournalEtcd == nil && !a.usesPods()
	return advice.Render(s, movesJournal, a.formatNcnctlCommand)
}

// printAdvice prints hints and commands in the layout that docs/troubleshooting.md describes.
func printAdvice(out *console, help advice.Text) {
	for _, hint := range help.Hints {
		out.printf("Hint: %s", hint)
	}
	for _, c := range help.Details {
		out.printLines([]string{"Details: " + sanitizeLine(c.Line)})
	}
	printCommands(out, help.Next, false)
	for i, commands := range help.Alternatives {
		// A clause marks the command as optional, so it needs no "Or" if nothing precedes it.
		standsAlone := i == 0 && len(help.Next) == 0 && len(commands) > 0 && commands[0].HasClause
		printCommands(out, commands, !standsAlone)
	}
}

// printCommands prints commands that are run in order, below a heading that has the remark of the
// first one. Later remarks are shell comments, so that the commands can be pasted as a block.
func printCommands(out *console, commands []advice.Command, isAlternative bool) {
	const commentPrefix = "  # "
	for i, c := range commands {
		switch {
		case i == 0:
			out.printParagraph("%s:", formatCommandHeading(c, isAlternative))
		case c.Remark != "":
			for _, line := range wrap(c.Comment(), max(0, out.width()-len(commentPrefix)), 0) {
				out.printLines([]string{commentPrefix + line})
			}
		}
		out.printCommand(c.Line)
	}
}

// formatCommandHeading returns a text such as "After fixing the cause, run". The heading of an
// alternative always starts with "Or".
func formatCommandHeading(c advice.Command, isAlternative bool) string {
	switch {
	case isAlternative && c.Remark != "" && c.HasClause:
		return "Or, " + c.Remark + ", run"
	case isAlternative && c.Remark != "":
		return "Or (" + c.Remark + ")"
	case isAlternative:
		return "Or run"
	case c.Remark == "":
		return "Next, run"
	case c.HasClause:
		return capitalize(c.Remark) + ", run"
	}
	return "Next (" + c.Remark + ")"
}
