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
	for _, b := range s.cluster.Check() {
		s.addViolation(b.Invariant, "%s", b.Detail)
	}
}

func (s *simulator) addViolation(invariant, format string, args ...any) {
	b := fakes.Violation{Invariant: invariant, Detail: fmt.Sprintf(format, args...)}
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Contains(s.violations, b) {
		return
	}
	if len(s.violations) == 0 {
		s.firstViolation = s.step
	}
	s.violations = append(s.violations, b)
}

// checkFinalState checks the cluster's invariants, and the final state of each run.
func (s *simulator) checkFinalState() {
	s.collectViolations()
	ctx := context.Background()
	runs, _ := s.cluster.Journal().Find(ctx, journal.Query{})
	done := map[string]bool{} // by target
	for _, h := range slices.Backward(runs) {
		id := h.Run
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
	ending := false
	for _, r := range records {
		if r.Type == journal.RecordRetry {
			ending = false
		}
		switch isStep := func(step journal.StepRecord) bool { return step.ID == r.Step }; {
		case slices.ContainsFunc(records[0].Plan.Finally, isStep):
			ending = true
		case ending && r.Type == journal.RecordIntent:
			return r.Step
		}
	}
	return ""
}

// checkRunsSurviveControllerFaults checks that all runs are done if there were only faults that
// stop controllers. If several controllers were running, one successful run per node is enough,
// because another run may have found its work already done.
func (s *simulator) checkRunsSurviveControllerFaults(done map[string]bool) {
	gentle, alone := s.hadOnlyControllerFaults()
	if !gentle {
		return
	}
	for _, e := range s.ends {
		if e.State != lifecycle.StateDone && !s.wasRefusedAtPlanning(e.Run) && (alone || !done[e.Target]) {
			s.addViolation("I12", "run %s of %s ended %s (%s), although the only faults were stopped controllers",
				e.Run, e.Target, e.State, e.Message)
		}
	}
}

// wasRefusedAtPlanning reports whether id is a job whose unfinished nodes have no run, as for nodes
// with a foreign disk. A job of several nodes must have deferred them.
func (s *simulator) wasRefusedAtPlanning(id string) bool {
	ctx, j := context.Background(), s.cluster.Journal()
	status, err := scheduler.Load(ctx, j, id)
	if err != nil || len(status.Hosts.Hosts) != 1 && status.State != lifecycle.StateDeferred {
		return false
	}
	return !slices.ContainsFunc(status.Hosts.Hosts, func(h scheduler.HostState) bool {
		_, err := j.Records(ctx, h.Run)
		wasRefused := h.Attempts > 0 && len(h.EarlierRuns) == 0 && errors.Is(err, lifecycle.NotFound)
		return h.Outcome != lifecycle.OutcomeDone && !wasRefused
	})
}

// hashFinalState adds the final state to the hash.
func (s *simulator) hashFinalState() {
	for _, e := range s.ends {
		fmt.Fprintln(s.hash, e.Run, e.Target, e.State)
	}
	for _, m := range s.cluster.Machines() {
		_, _ = s.hash.Write([]byte(s.cluster.DescribeNodeState(m.Name())))
	}
	for _, b := range s.violations {
		fmt.Fprintln(s.hash, b.Invariant)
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
	var said []string
	if w := s.waits[run]; w != "" {
		said = append(said, "last wait: "+w)
	}
	for _, p := range s.processes {
		if p.err != nil {
			said = append(said, fmt.Sprintf("%s ended: %v", p.Name, p.err))
		}
	}
	return strings.Join(said, "; ")
}

func (s *simulator) describeOpenRuns() string {
	ctx := context.Background()
	runs, _ := s.cluster.Journal().Find(ctx, journal.Query{Open: true})
	var open []string
	for _, h := range slices.Backward(runs) {
		open = append(open, fmt.Sprintf("%s of %s (%s)", h.Run, h.Target, s.describeStalledRun(h.Run)))
	}
	if len(open) == 0 {
		return "no run is open, but a process has not returned"
	}
	return strings.Join(open, ", ")
}
