package main

import (
	"cmp"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job"
)

// quickPhase is the duration below which logs omit a phase, and the checklist omits a minor one.
const quickPhase = 5 * time.Second

// stepProgress is a step that has begun. Its outcome is empty until it ends.
type stepProgress struct {
	id, summary string
	start, end  time.Time
	isMain      bool // its phase is named after it; set by groupIntoPhases

	outcome   lifecycle.Outcome
	errorKind lifecycle.Kind
	message   string
	isWarning bool
}

func (s stepProgress) name() string { return stepid.Name(s.id, s.summary) }

// phase is a sequence of steps that is shown as one line, such as "Drain".
type phase struct {
	title string
	steps []stepProgress
	// isMinor marks the cleanup, and a step outside any known phase.
	isMinor bool
}

// groupIntoPhases folds the steps of a run, in the order in which they ran, into phases.
func groupIntoPhases(steps []stepProgress, phaser stepid.Phaser) (phases []phase) {
	hasFailed := false
	for _, step := range steps {
		next := phaser.Next(step.id, step.summary, hasFailed)
		if len(phases) == 0 || phases[len(phases)-1].title != next.Title {
			phases = append(phases, phase{title: next.Title, isMinor: next.IsMinor})
		}
		last := &phases[len(phases)-1]
		step.isMain = next.IsMain
		last.steps = append(last.steps, step)
		hasFailed = hasFailed || step.outcome == lifecycle.OutcomeFailed
	}
	return phases
}

// duration returns how long the phase has taken. now is the end of a step that is still running.
func (p phase) duration(now time.Time) time.Duration {
	end := p.steps[len(p.steps)-1].end
	if end.IsZero() {
		end = now
	}
	return max(0, end.Sub(p.steps[0].start))
}

// outcome returns failed, interrupted, unchanged or done for a phase that has ended.
func (p phase) outcome() lifecycle.Outcome {
	if _, hasFailed := p.failedStep(); hasFailed {
		return lifecycle.OutcomeFailed
	}
	if last := p.steps[len(p.steps)-1].outcome; last == "" || last == lifecycle.OutcomeInterrupted {
		return lifecycle.OutcomeInterrupted
	}
	hasRun := func(s stepProgress) bool { return s.outcome == lifecycle.OutcomeDone }
	if !p.isMinor && !slices.ContainsFunc(p.steps, hasRun) {
		return lifecycle.OutcomeUnchanged
	}
	return lifecycle.OutcomeDone
}

func (p phase) failedStep() (_ stepProgress, ok bool) {
	i := slices.IndexFunc(p.steps, func(s stepProgress) bool { return s.outcome == lifecycle.OutcomeFailed })
	if i < 0 {
		return stepProgress{}, false
	}
	return p.steps[i], true
}

// isWorthShowing reports whether a phase that has ended deserves a line.
func (p phase) isWorthShowing() bool {
	// A warning, such as that no files were saved, takes the place of the check mark.
	hasWarning := slices.ContainsFunc(p.steps, func(s stepProgress) bool { return s.isMain && s.isWarning })
	switch {
	case p.outcome() != lifecycle.OutcomeDone:
		return true
	case hasWarning:
		return false
	}
	return !p.isMinor || p.duration(time.Time{}) >= quickPhase
}

// describeStep returns the summary of the phase's last step, unless the phase is named after it.
func (p phase) describeStep() string {
	if summary := p.steps[len(p.steps)-1].summary; summary != p.title {
		return summary
	}
	return ""
}

// describeEnd returns a text such as "2s" or "timed out after 15m". The cause of a failure is left
// to the error report.
func (p phase) describeEnd() string {
	step, hasFailed := p.failedStep()
	switch {
	case p.outcome() == lifecycle.OutcomeInterrupted:
		return "interrupted"
	case p.outcome() == lifecycle.OutcomeUnchanged:
		return "nothing to do"
	case !hasFailed:
		return formatDuration(p.duration(time.Time{}))
	}

	text := "failed"
	switch step.errorKind {
	case lifecycle.Timeout:
		text = "timed out"
	case lifecycle.Canceled:
		text = "canceled"
	}
	return text + " after " + formatDuration(max(0, step.end.Sub(step.start)))
}

// listBegunSteps returns the steps of a host's status that have begun. The journal has one time for
// each step, so a step starts when the one before it has ended.
func listBegunSteps(h job.HostStatus) (steps []stepProgress) {
	previous := h.Started
	for _, s := range h.Steps {
		step := stepProgress{id: s.ID, summary: s.Summary, start: previous}
		if s.Running { // the later steps may have results from an earlier attempt
			return append(steps, step)
		}
		if s.Outcome == "" && !s.Begun {
			continue
		}

		step.end = s.Time
		step.outcome = cmp.Or(s.Outcome, lifecycle.OutcomeInterrupted)
		step.message = s.Message
		step.isWarning = s.Warning
		if s.ID == h.FailedStep {
			step.errorKind = h.ErrorKind
		}
		steps = append(steps, step)
		previous = s.Time
	}
	return steps
}
