package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// An unchanged wait reason is repeated every waitRepeat. A new reason is printed at most once per
// waitMinGap, because it changes many times a second while several nodes are pulling images.
const (
	waitMinGap = time.Second
	waitRepeat = 30 * time.Second
)

// progressDisplay shows the events of the jobs that run in this process. On a terminal, it draws
// one bar for each job and each running host. Elsewhere, it prints one line for each event.
// A progressDisplay is safe for concurrent use.
type progressDisplay struct {
	app        *app
	countEnded func(id string) int // returns how many hosts of a job have ended already
	quit       chan struct{}
	wg         sync.WaitGroup

	mu   sync.Mutex
	bars []*progressBar
}

// progressBar shows the progress of a node's run in steps, or of a job in nodes.
type progressBar struct {
	name, run    string
	isJob        bool
	index, total int
	text         string
	failedStep   string // the first one; the run's final steps follow
	runStart     time.Time
	stepStart    time.Time

	wait      string // the line about what the step waits for
	lastWait  string // the last such line that was printed
	printedAt time.Time
}

// startProgressDisplay makes Ctrl-C wait for a safe point until close is called.
func (a *app) startProgressDisplay(ctx context.Context, jobs *job.Service) *progressDisplay {
	p := &progressDisplay{app: a, quit: make(chan struct{})}
	p.countEnded = func(id string) (n int) {
		status, _ := jobs.Get(ctx, id) // after an error, the count begins at 0
		for _, h := range status.Hosts {
			if h.State == job.HostDone || h.State == job.HostSkipped || h.State == job.HostDeferred {
				n++
			}
		}
		return n
	}
	a.executing.Store(true)
	p.wg.Go(p.refreshPeriodically)
	return p
}

// close ends the drawing. The last bars stay on the screen.
func (p *progressDisplay) close() {
	close(p.quit)
	p.wg.Wait()
	p.app.stderr.setLiveLines(nil)
	p.app.executing.Store(false)
}

// handleEvent is a [lifecycle.Observer].
func (p *progressDisplay) handleEvent(e lifecycle.Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	b := p.findOrAddBar(e)
	line := b.applyEvent(e)
	if !b.isJob && e.Outcome == lifecycle.OutcomeFailed && b.failedStep == "" {
		b.failedStep = e.Step
		// A failure is printed even with --quiet or progress bars.
		p.app.stderr.printf("%s %s", e.Time.Format(time.TimeOnly), sanitizeLine(b.name+" "+line))
	} else {
		p.printEvent(b, line, e.Time)
	}
	// The screen cannot hold a bar for every node, so a finished bar is printed above the live
	// ones.
	if e.Type == lifecycle.EventEnd || e.Type == lifecycle.EventJobEnd {
		p.bars = slices.DeleteFunc(p.bars, func(other *progressBar) bool { return other == b })
		if p.app.isInteractive && !p.app.Quiet {
			p.app.stderr.printf("%s", sanitizeLine(b.formatLine(e.Time)))
		}
	}
	p.drawBars()
}

// findOrAddBar returns the bar of the event's run and adds one for a new run.
func (p *progressDisplay) findOrAddBar(e lifecycle.Event) *progressBar {
	isJobEvent := e.Run == "" || e.Type == lifecycle.EventHost || e.Type == lifecycle.EventHostEnd
	id := e.Run
	if isJobEvent {
		id = e.Job
	}
	if i := slices.IndexFunc(p.bars, func(b *progressBar) bool { return b.run == id }); i >= 0 {
		return p.bars[i]
	}
	b := &progressBar{name: cmp.Or(e.Node, "jobs"), run: id, runStart: e.Time}
	if e.Type == lifecycle.EventJob {
		b.name, b.isJob, b.index = "job "+e.Job, true, p.countEnded(e.Job)
	}
	p.bars = append(p.bars, b)
	return b
}

// printEvent prints a line, unless bars are drawn. With --quiet, only long waits are printed.
func (p *progressDisplay) printEvent(b *progressBar, line string, at time.Time) {
	isLongWait := line == b.wait && at.Sub(b.stepStart) >= waitRepeat
	shouldPrint := !p.app.isInteractive
	if p.app.Quiet {
		shouldPrint = isLongWait
	}
	if line != "" && shouldPrint {
		p.app.stderr.printf("%s %s", at.Format(time.TimeOnly), sanitizeLine(b.name+" "+line))
	}
}

// applyEvent records an event and returns the line to print, or "" when nothing is new.
func (b *progressBar) applyEvent(e lifecycle.Event) string {
	b.total = e.Total
	step := fmt.Sprintf("%d/%d %s", e.Index, e.Total, e.Step)
	switch {
	case e.Type == lifecycle.EventPlan, e.Type == lifecycle.EventJob:
		b.text = "started"
	case e.Type == lifecycle.EventEnd, e.Type == lifecycle.EventJobEnd:
		if !b.isJob {
			b.index = e.Index
		}
		b.text = string(e.State)
		return b.text + ", " + formatDuration(e.Time.Sub(b.runStart))
	case e.Type == lifecycle.EventWait && b.isJob:
		b.text = joinNonEmpty(": ", e.Node, advice.WithLimitFlag(e.Detail))
	case e.Type == lifecycle.EventWait && e.Step == "":
		b.text = e.Detail
	case e.Outcome == lifecycle.OutcomeInterrupted:
		return "" // the run's end event reports this, and the node does not count as progress
	case e.Type == lifecycle.EventHost:
		b.text = e.Node + " started"
		return "" // the node's own run reports this
	case e.Type == lifecycle.EventHostEnd:
		b.index++
		b.text = e.Node + ": " + string(e.Outcome)
		return joinNonEmpty(": ", fmt.Sprintf("%d/%d %s", b.index, e.Total, b.text), e.Detail)
	case e.Type == lifecycle.EventStep:
		if b.failedStep == "" { // cleanup steps after a failure do not count as progress
			b.index = e.Index
		}
		b.stepStart, b.wait, b.printedAt = e.Time, "", time.Time{}
		b.text = e.Step + ": " + e.Summary
		return step + ": " + e.Summary
	case e.Type == lifecycle.EventWait:
		b.text, b.wait = e.Step+": waiting for "+e.Detail, step+": waiting for "+e.Detail
		return b.waitLineIfDue(e.Time)
	default:
		outcome := journal.StepStatus{Outcome: e.Outcome, Warning: e.Warning}.Label()
		if e.Outcome == lifecycle.OutcomeUnchanged {
			outcome = "already in place"
		}
		b.text, b.wait = e.Step+": "+outcome, ""
		line := joinNonEmpty(": ", step, outcome, e.Detail)
		if b.stepStart.IsZero() { // another process started the step
			return line
		}
		return line + ", " + formatDuration(e.Time.Sub(b.stepStart))
	}
	return b.text
}

// waitLineIfDue returns the step's "waiting for" line, or "" if one was printed too recently.
func (b *progressBar) waitLineIfDue(now time.Time) string {
	gap := waitMinGap
	if b.wait == b.lastWait {
		gap = waitRepeat
	}
	printedRecently := !b.printedAt.IsZero() && now.Sub(b.printedAt) < gap
	if b.wait == "" || printedRecently {
		return ""
	}
	b.lastWait, b.printedAt = b.wait, now
	return b.wait
}

// refreshPeriodically updates the elapsed times on the bars and repeats the reasons for long
// waits.
func (p *progressDisplay) refreshPeriodically() {
	ticker := time.NewTicker(waitMinGap / 4)
	defer ticker.Stop()
	for {
		select {
		case <-p.quit:
			return
		case now := <-ticker.C:
			p.mu.Lock()
			for _, b := range p.bars {
				p.printEvent(b, b.waitLineIfDue(now), now)
			}
			p.drawBars()
			p.mu.Unlock()
		}
	}
}

func (p *progressDisplay) drawBars() {
	if !p.app.isInteractive || p.app.Quiet {
		return
	}
	var lines []string
	for _, b := range p.bars {
		lines = append(lines, wrap(sanitizeLine(b.formatLine(time.Now())), p.app.stderr.width(), 2)...)
	}
	p.app.stderr.setLiveLines(lines)
}

func (b *progressBar) formatLine(now time.Time) string {
	const cells = 14
	full := min(cells, cells*b.index/max(1, b.total))
	name := b.name
	if b.isJob {
		name = "job" // the ID would leave no room for the text
	}
	text := b.text
	if b.failedStep != "" {
		text = b.failedStep + " FAILED; " + text
	}
	return fmt.Sprintf("%-10s [%s%s] %2d/%-2d %5s  %s", name, strings.Repeat("#", full),
		strings.Repeat(".", cells-full), b.index, b.total, now.Sub(b.runStart).Round(time.Second), text)
}
