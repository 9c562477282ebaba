package main

import (
	"fmt"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/text"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
)

// minVisibleWait is the time that a wait must last to appear on the screen.
const minVisibleWait = time.Second

// checklistView shows progress on a terminal. A job with one node gets a row for each phase, and a
// larger job gets a row for each node. Running rows, waits and causes are live lines, so they are
// gone when the command prints its error.
type checklistView struct{ out *console }

func (v *checklistView) message(_ time.Time, text string) { v.out.printf("%s", text) }

func (v *checklistView) stepChanged(n *nodeProgress) {
	v.printWarning(n.name, n.steps[len(n.steps)-1], n.cause.text != "")
}

func (v *checklistView) phaseEnded(j *jobProgress, _ *nodeProgress, p phase) {
	if j.hasOneNode() && p.isWorthShowing() {
		v.out.printLines(v.formatRow(p.outcome(), p.title, p.describeEnd()))
	}
}

func (v *checklistView) nodeEnded(j *jobProgress, n *nodeProgress, end lifecycle.Event) {
	if !j.hasOneNode() {
		v.out.printLines(v.formatRow(end.Outcome, n.name, n.describeEnd(end)))
	}
}

func (v *checklistView) refresh(jobs []*jobProgress, now time.Time) {
	// An event waits for this function, so format no more nodes than the screen can show.
	_, height := v.out.screenSize()
	var lines []string
	for _, j := range jobs {
		if !j.hasOneNode() {
			lines = append(lines, "  "+j.describeCounts())
		}
		if j.wait.hasLasted(minVisibleWait, now) {
			lines = append(lines, v.formatText("  ", j.wait.text)...)
		}
		for _, n := range j.nodes[:min(len(j.nodes), height)] {
			lines = append(lines, v.formatRunningNode(j, n, now)...)
		}
		for _, n := range j.failures[:min(len(j.failures), height)] {
			lines = append(lines, v.formatText("  ", n.labelCause()+": "+n.cause.text)...)
		}
	}
	v.out.setLiveLines(lines)
}

func (v *checklistView) formatRunningNode(j *jobProgress, n *nodeProgress, now time.Time) []string {
	p := n.currentPhase()
	elapsed := formatDuration(p.duration(now).Truncate(time.Second))

	lines := v.formatRow("", n.name, p.title+" "+elapsed)
	detail := ""
	if j.hasOneNode() {
		lines = v.formatRow("", p.title, elapsed)
		detail = p.describeStep()
	}
	if n.wait.hasLasted(minVisibleWait, now) {
		detail = n.wait.text
	}
	return append(lines, v.formatDetail(detail)...)
}

// formatRow returns a row such as "✓ Drain  12s". An empty outcome means that it is running.
func (v *checklistView) formatRow(outcome lifecycle.Outcome, title, result string) []string {
	const titleWidth = len("Return to service")
	mark, color := "-", text.FgYellow
	switch outcome {
	case "":
		mark, color = "•", text.FgCyan
	case lifecycle.OutcomeDone:
		mark, color = "✓", text.FgGreen
	case lifecycle.OutcomeFailed:
		mark, color = "✗", text.FgRed
	}
	return v.formatMarked(mark, color, fmt.Sprintf("%-*s  %s", titleWidth, title, result))
}

// printWarning prints a step's warning, if it has one.
func (v *checklistView) printWarning(node string, step stepProgress, hasNodeFailed bool) {
	// The report of a failure says that the node is out of service, and how to return it.
	isReportedLater := step.id == stepid.Unlock && hasNodeFailed
	if step.isWarning && !isReportedLater {
		v.out.printLines(v.formatMarked("!", text.FgYellow, node+": "+step.name()+": "+step.message))
	}
}

func (v *checklistView) formatMarked(mark string, color text.Color, line string) []string {
	lines := v.formatText("  ", mark+" "+line)
	lines[0] = strings.Replace(lines[0], mark, v.out.paint(color, mark), 1)
	return lines
}

// formatDetail returns the lines below a row. Each clause, such as a blocking pod, starts a line.
func (v *checklistView) formatDetail(detail string) (lines []string) {
	if detail == "" {
		return nil
	}
	for clause := range strings.SplitSeq(detail, "; ") {
		lines = append(lines, v.formatText("      ", clause)...)
	}
	return lines
}

func (v *checklistView) formatText(indent, line string) []string {
	return wrap(indent+sanitizeLine(line), v.out.width(), 2)
}
