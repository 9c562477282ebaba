package crus

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// concludeNode implements [rollout.Rollout.Conclude]. It derives a node's result from the journal
// records of its run.
func (s Session) concludeNode(all rollout.Progress, run journal.Status) rollout.Conclusion {
	if exclusion := stepResultOf[turn](run, stepDrain).Exclusion; exclusion != nil {
		if exclusion.Condition != Current {
			return rollout.Conclusion{Deferred: exclusion.reasonAndRemedy()}
		}
		return rollout.Conclusion{Skipped: true, Note: exclusion.String()}
	}

	var notes []string
	if stepResultOf[verifiedBoot](run, stepBoot).WasInService {
		notes = append(notes, raceWarning)
	}
	for _, step := range []string{stepResume, stepCleanUp} {
		switch final := stepResultOf[finalState](run, step); {
		case final.Reason == "": // the node is in service
		case final.IsCause:
			notes = append(notes, "stays out of service")
		default:
			notes = append(notes, "stays out of service: "+final.Reason)
		}
	}
	return rollout.Conclusion{Note: strings.Join(notes, "; "), Halt: s.haltReason(all, run)}
}

// haltReason returns why the session should halt after this run instead of trying to verify the
// upgrade on another node, or "" to continue. If the first node went down and then failed, the node
// itself may be faulty, so a second node is tried.
func (s Session) haltReason(all rollout.Progress, run journal.Status) string {
	hasFailedBoot := run.State != lifecycle.StateDone && slices.ContainsFunc(run.Steps, isBegunReboot)
	if s.Order != OrderAsFree || s.MaxFailed > 0 || !hasFailedBoot || hasVerifiedNode(all) {
		return ""
	}

	isFailed := func(h rollout.HostProgress) bool { return h.Outcome == lifecycle.OutcomeFailed }
	switch {
	case !stepResultOf[finalState](run, stepCleanUp).WentDown:
		return "the first node, " + run.Target + ", could not be rebooted"
	case slices.ContainsFunc(all.Hosts, isFailed):
		return "the first two nodes have failed, and no node has been upgraded"
	}
	return ""
}

// hasVerifiedNode reports whether at least one node has been upgraded.
func hasVerifiedNode(progress rollout.Progress) bool {
	for i := range progress.Hosts {
		if progress.Hosts[i].Outcome == lifecycle.OutcomeDone {
			return true
		}
	}
	return false
}

// stepResultOf is like [loadStepResult], for a run that has ended.
func stepResultOf[T any](run journal.Status, step string) (v T) {
	for _, s := range run.Steps {
		if s.ID == step && s.Outcome == lifecycle.OutcomeDone {
			_ = json.Unmarshal(s.Data, &v)
		}
	}
	return v
}

// HasBegunReboot reports whether a session may have requested the node's reboot. Until then, a
// running node is only draining. The job must have been read with [job.WithSteps].
func HasBegunReboot(node job.HostStatus) bool { return slices.ContainsFunc(node.Steps, isBegunReboot) }

// isBegunReboot reports whether the step may have requested a reboot. The outcome "unchanged" does
// not count, because all steps of a skipped or deferred node have it.
func isBegunReboot(s journal.StepStatus) bool {
	hasRun := s.Outcome != "" && s.Outcome != lifecycle.OutcomeUnchanged
	hasStarted := s.Begun || hasRun
	return s.ID == stepReboot && hasStarted
}
