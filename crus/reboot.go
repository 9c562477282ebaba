package crus

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
)

const (
	bootTimeJitter = 3 * time.Second // between two reports of one boot
	maxClockSkew   = 5 * time.Minute // the maximum that munge accepts
)

// raceWarning reports a race that no check can prevent: see docs/slurm.md.
const raceWarning = "somebody resumed the node during its reboot, so a job may have been killed"

func (n *nodeRun) readBootStatus(ctx context.Context) (BootStatus, error) {
	id := loadStepResult[bootRequest](ctx, stepDrain).ID
	return queryNodeInBatch(ctx, n.batcher, "status "+id, n.name, func(nodes []string) ([]BootStatus, error) {
		return n.Boot.Status(ctx, id, nodes)
	})
}

// hasRebooted reports whether the node has started since its turn came.
func hasRebooted(ctx context.Context, state Node) bool {
	return state.Booted.After(loadStepResult[bootRequest](ctx, stepDrain).LastBoot.Add(bootTimeJitter)) &&
		state.Booted.After(lifecycle.LastRecord(ctx, stepDrain).Time.Add(-maxClockSkew))
}

func (n *nodeRun) ensureRebootRequested(ctx context.Context) error {
	n.scheduler.setNodePhase(n.name, booting)
	if err := n.setGroupMembership(ctx, n.UpgradingLabel, true); err != nil {
		return err
	}
	execution, _ := lifecycle.ExecutionFrom(ctx)
	mayBeRequested := execution.Begun
	return n.pollUntil(ctx, "the boot service", func(ctx context.Context, waited time.Duration) (string, error) {
		var status BootStatus
		var err error
		if mayBeRequested {
			if status, err = n.readBootStatus(ctx); err != nil || !needsRebootRequest(status) {
				return "", err
			}
		}
		why, err := n.requestRebootIfIdle(ctx, status, waited)
		mayBeRequested = mayBeRequested || why == ""
		return why, err
	})
}

func needsRebootRequest(status BootStatus) bool {
	return status.State == BootNone || status.State == BootPartial
}

// requestRebootIfIdle calls Boot.Start if the node is drained and idle.
func (n *nodeRun) requestRebootIfIdle(
	ctx context.Context, status BootStatus, waited time.Duration,
) (why string, err error) {
	state, err := n.readWLMState(ctx)
	if err != nil {
		return "", err
	}
	if status.State == BootNone && hasRebooted(ctx, state) { // that boot would be mistaken for the requested one
		return "", permanentErrorf(lifecycle.Conflict,
			"somebody else has rebooted the node meanwhile: upgrade it again")
	}
	if _, ending := n.scheduler.pauseAndStopState(); ending != nil && !state.Idle {
		return "", permanentError{ending}
	}
	if why, err := n.ensureDrainedAndIdle(ctx, state, waited); why != "" || err != nil {
		return why, err
	}
	if err := lifecycle.CheckLease(ctx); err != nil {
		return "", permanentError{err}
	}
	id := loadStepResult[bootRequest](ctx, stepDrain).ID
	return "", permanentIfRefused(n.batcher.batchUpdate(ctx, "start "+id, n.name, func(nodes []string) error {
		return n.Boot.Start(ctx, id, n.UpgradeTemplateID, nodes)
	}))
}

// awaitBoot waits until the boot service has finished the node, and the node has registered with a
// new boot time. The node is usually down then: Slurm returns no node to service by default.
func (n *nodeRun) awaitBoot(ctx context.Context) error {
	n.scheduler.setNodePhase(n.name, booting)
	var doneFrom time.Duration
	err := n.pollUntil(ctx, "the boot", func(ctx context.Context, waited time.Duration) (string, error) {
		state, unread := n.readWLMState(ctx)
		if unread == nil { // also while the boot service is silent
			if err := n.redrainIfResumed(ctx, state); err != nil {
				return "", err
			}
		}
		status, err := n.readBootStatus(ctx)
		switch {
		case unread != nil:
			return "", unread
		case err != nil:
			return "", err
		case status.State == BootFailed, status.State == BootSkipped:
			return "", permanentErrorf(lifecycle.Precondition, "boot %s: %s", status.State, status.Message)
		case status.State != BootDone && waited >= n.BootTimeout:
			return "", permanentErrorf(lifecycle.Timeout, "not booted within %v: %s", n.BootTimeout, status.Message)
		case status.State == BootRunning && state.Busy: // also after a boot, BOS may turn the node off again
			return "", jobStartedError()
		case needsRebootRequest(status): // withdrawn together with another node
			_, err = n.requestRebootIfIdle(ctx, status, 0)
			doneFrom = waited
			return "the reboot is requested again", err
		case status.State != BootDone:
			doneFrom = waited
			return "boot service: " + status.Message, nil
		case hasRebooted(ctx, state) && state.Invalid:
			return "", permanentErrorf(lifecycle.Precondition,
				"registered with less hardware than is configured: %s", state.State)
		case hasRebooted(ctx, state) && state.Responding:
			lifecycle.SetStepMessage(ctx, "booted at "+state.Booted.Format(time.RFC3339))
			return "", nil
		case waited-doneFrom >= n.ReadyTimeout:
			return "", permanentErrorf(lifecycle.Timeout, "not registered after a new boot within %v: %s",
				n.ReadyTimeout, state.State)
		}
		return "not registered after a new boot yet", nil
	})
	if n.wasResumed {
		lifecycle.SetStepMessage(ctx, "booted, but "+raceWarning)
	}
	return err
}

// redrainIfResumed drains a node again that has lost its drain, and abandons the reboot if a job
// has started.
func (n *nodeRun) redrainIfResumed(ctx context.Context, state Node) error {
	var err error
	if !state.Drained {
		if !n.wasResumed {
			lifecycle.NotifyWaiting(ctx, "the boot", raceWarning)
		}
		n.wasResumed, n.drainedSince = true, time.Time{}
		err = n.drainInWLM(ctx, n.drainReason(ctx))
	}
	if state.Busy && !state.Booted.IsZero() && !hasRebooted(ctx, state) {
		return jobStartedError()
	}
	return err
}

func jobStartedError() error {
	return permanentErrorf(lifecycle.Conflict, "the reboot is given up, because a job has begun: %s", raceWarning)
}

// verifyImageAndHealth runs the site's checks while the node is still drained.
func (n *nodeRun) verifyImageAndHealth(ctx context.Context) error {
	n.scheduler.setNodePhase(n.name, booting)
	if n.Image == nil && n.Health == nil {
		return nil
	}
	return lifecycle.Wait(ctx, "the checks", n.PollInterval, n.ReadyTimeout,
		func(ctx context.Context) (bool, string, error) {
			if n.Image != nil {
				image, err := n.Image(ctx, n.name)
				if err != nil {
					return false, "", lifecycle.KindOf(err).Errorf("the running image is unknown: %w", err)
				}
				if image != n.UpgradeTemplateID {
					return false, "", lifecycle.Precondition.Errorf("runs the image %.80q, not %q", image,
						n.UpgradeTemplateID)
				}
			}
			if n.Health != nil {
				if err := n.Health(ctx, n.name); err != nil {
					return false, "", lifecycle.KindOf(err).Errorf("the health check failed: %w", err)
				}
			}
			return true, "", nil
		})
}

// withdrawalSettles is how long a canceled reboot must stay canceled, in multiples of SettleTime.
// BOS still sets up a deleted session that it had read before.
const withdrawalSettles = 15

// cancelReboot cancels the reboot, and reports whether the node may have been touched.
func (n *nodeRun) cancelReboot(ctx context.Context) (isTouched bool, err error) {
	id := loadStepResult[bootRequest](ctx, stepDrain).ID
	settle := withdrawalSettles * n.SettleTime
	err = n.reconcileUntilStable(ctx, "the reboot to be withdrawn", settle, func(ctx context.Context) (string, error) {
		err := n.batcher.batchUpdate(ctx, "cancel "+id, n.name, func(nodes []string) error {
			return n.Boot.Cancel(ctx, id, nodes)
		})
		if err != nil {
			return "", err
		}
		status, err := n.readBootStatus(ctx)
		if status.State == BootRunning {
			return "boot service: " + status.Message, nil
		}
		isTouched = isTouched || status.State == BootDone || status.State == BootFailed
		return "", err
	})
	if err != nil {
		return true, lifecycle.KindOf(err).Errorf("the node may still be rebooted; withdraw the request %s "+
			"before you resume the node: %w", id, err)
	}
	return isTouched, nil
}
