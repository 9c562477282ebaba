package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job"
)

const refreshInterval = 250 * time.Millisecond

// progressDisplay shows the events of jobs. It keeps track of the running jobs and nodes, and
// leaves the layout to a progressView. A progressDisplay is safe for concurrent use.
type progressDisplay struct {
	app     *app
	view    progressView
	readJob func(id string) job.Status // returns the state of a job before its first event
	heading string                     // printed when the job begins; default: its ID and operation
	quit    chan struct{}
	wg      sync.WaitGroup

	mu   sync.Mutex
	jobs []*jobProgress
}

// progressView is a layout for progress: a checklist on a terminal, or else a log.
type progressView interface {
	// message prints a line that is not about a running node.
	message(at time.Time, text string)
	// stepChanged is called when the node's last step has begun or ended.
	stepChanged(n *nodeProgress)
	phaseEnded(j *jobProgress, n *nodeProgress, p phase)
	nodeEnded(j *jobProgress, n *nodeProgress, end lifecycle.Event)
	// refresh shows what is going on now. It is called after every event, and periodically.
	refresh(jobs []*jobProgress, now time.Time)
}

// jobProgress is a running job.
type jobProgress struct {
	id                   string
	phaser               stepid.Phaser
	done, skipped, total int      // numbers of hosts; only total includes jobLevel
	jobLevel             []string // the hosts that are not nodes
	wait                 notice
	nodes                []*nodeProgress // the running nodes
	failures             []*nodeProgress // the failed nodes, even if their cleanup is still running
}

func newJobProgress(begin lifecycle.Event, s job.Status) *jobProgress {
	j := &jobProgress{id: begin.Job, phaser: stepid.NewPhaser(s.Spec), total: begin.Total}
	for _, h := range s.Hosts {
		switch {
		case h.JobLevel:
			j.jobLevel = append(j.jobLevel, h.Name)
		case h.Idle, h.State == job.HostSkipped:
			j.skipped++
		case h.State == job.HostDone:
			j.done++
		}
	}
	return j
}

// describeCounts returns a text such as "2 of 6 done, 3 skipped".
func (j *jobProgress) describeCounts() string {
	text := fmt.Sprintf("%d of %d done", j.done, j.total-len(j.jobLevel))
	if j.skipped > 0 {
		text += fmt.Sprintf(", %d skipped", j.skipped)
	}
	return text
}

func (j *jobProgress) hasOneNode() bool { return j.total <= 1 }

// nodeProgress is a job's work on one node.
type nodeProgress struct {
	name, run   string
	start       time.Time
	phaser      stepid.Phaser
	steps       []stepProgress
	shownPhases int
	wait        notice
	cause       notice // the node's first failure
	isDeferred  bool
}

// notice is a text that deserves attention if it lasts, such as the reason for a wait.
type notice struct {
	text  string
	since time.Time

	printed   string // the last text that a log has printed
	printedAt time.Time
}

// set changes the text. A notice that only changes its wording keeps its age.
func (n *notice) set(text string, at time.Time) {
	if n.text == "" || text == "" {
		*n = notice{since: at}
	}
	n.text = advice.Reword(text)
}

// hasLasted reports whether the notice has a text, and is at least d old.
func (n *notice) hasLasted(d time.Duration, now time.Time) bool {
	return n.text != "" && now.Sub(n.since) >= d
}

// startProgressDisplay returns the display for the jobs that run in this process. It makes Ctrl-C
// wait for a safe point until close is called.
func (a *app) startProgressDisplay(ctx context.Context, jobs *job.Service) *progressDisplay {
	p := a.startDisplay()
	p.readJob = func(id string) job.Status {
		status, _ := jobs.Get(ctx, id) // after an error, the counts begin at 0
		return status
	}
	a.executing.Store(true)
	return p
}

func (a *app) startDisplay() *progressDisplay {
	p := &progressDisplay{app: a, view: a.newProgressView(), quit: make(chan struct{})}
	p.readJob = func(string) job.Status { return job.Status{} }
	p.wg.Go(p.refreshPeriodically)
	return p
}

func (a *app) isServer() bool { return a.name == "serve" }

func (a *app) newProgressView() progressView {
	isServer := a.isServer()
	if a.isInteractive && !a.Quiet && !a.Verbose && !isServer {
		return &checklistView{out: a.stderr}
	}
	return &logView{out: a.stderr, isQuiet: a.Quiet, isVerbose: a.Verbose, printsCauses: isServer}
}

// close ends the display, and removes its live lines.
func (p *progressDisplay) close() {
	close(p.quit)
	p.wg.Wait()
	p.view.refresh(nil, time.Now())
	p.app.executing.Store(false)
}

func (p *progressDisplay) refreshPeriodically() {
	ticker := time.NewTicker(refreshInterval)
	defer ticker.Stop()
	for {
		select {
		case <-p.quit:
			return
		case now := <-ticker.C:
			p.mu.Lock()
			p.view.refresh(p.jobs, now)
			p.mu.Unlock()
		}
	}
}

// handleEvent is a [lifecycle.Observer].
func (p *progressDisplay) handleEvent(e lifecycle.Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e.Run == "" && e.Type != lifecycle.EventHost && e.Type != lifecycle.EventHostEnd {
		p.applyJobEvent(e)
	} else {
		p.applyNodeEvent(e)
	}
	p.view.refresh(p.jobs, time.Now())
}

func (p *progressDisplay) applyJobEvent(e lifecycle.Event) {
	j := p.findJob(e.Job)
	switch {
	case e.Type == lifecycle.EventJob:
		p.jobs = append(p.jobs, newJobProgress(e, p.readJob(e.Job)))
		p.view.message(e.Time, cmp.Or(p.heading, "Running job "+e.Job+" ("+e.Operation+")"))
	case e.Type == lifecycle.EventJobEnd:
		p.jobs = slices.DeleteFunc(p.jobs, func(other *jobProgress) bool { return other == j })
		if p.app.isServer() { // any other command reports the result itself
			p.view.message(e.Time, "Job "+e.Job+": "+describeEndState(e.State))
		}
	case e.Type == lifecycle.EventWait && j != nil:
		j.wait.set(joinNonEmpty(": ", e.Node, withLimitFlag(e.Detail, e.SuggestedLimit)), e.Time)
	case e.Type == lifecycle.EventWait: // a server cannot start the job
		p.view.message(e.Time, joinNonEmpty(": ", e.Job, e.Detail))
	}
}

func describeEndState(state lifecycle.State) string {
	if state == lifecycle.StateOpen {
		return "interrupted"
	}
	return string(state)
}

func (p *progressDisplay) applyNodeEvent(e lifecycle.Event) {
	j, n := p.findOrAddNode(e)
	switch e.Type {
	case lifecycle.EventHost:
		j.total = e.Total // a job can gain hosts
		j.wait.set("", e.Time)
	case lifecycle.EventStep:
		if n.isAtStep(e.Step) { // the run tries the step again
			n.steps = n.steps[:len(n.steps)-1]
			n.cause = notice{}
			j.failures = slices.DeleteFunc(j.failures, func(other *nodeProgress) bool { return other == n })
		}
		n.beginStep(e)
		phases := groupIntoPhases(n.steps, n.phaser)
		p.showEndedPhases(j, n, phases[:len(phases)-1]) // the last phase is still running
		p.view.stepChanged(n)
	case lifecycle.EventWait:
		if e.Step != "" { // any other wait has a complete message
			e.Detail = "waiting for " + e.Detail
		}
		n.wait.set(e.Detail, e.Time)
	case lifecycle.EventResult:
		n.endStep(e)
		p.view.stepChanged(n)
		if e.Outcome == lifecycle.OutcomeFailed {
			j.noteFailure(n, n.steps[len(n.steps)-1].name()+": "+e.Detail, e.Time)
		}
	case lifecycle.EventHostEnd:
		p.showEndedPhases(j, n, groupIntoPhases(n.steps, n.phaser))
		p.endNode(j, n, e)
	}
}

func (p *progressDisplay) endNode(j *jobProgress, n *nodeProgress, e lifecycle.Event) {
	j.nodes = slices.DeleteFunc(j.nodes, func(other *nodeProgress) bool { return other == n })
	switch {
	case e.Outcome == lifecycle.OutcomeFailed:
		j.noteFailure(n, e.Detail, e.Time)
	case e.Outcome != lifecycle.OutcomeDeferred && slices.Contains(j.jobLevel, n.name): // not counted
	case e.Outcome == lifecycle.OutcomeDone:
		j.done++
	case e.Outcome == lifecycle.OutcomeSkipped, e.Outcome == lifecycle.OutcomeUnchanged:
		j.skipped++
	case e.Outcome == lifecycle.OutcomeDeferred:
		n.isDeferred = true
		// A closing window defers all remaining nodes at once. The job's result summarizes them.
		if len(n.steps) == 0 && !p.app.isServer() {
			return
		}
	}
	p.view.nodeEnded(j, n, e)
}

// showEndedPhases passes those of the ended phases to the view that it has not seen yet.
func (p *progressDisplay) showEndedPhases(j *jobProgress, n *nodeProgress, ended []phase) {
	for ; n.shownPhases < len(ended); n.shownPhases++ {
		p.view.phaseEnded(j, n, ended[n.shownPhases])
	}
}

func (p *progressDisplay) findJob(id string) *jobProgress {
	if i := slices.IndexFunc(p.jobs, func(j *jobProgress) bool { return j.id == id }); i >= 0 {
		return p.jobs[i]
	}
	return nil
}

func (p *progressDisplay) findOrAddNode(e lifecycle.Event) (*jobProgress, *nodeProgress) {
	j := p.findJob(e.Job)
	if j == nil {
		j = &jobProgress{id: e.Job}
		p.jobs = append(p.jobs, j)
	}

	// A run's target differs from the host's name in a post-upgrade, so either identifies the node.
	isSame := func(n *nodeProgress) bool {
		isSameRun := n.run != "" && n.run == e.Run
		return isSameRun || n.name == e.Node
	}
	if i := slices.IndexFunc(j.nodes, isSame); i >= 0 {
		return j, j.nodes[i]
	}

	n := &nodeProgress{name: e.Node, run: e.Run, start: e.Time, phaser: j.phaser}
	j.nodes = append(j.nodes, n)
	return j, n
}

func (j *jobProgress) noteFailure(n *nodeProgress, cause string, at time.Time) {
	if n.cause.text == "" {
		n.cause.set(cause, at)
		j.failures = append(j.failures, n)
	}
}

// labelCause returns the words that introduce the node's cause. A failed step may only defer it.
func (n *nodeProgress) labelCause() string {
	if n.isDeferred {
		return n.name + " was deferred"
	}
	return n.name + " failed"
}

func (n *nodeProgress) beginStep(e lifecycle.Event) {
	n.steps = append(n.steps, stepProgress{id: e.Step, summary: e.Summary, start: e.Time})
	n.wait.set("", e.Time)
}

func (n *nodeProgress) endStep(e lifecycle.Event) {
	if !n.isAtStep(e.Step) { // another process has begun the step
		n.beginStep(e)
	}

	step := &n.steps[len(n.steps)-1]
	step.end = e.Time
	step.outcome = e.Outcome
	step.errorKind = e.ErrorKind
	step.message = e.Detail
	step.isWarning = e.Warning
	n.wait.set("", e.Time)
}

func (n *nodeProgress) isAtStep(id string) bool {
	return len(n.steps) > 0 && n.steps[len(n.steps)-1].id == id
}

// currentPhase returns the node's last phase. Before the first step, the node is being planned.
func (n *nodeProgress) currentPhase() phase {
	phases := groupIntoPhases(n.steps, n.phaser)
	if len(phases) == 0 {
		return phase{title: "Planning", steps: []stepProgress{{start: n.start}}}
	}
	return phases[len(phases)-1]
}

// describeEnd returns a text such as "done in 4m2s" or "Drain timed out after 15m". It has no cause
// of a failure or a deferral, which the job's report gives.
func (n *nodeProgress) describeEnd(end lifecycle.Event) string {
	switch end.Outcome {
	case lifecycle.OutcomeDone:
		return "done in " + formatDuration(time.Duration(end.Duration))
	case lifecycle.OutcomeUnchanged:
		return "skipped: nothing to do"
	case lifecycle.OutcomeFailed:
		for _, p := range groupIntoPhases(n.steps, n.phaser) {
			if p.outcome() == lifecycle.OutcomeFailed {
				return p.title + " " + p.describeEnd()
			}
		}
		return cmp.Or(string(end.State), "failed")
	}
	return string(end.Outcome)
}
