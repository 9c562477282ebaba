package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/text"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// printFailure prints the error of any command: the cause, the state of its node, and what to run
// next. It returns the exit code.
func (a *app) printFailure(ctx context.Context, err error) int {
	if err == nil {
		return exitOK
	}

	failure := &commandError{err: err}
	errors.As(err, &failure) // prefer a commandError that err already contains
	code := cmp.Or(failure.code, exitCodeForError(failure.err))

	out := a.stderr
	if out.hasWritten() || a.stdout.hasWritten() {
		out.printBlankLine()
	}
	causes := failure.listCauses()
	if !a.Verbose {
		causes[0] = advice.WithStepNames(causes[0], failure.steps)
	}
	printCause(out, causes)
	if !failure.hasShownLosses {
		for _, n := range failure.nodes {
			printLosses(out, "", n.Node, n.Losses)
		}
	}

	help := a.addAdviceOnOtherJobs(ctx, failure.help, failure.err)
	if errors.Is(failure.err, lifecycle.Denied) && a.isJournalOfOtherAccount() {
		help = a.adviseRunningAsOwner(a.site.File.Journal)
	}
	n, hasState := a.readStateOfFailedNode(ctx, failure)
	if hasState {
		failure.state = describeNodeAfterFailure(n, failure.spared)
		help = withoutProblemsOf(n, help)
	}
	help = help.WithNext(a.suggestCommandForError(failure.err, n))
	help.Hints = slices.Concat(help.Hints, limitFlagHints(failure.err))

	outcome := joinNonEmpty(" ", cmp.Or(failure.result, describeExitCode(code)), failure.state)
	if outcome != "" || !help.IsEmpty() {
		out.printBlankLine()
	}
	if outcome != "" {
		out.printParagraph("%s", outcome)
	}
	printAdvice(out, help)
	return code
}

// printCause prints the first line of a cause after "Error:", and indents the others.
func printCause(out *console, cause []string) {
	const label = "Error:"
	lines := wrap(label+" "+sanitizeLine(advice.Reword(cause[0])), out.width(), 2)
	lines[0] = strings.Replace(lines[0], label, out.paint(text.FgRed, label), 1)
	out.printLines(lines)
	for _, detail := range cause[1:] {
		out.printParagraph("  %s", detail)
	}
}

// listCauses returns the headline of an error, followed by its details and further causes.
func (e *commandError) listCauses() []string {
	if lines := describeStuckDrain(e.err); lines != nil && e.cause == "" {
		return lines
	}

	text := cmp.Or(e.cause, formatFullCause(e.err, ""))
	hint := optionHintOf(e.err)
	isHintListed := slices.Contains(e.help.Hints, hint)
	if e.cause == "" || isHintListed {
		text = trimWaiverNotes(text, e.err)
	}

	lines := e.listConsentReasons(text)
	if lines == nil {
		lines = splitCause(withLimitFlag(text, e.suggestedLimit))
	}
	if e.cause == "" && !isHintListed {
		lines[len(lines)-1] = joinNonEmpty("; ", lines[len(lines)-1], hint)
	}
	return lines
}

// listConsentReasons returns a line for each decision that a node needs, and leaves its losses to
// the list that follows. It returns nil if the error is not a ConsentError, no list follows, or a
// consent has expired. text is the full message; the parts before and after the ConsentError are
// kept.
func (e *commandError) listConsentReasons(text string) []string {
	refusal, needsConsent := errors.AsType[*ncn.ConsentError](e.err)
	if !needsConsent || len(e.nodes) == 0 || len(refusal.Expired) > 0 {
		return nil
	}
	before, after, isShown := strings.Cut(text, lifecycle.CauseText(lifecycle.Wrap(refusal, refusal.Node)))
	lines := refusal.Reasons()
	if !isShown || len(lines) == 0 {
		return nil
	}

	for i, reason := range lines {
		lines[i] = before + lifecycle.CauseText(lifecycle.Wrap(errors.New(reason), refusal.Node))
		before = "Also, "
	}
	lines[len(lines)-1] += after
	return lines
}

// splitCause returns the lines of an error's text. The later ones may be a node's output, so they
// are marked, and cannot pass for a suggested command.
func splitCause(text string) []string {
	return strings.Split(strings.ReplaceAll(strings.TrimSpace(text), "\n", "\n| "), "\n")
}

// describeStuckDrain names the pods that have made a drain time out, and the reason for each. It
// returns nil for any other error.
func describeStuckDrain(err error) []string {
	stuck, isStuck := errors.AsType[*kube.StuckError](err)
	if !isStuck || len(stuck.Blockers) == 0 || lifecycle.KindOf(err) != lifecycle.Timeout {
		return nil
	}
	state := lifecycle.StateOf(err)
	isUnfinished := state == lifecycle.StateNeedsAttention || state == lifecycle.StateOpen
	if isUnfinished || errors.Is(err, ncn.ErrUncordonFailed) { // the cleanup has failed too
		return nil
	}

	if len(stuck.Blockers) == 1 {
		b := stuck.Blockers[0]
		return []string{fmt.Sprintf("cannot evict pod %s from %s", b.Pod, stuck.Node), b.Reason}
	}
	lines := []string{fmt.Sprintf("cannot evict %d pods from %s", len(stuck.Blockers), stuck.Node)}
	for _, b := range stuck.Blockers {
		lines = append(lines, b.Pod.String()+": "+b.Reason)
	}
	return lines
}

// readStateOfFailedNode returns the state of the node that an error is about. It queries nothing
// after a signal or an invalid request, nor after a failed login, because more login attempts could
// lock the account.
func (a *app) readStateOfFailedNode(ctx context.Context, failure *commandError) (_ ncn.NodeState, ok bool) {
	host := cmp.Or(failure.host, hostOfError(failure.err))
	kind := lifecycle.KindOf(failure.err)
	isWrongRequest := kind == lifecycle.Invalid && failure.host == ""
	if host == "" || a.site == nil || a.isSignaled.Load() || isWrongRequest || kind == lifecycle.Unauthenticated {
		return ncn.NodeState{}, false
	}
	return a.readNodeState(ctx, host)
}

// readNodeState returns the state of a job's host, if that is a management node and can be read.
func (a *app) readNodeState(ctx context.Context, host string) (_ ncn.NodeState, ok bool) {
	states, err := a.site.NCN.NodeStates(ctx, host)
	if err != nil {
		return ncn.NodeState{}, false
	}
	if len(states) != 1 {
		return ncn.NodeState{}, false
	}
	return states[0], true
}

// withoutProblemsOf drops the hints that repeat a problem already shown in the node's state.
func withoutProblemsOf(n ncn.NodeState, help advice.Text) advice.Text {
	help.Hints = slices.DeleteFunc(slices.Clone(help.Hints), func(hint string) bool {
		return slices.ContainsFunc(n.Problems, func(p ncn.Problem) bool {
			return hint == advice.Hint(job.Advice{Host: n.Node, Reason: p.Description})
		})
	})
	return help
}

// describeNodeAfterFailure returns sentences about a node's current state. spared is what the job
// has not done to the node, such as "rebooted", or "".
func describeNodeAfterFailure(n ncn.NodeState, spared string) string {
	switch {
	case isInService(n) && spared != "":
		return n.Node + " was not " + spared + " and is back in service."
	case isInService(n):
		return n.Node + " is in service."
	case spared != "":
		return n.Node + " was not " + spared + ". Current state: " + describeNodeState(n) + "."
	}
	return "State of " + n.Node + ": " + describeNodeState(n) + "."
}

// isInService reports whether every source confirms that a Kubernetes node is healthy.
func isInService(n ncn.NodeState) bool {
	isIntact := n.System == "" || n.System == ncn.SystemOK
	hasFindings := len(n.Problems)+len(n.Errors) > 0 || n.Armed || n.Lock != nil
	return n.Reachability == ncn.NodeReachable && n.Kubernetes == ncn.KubeReady && isIntact && !hasFindings
}

// describeNodeState returns a text such as "reachable, system awaiting-restore, cordoned", and the
// problems.
func describeNodeState(n ncn.NodeState) string {
	system := ""
	if n.System != "" && n.System != ncn.SystemOK {
		system = "system " + string(n.System)
	}
	reach := cmp.Or(reachTexts[n.Reachability], string(n.Reachability))
	parts := []string{cmp.Or(joinNonEmpty(", ", reach, system, summarizeKubernetes(n)), "unknown")}
	for _, p := range n.Problems {
		if p.Repair != ncn.OpPowerOn && p.Repair != ncn.OpUncordon { // "off" and "cordoned" say the same
			parts = append(parts, p.Description)
		}
	}
	return strings.Join(parts, "; ")
}

// reachTexts explains the reachability values that are not self-explanatory.
var reachTexts = map[ncn.Reachability]string{
	ncn.NodeForeign:     "foreign (another machine responds)",
	ncn.NodeAlive:       "alive (runs no commands, but may be running)",
	ncn.NodeDenied:      "denied (the login or the host key is refused)",
	ncn.NodeUnreachable: "unreachable (no sign of life)",
	ncn.NodeReportedOff: "reported-off (only its BMC says so)",
}

// summarizeKubernetes leaves out the kubelet's long explanation. "show NODE" has it.
func summarizeKubernetes(n ncn.NodeState) string {
	switch {
	case n.Kubernetes == ncn.KubeMissing:
		return "not in Kubernetes"
	case n.Kubernetes == ncn.KubeNotReady && n.CordonedBy != "":
		return "cordoned, not ready"
	case n.Kubernetes == ncn.KubeNotReady:
		return "not ready"
	case n.Kubernetes == ncn.KubeUnverified:
		return "tainted as unverified"
	}
	return string(n.Kubernetes)
}
