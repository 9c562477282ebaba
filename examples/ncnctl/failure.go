package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/ncn"
)

// printFailure prints the error of any command: one cause, the result, the node's state, and the
// advice with one next command. printFailure returns the exit code.
func (a *app) printFailure(ctx context.Context, err error) int {
	if err == nil {
		return exitOK
	}
	f := &commandError{err: err}
	errors.As(err, &f)
	cause, furtherCauses := f.listCauses()
	a.stderr.printf("ncnctl: %s", cause)
	a.stderr.printf("%s: %s", cmp.Or(f.what, a.name), cmp.Or(f.result, describeErrorOutcome(f.err)))

	help := f.help.WithNext(a.suggestCommandForError(f.err))
	help.Hints = slices.Concat(furtherCauses, help.Hints, hintAtLimitFlag(f.err))
	if n, ok := a.readStateOfFailedNode(ctx, f); ok {
		f.state = n.Node + ": " + describeNodeState(n)
		help = withoutProblemsOf(n, help)
	}
	a.stderr.printField("state", f.state)
	for _, n := range f.nodes {
		printLosses(a.stderr, "", n.Node, n.Losses)
	}
	printAdvice(a.stderr, help)
	return cmp.Or(f.code, exitCodeForError(f.err))
}

func printAdvice(w *console, help advice.Text) {
	for _, line := range help.Lines() {
		w.printf("%s", line)
	}
}

// listCauses splits a refusal that has several causes into the first cause and the rest.
func (f *commandError) listCauses() (first string, further []string) {
	text := advice.WithLimitFlag(cmp.Or(f.cause, formatCause(f.err, "")))
	for _, hint := range f.help.Hints { // the advice of a job also names the setting
		text = strings.TrimSuffix(text, "; "+hint)
	}
	refusal, needsConsent := errors.AsType[*ncn.ConsentError](f.err)
	if !needsConsent {
		return text, nil
	}
	all := strings.Split(text, ". Also, ")
	hasListOfLosses := slices.ContainsFunc(refusal.Losses, isUnaccepted) && len(f.nodes) > 0
	if hasListOfLosses && len(all) > 1 { // the last cause is the losses, which are listed separately
		all = all[:len(all)-1]
	}
	return all[0], all[1:]
}

// readStateOfFailedNode returns the state of the node that an error is about. It queries nothing
// after a signal or an invalid request, nor after a failed login, because more login attempts could
// lock the account.
func (a *app) readStateOfFailedNode(ctx context.Context, f *commandError) (_ ncn.NodeState, ok bool) {
	host, kind := cmp.Or(f.host, hostOfError(f.err)), lifecycle.KindOf(f.err)
	isWrongRequest := kind == lifecycle.Invalid && f.host == ""
	if host == "" || a.site == nil || a.isSignaled.Load() || isWrongRequest || kind == lifecycle.Unauthenticated {
		return ncn.NodeState{}, false
	}
	states, err := a.site.NCN.NodeStates(ctx, host)
	if err != nil {
		return ncn.NodeState{}, false
	}
	if len(states) != 1 { // a job's host is not always a management node
		return ncn.NodeState{}, false
	}
	return states[0], true
}

// withoutProblemsOf drops the hints that repeat a problem already shown in the node's state.
func withoutProblemsOf(n ncn.NodeState, help advice.Text) advice.Text {
	help.Hints = slices.DeleteFunc(slices.Clone(help.Hints), func(hint string) bool {
		return slices.ContainsFunc(n.Problems, func(p ncn.Problem) bool { return hint == n.Node+": "+p.Description })
	})
	return help
}

// describeNodeState returns a text such as "reachable, system awaiting-restore, cordoned", and the
// problems.
func describeNodeState(n ncn.NodeState) string {
	parts := []string{joinNonEmpty(", ", describeReachAndSystem(n), summarizeKubernetes(n))}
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
	ncn.NodeAlive:       "alive (no SSH response, but may be running)",
	ncn.NodeDenied:      "denied (the login or the host key is refused)",
	ncn.NodeUnreachable: "unreachable (no sign of life)",
	ncn.NodeReportedOff: "reported-off (only its BMC says so)",
}

func describeReachAndSystem(n ncn.NodeState) string {
	return joinNonEmpty(", ", cmp.Or(reachTexts[n.Reachability], string(n.Reachability)), "system "+nameSystem(n))
}

func nameSystem(n ncn.NodeState) string { return cmp.Or(string(n.System), "unknown") }

// summarizeKubernetes leaves out the kubelet's long explanation. "show NODE" has it.
func summarizeKubernetes(n ncn.NodeState) string {
	before, _, isNotReady := strings.Cut(n.Kubernetes, "Ready is ")
	if isNotReady {
		before += "not ready"
	}
	return strings.ReplaceAll(before, "; ", ", ")
}
