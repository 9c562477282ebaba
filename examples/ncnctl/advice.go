package main

import (
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// jobErrorWithAdvice returns the command's error, with advice and an exit code, for a job in state
// s. runErr is the result of running the job, if this process ran it.
func (a *app) jobErrorWithAdvice(s job.Status, runErr error) error {
	f := &commandError{err: s.Err(), help: a.renderAdvice(s)}
	if s.State == lifecycle.StateOpen {
		f.err, f.result = runErr, describeOpenJob(s, runErr)
	}
	if f.err == nil {
		return nil
	}

	if stuck := (*kube.StuckError)(nil); errors.As(errors.Join(runErr, f.err), &stuck) {
		f.help.Details = append(f.help.Details, a.suggest("drain", stuck.Node, "--dry-run"))
	}
	f.help = f.help.WithNext(a.suggest("show", s.ID))
	f.selectReportedHost(s)
	if s.Halted != "" && f.host == "" {
		f.suggestedLimit = s.SuggestedLimit
	}

	allRefused := countHostsInState(s, job.HostRefused) == len(listFailedHosts(s))
	switch {
	case s.State == lifecycle.StateOpen && hasRemedy(s, job.RemedyOtherProgram):
		f.code, f.result = exitFailed, "Only another program can continue job "+s.ID+"."
	case anyHostNeedsAttention(s):
		f.code, f.result = exitNeedsAttention, needsAttention
	case exitCodeForError(f.err) == exitDeferred:
	case countHostsInState(s, job.HostDone) > 0:
		f.code = exitPartial
	case s.State != lifecycle.StateOpen && allRefused: // the error has the exit code of the refusal
	default:
		f.code = exitFailed
	}
	return f
}

// selectReportedHost selects the node that a job's error reports on. The job's table shows the
// causes for the other nodes.
func (f *commandError) selectReportedHost(s job.Status) {
	f.host = hostOfError(f.err)
	deferred := advice.DeferredHosts(s)
	if lifecycle.StateOf(f.err) == lifecycle.StateDeferred && len(deferred) > 0 {
		f.host = deferred[0].Name
		f.cause = f.host + ": " + describeHostProgress(deferred[0])
	}
	i := slices.IndexFunc(s.Hosts, func(h job.HostStatus) bool { return h.Name == f.host })
	if i < 0 {
		return
	}

	h := s.Hosts[i]
	f.nodes = []ncn.NodePreview{{Node: h.Name, Losses: advice.Losses(h)}}
	switch {
	case s.Kind == (crus.Spec{}).JobKind() && crus.HasBegunReboot(h):
		f.state = "The reboot of " + h.Name + " has started, but its upgrade is not finished."
	case s.Kind == (crus.Spec{}).JobKind() && h.Attempts <= 1:
		f.state = h.Name + " was not rebooted."
	case !endedBeforeDisruption(h):
	case ncn.Op(s.Operation) == ncn.OpReboot:
		f.spared = "rebooted"
	case ncn.Op(s.Operation).Erases():
		f.spared = "erased"
	}
}

// endedBeforeDisruption reports whether the host's only attempt has steps that erase or stop the
// node, and has begun none of them. After a retry, the steps no longer show what was begun.
func endedBeforeDisruption(h job.HostStatus) bool {
	isPlanned := false
	for _, step := range h.Steps {
		hasBegun := step.Begun || step.Running || step.Outcome != ""
		if step.Disrupts && hasBegun {
			return false
		}
		isPlanned = isPlanned || step.Disrupts
	}
	return isPlanned && len(h.EarlierRuns) == 0 && h.Attempts <= 1
}

// reportedHostOf returns the node whose cause printFailure prints for err, or "".
func reportedHostOf(err error) string {
	if f, ok := errors.AsType[*commandError](err); ok {
		return f.host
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
	movesJournal := s.NeedsHandover && a.site.File.JournalEtcd == nil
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
	for _, commands := range help.Alternatives {
		printCommands(out, commands, true)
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
	case isAlternative && c.Remark != "":
		return "Or (" + c.Remark + ")"
	case isAlternative:
		return "Or run"
	case c.Remark == "":
		return "Next, run"
	case c.IsRetry:
		return capitalize(c.Remark) + ", run"
	}
	return "Next (" + c.Remark + ")"
}
