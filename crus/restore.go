package crus

import (
	"context"
	"errors"
	"time"

	"github.com/ncnkit/lifecycle"
)

// reconcileUntilStable calls fix until fix has had nothing to do for the duration settle.
func (n *nodeRun) reconcileUntilStable(
	ctx context.Context, what string, settle time.Duration, fix func(context.Context) (string, error),
) error {
	var since time.Time
	return n.pollUntil(ctx, what, func(ctx context.Context, waited time.Duration) (string, error) {
		why, err := fix(ctx)
		switch {
		case err == nil && why != "" && waited >= n.ReadyTimeout:
			return "", permanentErrorf(lifecycle.Timeout, "waited %v for %s; last seen: %s", n.ReadyTimeout, what, why)
		case err != nil || why != "":
			since = time.Time{}
			return why, err
		case since.IsZero():
			since = time.Now()
		}
		if time.Since(since) < settle {
			return "confirming", nil
		}
		return "", nil
	})
}

// resumeUnlessPreviouslyOut returns an upgraded node to its earlier state, and confirms that.
func (n *nodeRun) resumeUnlessPreviouslyOut(ctx context.Context) error {
	n.scheduler.setNodePhase(n.name, booting)
	earlier := loadStepResult[bootRequest](ctx, stepDrain).Earlier
	hadFailed := earlier.IsOut && isFailedUpgradeReason(earlier.Reason) // this upgrade is the repair
	staysOut := earlier.IsOut && !hadFailed
	return n.reconcileUntilStable(ctx, "the node to take jobs", n.SettleTime,
		func(ctx context.Context) (string, error) {
			state, err := n.readWLMState(ctx)
			switch {
			case err != nil:
				return "", err
			case n.hasOurDrain(state), hadFailed && state.Drained && isFailedUpgradeReason(state.Reason):
				status, err := n.readBootStatus(ctx) // the boot may have been proven days ago, before a crash
				if err != nil {
					return "", err
				}
				if status.State != BootDone {
					return "", permanentErrorf(lifecycle.Conflict, "the boot service no longer confirms the boot: %s",
						status.Message)
				}
				return "resuming", n.resumeInWLM(ctx)
			case !state.Drained && staysOut:
				return "draining as before", n.drainInWLM(ctx, n.drainReason(ctx))
			case state.AcceptsJobs():
				return "", nil
			case !state.Drained || state.Booted.IsZero():
				return state.State, nil
			case !staysOut && state.Reason != earlier.Reason && !state.ReasonTime.Before(state.Booted):
				return "", permanentErrorf(lifecycle.Precondition, "drained after the boot: %s", state.Reason)
			}
			lifecycle.SetStepMessage(ctx, "stays out of service: "+state.Reason)
			return "", nil
		})
}

// restoreStateAndGroups ends the run after any outcome. A node that was not touched returns to its
// earlier state, and a node whose reboot failed stays out of service.
func (n *nodeRun) restoreStateAndGroups(ctx context.Context) (err error) {
	isUpgraded := lifecycle.LastRecord(ctx, stepResume).Outcome == lifecycle.OutcomeDone
	isRequested := lifecycle.LastRecord(ctx, stepReboot).Type != ""
	isTouched, cause := false, firstFailureKind(ctx)
	if isRequested {
		n.scheduler.setNodePhase(n.name, booting)
	}
	if isRequested && !isUpgraded {
		isTouched, err = n.cancelReboot(ctx)
	}
	if !isUpgraded {
		err = errors.Join(err, n.restoreOrMarkFailed(ctx, isTouched, cause))
	}
	if isRequested { // first, because the two groups may exclude each other
		err = errors.Join(err, n.setGroupMembership(ctx, n.UpgradingLabel, false))
	}
	if isUpgraded || isTouched || cause != lifecycle.Canceled { // an earlier attempt may have failed
		err = errors.Join(err, n.setGroupMembership(ctx, n.FailedLabel, !isUpgraded))
	}
	return err
}

// firstFailureKind returns the kind of the step that failed. Without one, the run was canceled.
func firstFailureKind(ctx context.Context) lifecycle.Kind {
	for _, step := range []string{stepRecord, stepDrain, stepReboot, stepBoot, stepVerify, stepResume} {
		if r := lifecycle.LastRecord(ctx, step); r.Outcome == lifecycle.OutcomeFailed {
			return r.Kind
		}
	}
	return lifecycle.Canceled
}

// restoreOrMarkFailed sets the final state of a node that is not upgraded. Drains by other users
// are kept.
func (n *nodeRun) restoreOrMarkFailed(ctx context.Context, isTouched bool, cause lifecycle.Kind) error {
	earlier := loadStepResult[bootRequest](ctx, stepDrain).Earlier
	first := loadStepResult[previousState](ctx, stepRecord)
	mark := reasonFailed + n.ID
	if cause == lifecycle.Timeout {
		mark = reasonLate + n.ID
	}
	isRequested := lifecycle.LastRecord(ctx, stepReboot).Outcome == lifecycle.OutcomeDone
	return n.reconcileUntilStable(ctx, "the node's final state", n.SettleTime,
		func(ctx context.Context) (string, error) {
			state, err := n.readWLMState(ctx)
			// Somebody may have deleted the boot service's records.
			isTouched = isTouched || isRequested && hasRebooted(ctx, state)
			switch {
			case err != nil:
				return "", err
			case earlier.IsOut && !state.Drained && !state.Down:
				return "draining as before", n.drainInWLM(ctx, n.drainReason(ctx))
			case isTouched && (n.hasOurDrain(state) || !state.Drained):
				return "marking as failed", n.batcher.batchUpdate(ctx, "fail "+mark, n.name,
					func(nodes []string) error {
						return n.WLM.Fail(ctx, nodes, mark)
					})
			case n.hasOurDrain(state):
				return "resuming", n.resumeInWLM(ctx)
			case !isTouched && first.IsOnlyDown && state.Down && state.Drained && state.Reason == first.Reason:
				return "removing the drain", n.batcher.batchUpdate(ctx, "undrain", n.name, func(nodes []string) error {
					return n.WLM.Undrain(ctx, nodes)
				})
			}
			return "", nil
		})
}
