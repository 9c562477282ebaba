package main

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// activityOfOperation has the operations whose heading reads well with a verb.
var activityOfOperation = map[string]string{
	"rebuild": "Rebuilding", "reboot": "Rebooting", "upgrade": "Upgrading", "rollback": "Rolling back",
	"maintain": "Maintaining", "backup": "Backing up", "restore": "Restoring", "wipe": "Wiping",
	"drain": "Draining", "uncordon": "Uncordoning", "unlock": "Unlocking", "disarm": "Disarming",
	"validate": "Validating", "power-on": "Powering on", "power-off": "Powering off",
	"power-cycle": "Power cycling", "crus": "Upgrading",
}

// formatHeading returns a text such as "Rebooting worker1 in cluster lab (job ID)".
func (a *app) formatHeading(s job.Status, skipped ...string) string {
	activity := cmp.Or(activityOfOperation[s.Operation], "Running "+s.Operation+" on")
	if s.Canceled != "" {
		activity = "Canceling the " + s.Operation + " of"
	}
	nodes := withoutNames(jobNodeNames(s), skipped)
	return fmt.Sprintf("%s %s (job %s)", activity, a.describeTargets(nodes), s.ID)
}

// printJobResult prints how a command has left a job. The error report that follows gives the cause
// for the node named reported, so it is left out here.
func (a *app) printJobResult(s job.Status, reported string) {
	hasSucceeded := s.State == lifecycle.StateDone && s.Err() == nil
	if hasSucceeded && a.Quiet {
		return
	}

	if len(s.Hosts) == 1 {
		printSingleNodeResult(a.stdout, s, reported)
	} else {
		a.printMultiNodeResult(s, reported)
	}

	spec, _ := job.SpecOf[ncn.Spec](s)
	idle := slices.DeleteFunc(s.Nodes(), func(h job.HostStatus) bool { return !h.Idle })
	a.warnOfSkippedActions(spec, jobHostNames(job.Status{Hosts: idle}))
}

// printRebootedNodes names the nodes that a job has rebooted, unless their states already say so.
func printRebootedNodes(out *console, s job.Status) {
	failedAfterReboot := slices.ContainsFunc(listFailedHosts(s), func(h job.HostStatus) bool { return h.Rebooted })
	if spec, _ := job.SpecOf[ncn.Spec](s); spec.RebootIf != "" || failedAfterReboot {
		out.printField("Rebooted", cmp.Or(strings.Join(s.RebootedHosts(), ", "), "none"))
	}
}

func printSingleNodeResult(out *console, s job.Status, reported string) {
	h := s.Hosts[0]
	if h.Name == reported {
		return
	}
	out.printf("%s", formatJobSummary(s))
	printRebootedNodes(out, s)
	printWhyJobStopped(out, s)
	out.printField("  "+h.Name, describeHostProgress(h))
	printLosses(out, "", h.Name, advice.Losses(h))
}

func (a *app) printMultiNodeResult(s job.Status, reported string) {
	out := a.stdout
	isTerminal := out.width() > 0
	if isTerminal && !a.Quiet {
		out.printBlankLine()
	}

	isUneventful := !slices.ContainsFunc(s.Hosts, func(h job.HostStatus) bool {
		return h.State != job.HostDone || h.Attempts > 1
	})
	hosts := slices.DeleteFunc(mergeEqualDeferrals(s.Hosts, reported), func(h job.HostStatus) bool {
		isUntouched := h.State == job.HostWaiting && h.Attempts == 0
		isSimplyDone := h.State == job.HostDone && h.Message == "" && h.FailedSoak == "" && h.Unhealthy == ""
		if isSimplyDone || h.Name == reported { // the row would repeat the progress or the error
			return isTerminal || a.Quiet || isUneventful
		}
		return isUntouched
	})

	out.printf("%s", formatJobSummary(s))
	printRebootedNodes(out, s)
	printWhyJobStopped(out, s)
	if len(hosts) > 0 {
		printHostTable(out, hosts, reported)
	}
	for _, h := range s.Hosts {
		if h.Name != reported {
			printLosses(out, "", h.Name, advice.Losses(h))
		}
	}
}

// mergeEqualDeferrals replaces the nodes that were deferred for the same reason, such as a closed
// window, with one entry.
func mergeEqualDeferrals(hosts []job.HostStatus, reported string) (merged []job.HostStatus) {
	type key struct{ host, reason string }
	keyOf := func(h job.HostStatus) key {
		if h.State == job.HostDeferred {
			return key{reason: h.Message}
		}
		return key{host: h.Name}
	}

	for _, group := range groupInOrder(hosts, keyOf) {
		entry := group[0]
		if len(group) > 1 {
			if entry.Name == reported {
				entry.Message = "see the error below"
			}
			entry.Name = fmt.Sprintf("%s +%d", entry.Name, len(group)-1)
		}
		merged = append(merged, entry)
	}
	return merged
}

// formatJobSummary returns a text such as "Job ID: upgrade failed (2 done, 1 failed)".
func formatJobSummary(s job.Status) string {
	nodes := formatHostStateCounts(s)
	if len(s.Hosts) == 1 {
		nodes = s.Hosts[0].Name
	}
	return fmt.Sprintf("Job %s: %s %s (%s)", s.ID, s.Operation, s.DisplayState, nodes)
}

func printWhyJobStopped(out *console, s job.Status) {
	if s.State == lifecycle.StateOpen {
		out.printField("Paused", s.Paused)
	}
	out.printField("Canceled", s.Canceled)
	if countHostsInState(s, job.HostWaiting) > 0 {
		out.printField("Halted", withLimitFlag(s.Halted, s.SuggestedLimit))
	}
	if wait := s.NotableWait(); wait != "" {
		out.printField("Not starting more nodes", withLimitFlag(wait, s.SuggestedLimit))
	}
	for _, h := range s.Hosts {
		if h.FailedSoak != "" {
			out.printParagraph("%s failed its soak: %s", h.Name, h.FailedSoak)
		}
		if h.Unhealthy != "" {
			out.printParagraph("%s is unhealthy: %s", h.Name, firstLine(h.Unhealthy))
		}
		if h.OutOfService && s.Canceled != "" { // the report of a failure has the node's state
			out.printParagraph("%s stays out of service until its checks pass", h.Name)
		}
	}
}

// printHostTable prints a row for each of the hosts. The message of the host named reported is
// printed further down.
func printHostTable(out *console, hosts []job.HostStatus, reported string) {
	rows := [][]string{{"NODE", "STATE", "TRIES", "TIME", "GROUP", "MESSAGE"}}
	wasRetried := slices.ContainsFunc(hosts, func(h job.HostStatus) bool { return h.Attempts > 1 })
	for _, h := range hosts {
		var tries, elapsed string
		group := h.SiteGroup
		if h.Canary {
			group = joinNonEmpty(", ", group, "canary")
		}
		if wasRetried {
			tries = strconv.Itoa(h.Attempts)
		}
		if !h.Started.IsZero() && !h.Ended.IsZero() {
			elapsed = formatDuration(durationOfHost(h))
		}
		message := describeHostProgress(h)
		if h.Name == reported && message != "" {
			message = "see below"
		}
		rows = append(rows, []string{h.Name, h.DisplayState, tries, elapsed, group, message})
	}
	out.printTable(rows)
}

func durationOfHost(h job.HostStatus) time.Duration {
	if h.Started.IsZero() || h.Ended.IsZero() {
		return 0
	}
	return h.Ended.Sub(h.Started)
}

func jobHostNames(s job.Status) (names []string) {
	for _, h := range s.Hosts {
		names = append(names, h.Name)
	}
	return names
}

func jobNodeNames(s job.Status) []string { return jobHostNames(job.Status{Hosts: s.Nodes()}) }

func countHostsInState(s job.Status, state job.HostState) (n int) {
	for _, h := range s.Hosts {
		if h.State == state {
			n++
		}
	}
	return n
}

// formatHostStateCounts counts a job's nodes, in a text such as "2 done, 1 waiting".
func formatHostStateCounts(s job.Status) string {
	var parts []string
	for _, group := range groupInOrder(s.Nodes(), func(h job.HostStatus) string { return h.DisplayState }) {
		parts = append(parts, fmt.Sprint(len(group), " ", group[0].DisplayState))
	}
	return strings.Join(parts, ", ")
}

// describeHostProgress returns a running node's current step, or else the node's message. A failure
// is shown immediately, even while the cleanup steps are still running.
func describeHostProgress(h job.HostStatus) string {
	message := advice.WithStepNames(firstLine(h.Message), h.Steps)
	if h.Idle {
		return "nothing to do"
	}
	if h.State != job.HostRunning {
		return message
	}
	if h.FailedStep != "" {
		return "FAILED, cleaning up: " + message
	}
	for _, step := range h.Steps {
		if step.Running {
			return step.Summary
		}
	}
	return message
}
