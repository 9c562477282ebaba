package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/journal"
)

// collectViolations copies the cluster's violations into the result.
func (s *simulator) collectViolations() {
	for _, violation := range s.cluster.Check() {
		s.addViolation(violation.Invariant, "%s", violation.Detail)
	}
}

func (s *simulator) addViolation(invariant, format string, args ...any) {
	violation := fakes.Violation{Invariant: invariant, Detail: fmt.Sprintf(format, args...)}

	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Contains(s.violations, violation) {
		return
	}

	if len(s.violations) == 0 {
		s.firstViolation = s.step
	}
	s.violations = append(s.violations, violation)
}

// checkFinalState checks the cluster's invariants, and the final state of each run.
func (s *simulator) checkFinalState() {
	s.collectViolations()

	ctx := context.Background()
	runs, _ := s.cluster.Journal().Find(ctx, journal.Query{})
	done := map[string]bool{} // by target
	for _, summary := range slices.Backward(runs) {
		id := summary.Run
		status, err := journal.ReadStatus(ctx, s.cluster.Journal(), id)
		if err != nil {
			s.addViolation("I12", "the journal of run %s cannot be read: %v", id, err)
			continue
		}

		s.ends = append(s.ends, RunResult{id, status.Target, status.State, status.Message})
		if step := s.findStepAfterFinally(ctx, id); step != "" {
			s.addViolation("I12", "run %s of %s began step %s after its Finally steps had begun", id,
				status.Target, step)
		}

		switch {
		case strings.Contains(strings.ReplaceAll(status.Message, "panicked: "+injectedPanic, ""), "panicked: "):
			s.addViolation("panic", "run %s of %s ended %s: %s", id, status.Target, status.State, status.Message)
		case status.State == lifecycle.StateOpen:
			s.addViolation("I12", "run %s of %s is still open, and no controller runs it: %s", id, status.Target,
				s.describeStalledRun(id))
		case status.State != lifecycle.StateDone && status.Message == "":
			s.addViolation("I11", "run %s of %s ended %s without a message", id, status.Target, status.State)
		case status.State == lifecycle.StateDone:
			done[status.Target] = true
		}
	}

	s.checkRunsSurviveControllerFaults(done)
	s.hashFinalState()
}

// findStepAfterFinally returns a step that the run began after one of its Finally steps, or "".
func (s *simulator) findStepAfterFinally(ctx context.Context, run string) string {
	records, _ := s.cluster.Journal().Records(ctx, run)

	inFinally := false
	for _, r := range records {
		if r.Type == journal.RecordRetry {
			inFinally = false
		}

		isStep := func(step journal.StepRecord) bool { return step.ID == r.Step }
		switch {
		case slices.ContainsFunc(records[0].Plan.Finally, isStep):
			inFinally = true
		case inFinally && r.Type == journal.RecordIntent:
			return r.Step
		}
	}
	return ""
}

// checkRunsSurviveControllerFaults checks that all runs are done if there were only faults that
// stop controllers. If several controllers were running, one successful run per node is enough,
// because another run may have found its work already done.
func (s *simulator) checkRunsSurviveControllerFaults(done map[string]bool) {
	survivable, singleController := s.hadOnlyControllerFaults()
	if !survivable {
		return
	}

	for _, result := range s.ends {
		if result.State == lifecycle.StateDone || s.wasRefusedAtPlanning(result.Run) {
			continue
		}
		if singleController || !done[result.Target] {
			s.addViolation("I12", "run %s of %s ended %s (%s), although the only faults were stopped controllers",
				result.Run, result.Target, result.State, result.Message)
		}
	}
}

// wasRefusedAtPlanning reports whether id is a job whose unfinished nodes have no run, as for nodes
// with a foreign disk. A job of several nodes must have deferred them.
func (s *simulator) wasRefusedAtPlanning(id string) bool {
	ctx := context.Background()
	j := s.cluster.Journal()
	status, err := scheduler.Load(ctx, j, id)
	if err != nil {
		return false
	}
	if len(status.Hosts.Hosts) != 1 && status.State != lifecycle.StateDeferred {
		return false
	}

	return !slices.ContainsFunc(status.Hosts.Hosts, func(host scheduler.HostState) bool {
		_, err := j.Records(ctx, host.Run)
		wasRefused := host.Attempts > 0 && len(host.EarlierRuns) == 0 && errors.Is(err, lifecycle.NotFound)
		return host.Outcome != lifecycle.OutcomeDone && !wasRefused
	})
}

// hashFinalState adds the final state to the hash.
func (s *simulator) hashFinalState() {
	for _, result := range s.ends {
		fmt.Fprintln(s.hash, result.Run, result.Target, result.State)
	}
	for _, m := range s.cluster.Machines() {
		_, _ = s.hash.Write([]byte(s.cluster.DescribeNodeState(m.Name())))
	}
	for _, violation := range s.violations {
		fmt.Fprintln(s.hash, violation.Invariant)
	}
}

// recordWaitReason records the reason of a run's wait.
func (s *simulator) recordWaitReason(e lifecycle.Event) {
	if e.Type != lifecycle.EventWait {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.waits[e.Run] = e.Step + ": " + e.Detail
}

func (s *simulator) describeStalledRun(run string) string {
	s.mu.Lock()
	defer s.mu.Unlock()

	var details []string
	if reason := s.waits[run]; reason != "" {
		details = append(details, "last wait: "+reason)
	}
	for _, p := range s.processes {
		if p.err != nil {
			details = append(details, fmt.Sprintf("%s ended: %v", p.Name, p.err))
		}
	}
	return strings.Join(details, "; ")
}

func (s *simulator) describeOpenRuns() string {
	ctx := context.Background()
	runs, _ := s.cluster.Journal().Find(ctx, journal.Query{Open: true})
	var open []string
	for _, summary := range slices.Backward(runs) {
		reason := s.describeStalledRun(summary.Run)
		open = append(open, fmt.Sprintf("%s of %s (%s)", summary.Run, summary.Target, reason))
	}

	if len(open) == 0 {
		return "no run is open, but a process has not returned"
	}
	return strings.Join(open, ", ")
}
