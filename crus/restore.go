package crus

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// reconcileUntilStable calls fix repeatedly, until fix has found nothing to do for the settle
// duration.
func (n *nodeRun) reconcileUntilStable(
	ctx context.Context, what string, settle time.Duration, fix func(context.Context) (string, error),
) error {
	var stableSince time.Time
	return n.pollUntil(ctx, what, func(ctx context.Context, waited time.Duration) (string, error) {
		waitReason, err := fix(ctx)
		switch {
		case err != nil:
			stableSince = time.Time{}
			return waitReason, err
		case waitReason != "" && waited >= n.ReadyTimeout:
			return "", permanentErrorf(lifecycle.Timeout, "timed out after %v waiting for %s: %s",
				n.ReadyTimeout, what, waitReason)
		case waitReason != "":
			stableSince = time.Time{}
			return waitReason, nil
		case stableSince.IsZero():
			stableSince = time.Now()
		}
		if time.Since(stableSince) < settle {
			return "confirming", nil
		}
		return "", nil
	})
}

// resumeUnlessPreviouslyOut resumes an upgraded node, unless someone else had taken it out of
// service, and confirms that the state holds.
func (n *nodeRun) resumeUnlessPreviouslyOut(ctx context.Context) error {
	n.scheduler.setNodePhase(n.name, booting)
	recorded := n.recordedReason(ctx)
	hadFailed := isFailureMark(recorded) // this upgrade is the repair
	staysOut := recorded != "" && !hadFailed

	return n.reconcileUntilStable(ctx, "the node to accept jobs", n.SettleTime,
		func(ctx context.Context) (string, error) {
			state, err := n.readWLMState(ctx)
			if err != nil {
				return "", err
			}

			reason := n.reasonOfDrain(ctx, state)
			isRepaired := hadFailed && state.Drained && isFailureMark(reason)
			isAsleepInService := state.Asleep && !state.Drained && !state.Down
			switch {
			case state.Invalid: // Slurm refuses to resume such a node
				return "", invalidRegistrationError(state, n.reasonToKeep(ctx))
			case n.hasOurDrain(ctx, state) || isRepaired:
				return "resuming", n.resumeIfBootIsConfirmed(ctx)
			case !state.Drained && staysOut:
				return "draining as before", n.drainInWLM(ctx, recorded)
			case state.AcceptsJobs() || isAsleepInService:
				saveStepResult(ctx, finalState{})
				return "", nil
			case !state.Drained || state.Booted.IsZero():
				return state.describe(), nil
			case !staysOut && reason != recorded && !state.ReasonTime.Before(state.Booted):
				return "", permanentErrorf(lifecycle.Precondition, "drained after the boot: %s", reason)
			case n.hasLostReason(ctx, state):
				return "restoring the reason", n.drainInWLM(ctx, reason)
			}
			saveStepResult(ctx, finalState{Reason: reason})
			return "", nil
		})
}

// resumeIfBootIsConfirmed queries the boot service again before resuming the node, because after a
// crash the verification of the boot may be days old.
func (n *nodeRun) resumeIfBootIsConfirmed(ctx context.Context) error {
	status, err := n.readBootStatus(ctx)
	if err != nil {
		return err
	}
	if status.State != BootDone {
		return permanentErrorf(lifecycle.Conflict, "the boot service no longer confirms the boot: %s", status.Message)
	}
	return n.resumeInWLM(ctx)
}

// restoreStateAndGroups cleans up after any outcome. A node that was not touched returns to its
// earlier state, and a node whose reboot failed stays out of service.
func (n *nodeRun) restoreStateAndGroups(ctx context.Context) (err error) {
	if exclusion, ok := n.excludedBySelection(ctx); ok {
		return n.addToFailedGroupUnlessCurrent(ctx, exclusion)
	}
	if exclusion := loadStepResult[turn](ctx, stepDrain).Exclusion; exclusion != nil {
		return errors.Join(n.restoreOrMarkFailed(ctx, false), n.addToFailedGroupUnlessCurrent(ctx, *exclusion))
	}

	isUpgraded := journal.LastRecord(ctx, stepResume).Outcome == lifecycle.OutcomeDone
	isRequested := journal.LastRecord(ctx, stepReboot).Type != ""
	cause := firstFailureKind(ctx)
	isTouched := false
	if isRequested {
		n.scheduler.setNodePhase(n.name, booting)
	}
	if isRequested && !isUpgraded {
		isTouched, err = n.cancelReboot(ctx)
	}
	if !isUpgraded {
		err = errors.Join(err, n.restoreOrMarkFailed(ctx, isTouched))
	}

	// Leave the upgrading group before joining the failed group, because they may be mutually
	// exclusive. A node whose reboot was withdrawn may be a member too.
	if isRequested || journal.LastRecord(ctx, stepDrain).Outcome == lifecycle.OutcomeDone {
		err = errors.Join(err, n.setGroupMembership(ctx, n.UpgradingLabel, notInGroup))
	}
	if isUpgraded || isTouched || cause != lifecycle.Canceled { // an earlier attempt may have failed
		err = errors.Join(err, n.setGroupMembership(ctx, n.FailedLabel, !isUpgraded))
	}
	return err
}

// addToFailedGroupUnlessCurrent adds a node that keeps its old image to the failed group, because
// clients of the CRUS API assume that every node outside that group was upgraded.
func (n *nodeRun) addToFailedGroupUnlessCurrent(ctx context.Context, exclusion Exception) error {
	if exclusion.Condition == Current || exclusion.Condition == superseded {
		return nil
	}
	return n.setGroupMembership(ctx, n.FailedLabel, inGroup)
}

// firstFailureKind returns the error kind of the first failed step, or Canceled if no step failed.
func firstFailureKind(ctx context.Context) lifecycle.Kind {
	for _, step := range []string{stepRecord, stepDrain, stepReboot, stepBoot, stepVerify, stepResume} {
		if r := journal.LastRecord(ctx, step); r.Outcome == lifecycle.OutcomeFailed {
			return r.Kind
		}
	}
	return lifecycle.Canceled
}

// failureMark returns the reason to set on a node whose upgrade failed. It quotes only the output
// of checks, because the output of a boot command may contain secrets.
func (n *nodeRun) failureMark(ctx context.Context) string {
	mark := reasonFailed + n.ID
	if firstFailureKind(ctx) == lifecycle.Timeout {
		mark = reasonLate + n.ID
	}
	if verify := journal.LastRecord(ctx, stepVerify); verify.Outcome == lifecycle.OutcomeFailed {
		mark += formatCheckForReason(verify.Message)
	}
	return mark
}

// restoreOrMarkFailed sets the final state of a node that was not upgraded. It preserves drains set
// by other users.
func (n *nodeRun) restoreOrMarkFailed(ctx context.Context, isTouched bool) error {
	earlierReason := loadStepResult[turn](ctx, stepDrain).Reason
	first := loadStepResult[firstState](ctx, stepRecord)
	isRequested := journal.LastRecord(ctx, stepReboot).Outcome == lifecycle.OutcomeDone
	mark := n.failureMark(ctx)
	isMarked := false

	return n.reconcileUntilStable(ctx, "the node's final state", n.SettleTime,
		func(ctx context.Context) (string, error) {
			state, err := n.readWLMState(ctx)
			if err != nil {
				return "", err
			}
			// Check the boot time too, because the boot service's records may have been deleted.
			if !isTouched && isRequested {
				isTouched = hasRebooted(ctx, state)
			}

			reason := n.reasonOfDrain(ctx, state)
			hasOldMark := isFailureMark(reason) && !isMarked
			isOurDrain := state.Drained && reason == n.ourReason()
			needsMark := isOurDrain || !state.Drained || hasOldMark
			hasAddedDrain := first.IsOnlyDown && state.Down && state.Drained && reason == first.Reason
			switch {
			case earlierReason != "" && !state.Drained && !state.Down:
				return "draining as before", n.drainInWLM(ctx, earlierReason)
			case isTouched && needsMark:
				err := n.batcher.batchUpdate(ctx, "fail "+mark, n.name, func(nodes []string) error {
					return n.WLM.Fail(ctx, nodes, mark)
				})
				isMarked = err == nil
				return "marking as failed", err
			case isOurDrain:
				return "resuming", n.resumeInWLM(ctx)
			case !isTouched && hasAddedDrain:
				return "removing the drain", n.batcher.batchUpdate(ctx, "undrain", n.name, func(nodes []string) error {
					return n.WLM.Undrain(ctx, nodes)
				})
			case isTouched && n.hasLostReason(ctx, state):
				return "restoring the reason", n.drainInWLM(ctx, reason)
			}

			saveStepResult(ctx, n.newFinalState(ctx, state, isTouched))
			return "", nil
		})
}

// newFinalState describes a node after its cleanup. isTouched is true if it may have been rebooted.
func (n *nodeRun) newFinalState(ctx context.Context, state Node, isTouched bool) (final finalState) {
	if isTouched {
		final.WentDown = hasRebooted(ctx, state) || !state.Responding
	}
	if !state.isOutOfService() {
		return final
	}

	reason := cmp.Or(state.GivenReason(), state.Reason, state.State)
	final.Reason, _, _ = strings.Cut(reason, checkPrefix) // the run's error already has this text

	isNewReason := !isFailureMark(reason) && reason != n.recordedReason(ctx)
	couldNotResume := state.Invalid || journal.LastRecord(ctx, stepResume).Outcome == lifecycle.OutcomeFailed
	final.IsCause = isTouched && isNewReason && couldNotResume
	return final
}
