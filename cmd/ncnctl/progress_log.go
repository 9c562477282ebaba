package main

import (
	"time"

	"github.com/ncnkit/lifecycle"
)

// The timing of waits in a log. A reason can change many times a second, as when several nodes are
// pulling images, so the log does not print every change.
const (
	logWaitAfter     = 10 * time.Second // also the least time between two lines about one wait
	logLongWaitAfter = 30 * time.Second // with --quiet
	logJobWaitAfter  = time.Second
	logRepeatAfter   = 5 * time.Minute
)

// logView shows progress as timestamped lines: one for each phase that takes quickPhase or more,
// and one for each lasting wait.
type logView struct {
	out       *console
	isQuiet   bool // print only long waits, and failures whose final report is delayed
	isVerbose bool // print every step instead of phases
	// printsCauses is set for a server, which does not report a job's failure when the job ends.
	printsCauses bool
}

func (v *logView) print(at time.Time, parts ...string) {
	v.out.printf("%s %s", at.Local().Format(time.TimeOnly), joinNonEmpty(": ", parts...))
}

func (v *logView) message(at time.Time, text string) {
	if !v.isQuiet {
		v.print(at, text)
	}
}

func (v *logView) stepChanged(n *nodeProgress) {
	step := n.steps[len(n.steps)-1]
	switch {
	case step.isWarning && v.isVerbose:
		v.print(step.end, n.name, step.id, "warning", step.message)
	case step.isWarning:
		v.print(step.end, n.name, step.name(), "warning", step.message)
	case !v.isVerbose: // phaseEnded prints a summary instead
	case step.outcome == "":
		v.print(step.start, n.name, step.id, step.summary)
	default:
		result := string(step.outcome) + " (" + formatDuration(step.end.Sub(step.start)) + ")"
		v.print(step.end, n.name, step.id, result, step.message)
	}
}

func (v *logView) phaseEnded(_ *jobProgress, n *nodeProgress, p phase) {
	if v.isQuiet || v.isVerbose || p.outcome() != lifecycle.OutcomeDone { // nodeEnded reports a failure
		return
	}
	if p.isWorthShowing() && p.duration(time.Time{}) >= quickPhase {
		v.print(p.steps[len(p.steps)-1].end, n.name, p.title+" done in "+p.describeEnd())
	}
}

func (v *logView) nodeEnded(_ *jobProgress, n *nodeProgress, end lifecycle.Event) {
	hasProblem := end.Outcome == lifecycle.OutcomeFailed || end.Outcome == lifecycle.OutcomeDeferred
	switch {
	case hasProblem && v.printsCauses:
		v.print(end.Time, n.name, n.describeEnd(end), end.Detail)
		n.cause.printed = n.cause.text
	case !v.isQuiet:
		v.print(end.Time, n.name, n.describeEnd(end))
	}
}

func (v *logView) refresh(jobs []*jobProgress, now time.Time) {
	jobDelay, nodeDelay := logJobWaitAfter, logWaitAfter
	switch {
	case v.isQuiet:
		jobDelay, nodeDelay = logLongWaitAfter, logLongWaitAfter
	case v.isVerbose:
		jobDelay, nodeDelay = 0, 0
	}

	for _, j := range jobs {
		if j.wait.text != j.wait.printed && j.wait.isDue(jobDelay, now) {
			v.printNotice(&j.wait, now, "job "+j.id)
		}
		for _, n := range j.nodes {
			if n.wait.isDue(nodeDelay, now) {
				v.printNotice(&n.wait, now, n.name+": "+n.currentPhase().title)
			}
		}
		// The command reports the cause when the job ends, but the cleanup or the other nodes may
		// take hours.
		for _, n := range j.failures {
			isUnreported := n.cause.printed == "" && !v.isVerbose
			if isUnreported && n.cause.hasLasted(logLongWaitAfter, now) {
				v.printNotice(&n.cause, now, n.labelCause())
			}
		}
	}
}

func (v *logView) printNotice(n *notice, now time.Time, subject string) {
	v.print(now, subject, n.text)
	n.printed, n.printedAt = n.text, now
}

// isDue reports whether a log should print the notice now. delay is the time before its first line,
// and the least time before a changed text.
func (n *notice) isDue(delay time.Duration, now time.Time) bool {
	switch n.printed {
	case "":
		return n.hasLasted(delay, now)
	case n.text:
		return now.Sub(n.printedAt) >= logRepeatAfter
	}
	return now.Sub(n.printedAt) >= max(delay, time.Second)
}
