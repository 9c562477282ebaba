package main

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/advice"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// quickPhase is the duration below which logs omit a phase, and the checklist omits a minor one.
const quickPhase = 5 * time.Second

const cleanupTitle = "Cleanup"

// drainStep cordons the node, and evicts the pods that the job's policy selects.
const drainStep = "drain"

// phaseTitles has the steps that begin a phase. Any other step belongs to the phase before it, so a
// new step needs no entry.
var phaseTitles = map[string]string{
	"identify":          "Preflight checks",
	"wait-capacity":     "Preflight checks",
	"record":            "Preflight checks",
	drainStep:           "Drain",
	"osds-drain":        "Drain OSDs",
	"ceph-noout":        "Stop Ceph",
	"stop-for-backup":   "Backup",
	"backup":            "Backup",
	"etcd-leave":        "Leave etcd",
	"wipe":              "Wipe",
	"power-off":         "Power off",
	"power-on":          "Power on",
	"reboot":            "Reboot",
	"admit":             "Install",
	"boot":              "Boot",
	"stop-for-restore":  "Restore",
	"restore":           "Restore",
	"kubeadm-join":      "Rejoin cluster",
	"api-server":        "Rejoin cluster",
	"rejoin":            "Rejoin cluster",
	"ceph-return":       "Rejoin cluster",
	"configured":        "Configure",
	"wait-healthy":      "Health checks",
	"verify":            "Health checks",
	"uncordon":          "Return to service",
	"return-to-service": "Return to service",
	"resume":            "Return to service",
}

// phaseTitlesOf returns the phase titles for a job. With --no-drain, the drain step only cordons.
func phaseTitlesOf(s job.Status) map[string]string {
	titles := maps.Clone(phaseTitles)
	if spec, err := job.SpecOf[ncn.Spec](s); err == nil && !evictsPods(spec) {
		titles[drainStep] = "Cordon"
	}
	return titles
}

func evictsPods(spec ncn.Spec) bool {
	return spec.Drain == nil || spec.Drain.Default.Action != kube.Skip
}

// cleanupSteps has the cleanup steps that cannot be recognized by their names.
var cleanupSteps = []string{"cfs-enable", unlockStep}

// unlockStep ends with a warning if it leaves the node out of service.
const unlockStep = "unlock"

// armingSteps are the steps of which a plan has at least one if it can leave its node armed.
var armingSteps = []string{"arm", "arm-system", "disarm", "final-disarm", "wipe"}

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

func (s stepProgress) name() string { return advice.StepName(s.id, s.summary) }

// phase is a sequence of steps that is shown as one line, such as "Drain".
type phase struct {
	title string
	steps []stepProgress
	// isMinor marks the cleanup, and a step outside any known phase.
	isMinor bool
}

// groupIntoPhases folds the steps of a run, in the order in which they ran, into phases.
func groupIntoPhases(steps []stepProgress, titles map[string]string) (phases []phase) {
	current := "" // the title that a step without its own inherits
	hasFailed := false
	for _, step := range steps {
		title := cmp.Or(titles[step.id], current)
		isMinor := false
		action, isAction := strings.CutPrefix(step.id, "action-")
		if !isAction {
			action, isAction = strings.CutPrefix(step.id, "up-after-")
		}
		switch {
		case hasFailed, isCleanupStep(step.id):
			title, isMinor = cleanupTitle, true
		case isAction:
			name, _, _ := strings.Cut(action, "/")
			title = "Action " + name
			current = ""
		case title != "":
			current = title
		case strings.HasPrefix(step.id, "check-"):
			title = "Checks"
		case strings.HasPrefix(step.id, "settle-"):
			title, isMinor = "Checks", true
		default:
			title, isMinor = step.name(), true
		}

		if len(phases) == 0 || phases[len(phases)-1].title != title {
			phases = append(phases, phase{title: title, isMinor: isMinor})
		}
		last := &phases[len(phases)-1]
		step.isMain = titles[step.id] == title
		last.steps = append(last.steps, step)
		hasFailed = hasFailed || step.outcome == lifecycle.OutcomeFailed
	}
	return phases
}

func isCleanupStep(id string) bool {
	return strings.HasPrefix(id, "final-") || strings.HasSuffix(id, "cleanup") || slices.Contains(cleanupSteps, id)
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
