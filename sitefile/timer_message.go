package sitefile

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// formatMessage returns at most three lines for a chat: the problem, the nodes that are waiting,
// and the nodes that are done.
func (c TimerCall) formatMessage(done []string) string {
	lines := []string{shortenCause(c.describeProblem()), DescribeWaiting(c.Result.Waiting), c.describeWork(done)}
	lines = slices.DeleteFunc(lines, func(line string) bool { return line == "" })
	return cmp.Or(strings.Join(lines, "\n"), "No nodes are waiting.")
}

// describeProblem returns the cause of the failure, or else of one deferral. It picks the node that
// has waited least, because earlier notifications have explained the others.
func (c TimerCall) describeProblem() string {
	last := c.lastJob()
	for _, h := range last.Hosts {
		if h.State.IsFailure() && h.State != job.HostCanceled {
			return h.Name + " failed: " + describeCause(h)
		}
	}
	switch {
	case c.Err == nil:
		return ""
	case last.Halted != "":
		return "The job halted: " + last.Halted
	case c.hasFailed(), lifecycle.StateOf(c.Err) == "": // an error without a state is not about a job
		return c.Err.Error()
	}

	newestFirst := func(a, b ncn.WaitingNode) int { return b.Since.Compare(a.Since) }
	for _, w := range slices.SortedStableFunc(slices.Values(c.Result.Waiting), newestFirst) {
		isDeferred := func(h job.HostStatus) bool { return h.Name == w.Node && h.State == job.HostDeferred }
		if i := slices.IndexFunc(last.Hosts, isDeferred); i >= 0 {
			return w.Node + " was deferred: " + describeCause(last.Hosts[i])
		}
	}
	return lifecycle.CauseText(c.Err)
}

// describeCause returns a host's message. For a blocked drain, it puts the reason before the pod's
// long name, so that shortening keeps the reason.
func describeCause(h job.HostStatus) string {
	if stuck, ok := errors.AsType[*kube.StuckError](h.Err()); ok && len(stuck.Blockers) > 0 {
		return fmt.Sprintf("%s; cannot evict %s", stuck.Blockers[0].Reason, stuck.Blockers[0].Pod)
	}
	return h.Message
}

func (c TimerCall) describeWork(done []string) string {
	var sentences []string
	if len(done) > 0 {
		verb := "Rebooted "
		if c.Operation == string(ncn.OpMaintain) {
			verb = "Maintained "
		}
		sentences = append(sentences, verb+printable.JoinNames(done)+".")
	}
	if rebooted := c.lastJob().RebootedHosts(); len(rebooted) > 0 && c.Operation == string(ncn.OpMaintain) {
		sentences = append(sentences, "Rebooted "+printable.JoinNames(rebooted)+".")
	}
	if len(c.Result.Unlocked) > 0 {
		sentences = append(sentences, "Returned "+printable.JoinNames(c.Result.Unlocked)+" to service.")
	}
	return strings.Join(sentences, " ")
}

// DescribeWaiting returns a sentence such as "2 nodes are still waiting: worker2, worker3.", or "".
// It omits the nodes that have failed, and names those that have waited longest first.
func DescribeWaiting(nodes []ncn.WaitingNode) string {
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(w ncn.WaitingNode) bool { return w.State.IsFailure() })
	if len(nodes) == 0 {
		return ""
	}

	slices.SortStableFunc(nodes, func(a, b ncn.WaitingNode) int { return a.Since.Compare(b.Since) })
	var names []string
	for _, w := range nodes {
		names = append(names, w.Node)
	}
	if days := int(time.Since(nodes[0].Since).Round(time.Hour).Hours()) / 24; days > 0 {
		names[0] += fmt.Sprintf(" (for %dd)", days)
	}

	if len(nodes) == 1 {
		return "1 node is still waiting: " + names[0] + "."
	}
	return fmt.Sprintf("%d nodes are still waiting: %s.", len(nodes), printable.JoinNames(names))
}

// shortenCause returns a cause as one short line. It cuts the middle, because the beginning names
// the node and the step, and a failed script's last words are at the end.
func shortenCause(cause string) string {
	const head, tail = 140, 55
	line := []rune(strings.Join(strings.Fields(cause), " "))
	if len(line) <= head+tail {
		return string(line)
	}

	isInWord := func(r rune) bool { return r != ' ' }
	return strings.TrimRightFunc(string(line[:head]), isInWord) + "[...]" +
		strings.TrimLeftFunc(string(line[len(line)-tail:]), isInWord)
}
