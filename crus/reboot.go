package crus

import (
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus/internal/slots"
)

const (
	bootTimeJitter = 3 * time.Second // between two reports of one boot
	maxClockSkew   = 5 * time.Minute // the maximum that munge accepts
)

// raceWarning reports a race that no check can prevent. See docs/guides/slurm.md.
const raceWarning = "the node was in service during its reboot, so a job may have been killed"

func (n *nodeRun) readBootStatus(ctx context.Context) (BootStatus, error) {
	id := loadStepResult[turn](ctx, stepDrain).Request
	return n.batcher.batchQuery(ctx, "status "+id, n.name, func(nodes []string) ([]BootStatus, error) {
		return n.Boot.Status(ctx, id, nodes)
	})
}

// hasRebooted reports whether the node has booted since its turn came.
func hasRebooted(ctx context.Context, state Node) bool {
	t := loadStepResult[turn](ctx, stepDrain)
	return state.Booted.After(t.LastBoot.Add(bootTimeJitter)) && state.Booted.After(t.Time.Add(-maxClockSkew))
}

// awaitStartSlot takes a start slot before the reboot's intent is journaled. A reboot that is being
// resumed does not wait here, because its node may be powered off.
func (n *nodeRun) awaitStartSlot(ctx context.Context) error {
	if execution, _ := lifecycle.ExecutionFrom(ctx); execution.Begun || lifecycle.InDryRun(ctx) {
		return nil
	}
	return n.takeStartSlot(ctx)
}

// takeStartSlot enforces BootTraits.StartLimiter.
func (n *nodeRun) takeStartSlot(ctx context.Context) error {
	if cap(n.starts) == 0 || n.releaseStart != nil {
		return nil
	}

	release, err := n.starts.Take(ctx, n.pollInterval(), interruptIfRequested)
	if err != nil {
		return err
	}
	n.releaseStart = release
	context.AfterFunc(ctx, release) // the step may end without ever requesting the reboot
	return nil
}

func (n *nodeRun) freeStartSlot() {
	if n.releaseStart != nil {
		n.releaseStart()
	}
	n.releaseStart = nil
}

func (n *nodeRun) ensureRebootRequested(ctx context.Context) error {
	n.scheduler.setNodePhase(n.name, booting)
	if err := n.setGroupMembership(ctx, n.UpgradingLabel, inGroup); err != nil {
		return err
	}

	execution, _ := lifecycle.ExecutionFrom(ctx)
	mayBeRequested := execution.Begun
	isInherited := execution.Begun // an earlier owner's attempt has not been checked yet
	return n.pollUntil(ctx, "the boot service", func(ctx context.Context, waited time.Duration) (string, error) {
		defer n.freeStartSlot() // a node that has picked up a job must not hold up the others

		var status BootStatus
		var err error
		if mayBeRequested {
			status, err = n.readBootStatus(ctx)
			if err != nil {
				return "", err
			}
			if !needsRebootRequest(status) {
				return "", nil
			}
		}
		if isInherited && status.State == BootNone { // nothing was requested, so a stop is still safe
			lifecycle.RetractEffect(ctx)
		}
		isInherited = false

		waitReason, err := n.requestRebootIfIdle(ctx, status, waited)
		mayBeRequested = mayBeRequested || waitReason == ""
		return waitReason, err
	})
}

func needsRebootRequest(status BootStatus) bool {
	return status.State == BootNone || status.State == BootPartial
}

// requestRebootIfIdle calls Boot.Start if the node is drained and idle.
func (n *nodeRun) requestRebootIfIdle(
	ctx context.Context, status BootStatus, waited time.Duration,
) (waitReason string, err error) {
	if status.State == BootNone {
		defer n.freeStartSlot()
		if err := n.takeStartSlot(ctx); err != nil {
			return "", permanentError{err}
		}
	}

	waitReason, err = n.prepareReboot(ctx, status.State, waited)
	if err != nil {
		return waitReason, err
	}
	if waitReason != "" {
		return waitReason, nil
	}

	if err := lifecycle.CheckLease(ctx); err != nil {
		return "", permanentError{err}
	}
	return "", permanentIfRejected(n.startReboot(ctx))
}

// prepareReboot keeps the node drained. It returns why the reboot must wait, or "" if it can
// start.
func (n *nodeRun) prepareReboot(
	ctx context.Context, boot BootState, waited time.Duration,
) (waitReason string, err error) {
	state, err := n.readWLMState(ctx)
	if err != nil {
		return "", err
	}
	if boot == BootNone && hasRebooted(ctx, state) { // that boot would be mistaken for the requested one
		return "", permanentErrorf(lifecycle.Conflict,
			"someone else has rebooted the node in the meantime: upgrade it again")
	}

	// A stopping session still finishes a partial reboot, as long as the node is idle.
	mustFinish := boot != BootNone && state.Idle
	if _, stopErr := n.scheduler.pauseAndStopState(); stopErr != nil && !mustFinish {
		return "", permanentError{stopErr}
	}
	return n.ensureDrainedAndIdle(ctx, state, waited)
}

// startReboot calls Boot.Start for a batch of nodes. It leaves out nodes whose runs were canceled
// or stopped while the batch was filling.
func (n *nodeRun) startReboot(ctx context.Context) error {
	id := loadStepResult[turn](ctx, stepDrain).Request
	if cap(n.starts) > 0 { // do not batch, or the slowest node would hold everyone's slots
		if err := lifecycle.BeginEffect(ctx); err != nil {
			return err
		}
		if n.releaseStart != nil {
			ctx = slots.WithRelease(ctx, n.releaseStart)
		}
		return n.Boot.Start(ctx, id, n.UpgradeTemplateID, []string{n.name})
	}

	n.starting.Store(n.name, ctx)
	defer n.starting.Delete(n.name)
	err := n.batcher.batchUpdate(ctx, "start "+id, n.name, func(nodes []string) error {
		nodes = slices.DeleteFunc(slices.Clone(nodes), func(node string) bool {
			step, _ := n.starting.Load(node)
			return lifecycle.BeginEffect(step.(context.Context)) != nil
		})
		if len(nodes) == 0 {
			return nil
		}
		return n.Boot.Start(ctx, id, n.UpgradeTemplateID, nodes)
	})
	if interrupted := lifecycle.BeginEffect(ctx); interrupted != nil {
		return interrupted
	}
	return err
}

// awaitBoot waits until the boot service has finished with the node and the node has registered
// with a new boot time. The node is usually DOWN at that point, because by default Slurm does not
// return nodes to service.
func (n *nodeRun) awaitBoot(ctx context.Context) error {
	n.scheduler.setNodePhase(n.name, booting)
	var doneFrom time.Duration // the value of waited when the boot service finished
	return n.pollUntil(ctx, "the boot", func(ctx context.Context, waited time.Duration) (string, error) {
		state, readErr := n.readWLMState(ctx)
		if readErr == nil { // do this even if the boot service is unreachable
			if err := n.keepDrainedAndAwake(ctx, state); err != nil {
				return "", err
			}
		}

		status, err := n.readBootStatus(ctx)
		switch {
		case readErr != nil:
			return "", readErr
		case err != nil:
			return "", err
		case status.State == BootFailed, status.State == BootSkipped:
			return "", permanentErrorf(lifecycle.Precondition, "boot %s: %s; the node is %s",
				status.State, status.Message, n.describeBootingNode(state))
		case status.State != BootDone && waited >= n.BootTimeout:
			return "", permanentErrorf(lifecycle.Timeout, "not booted within %v: %s; the node is %s",
				n.BootTimeout, status.Message, n.describeBootingNode(state))
		case status.State == BootRunning && state.Busy: // BOS may power it off again, even after a boot
			return "", jobStartedError()
		case needsRebootRequest(status): // canceling another node also withdrew this request
			_, err = n.requestRebootIfIdle(ctx, status, 0)
			doneFrom = waited
			return "requesting the reboot again", err
		case status.State != BootDone:
			doneFrom = waited
			return "boot service: " + status.Message, nil
		case hasRebooted(ctx, state) && state.Invalid:
			return "", invalidRegistrationError(state, n.reasonToKeep(ctx))
		case hasRebooted(ctx, state) && state.Responding:
			n.recordBoot(ctx, state)
			return "", nil
		case waited-doneFrom >= n.ReadyTimeout:
			return "", permanentErrorf(lifecycle.Timeout, "the node did not register within %v of its reboot: %s",
				n.ReadyTimeout, n.describeBootingNode(state))
		}
		return "the node has not registered since its reboot", nil
	})
}

func (n *nodeRun) recordBoot(ctx context.Context, state Node) {
	boot := verifiedBoot{Booted: state.Booted, WasInService: n.wasInService}
	if n.hasLostReason(ctx, state) {
		boot.DroppedReason = n.reasonOfDrain(ctx, state)
	}
	saveStepResult(ctx, boot)
	n.firstBoot.CompareAndSwap(0, int64(time.Since(loadStepResult[turn](ctx, stepDrain).Time)))
}

// keepDrainedAndAwake drains or wakes a booting node again if something else has resumed it or
// powered it down. It abandons the reboot if a job has started on the node.
func (n *nodeRun) keepDrainedAndAwake(ctx context.Context, state Node) error {
	var drainErr error
	if !state.Drained {
		drainErr = n.drainAgain(ctx, state)
	}
	if state.Busy && !state.Booted.IsZero() && !hasRebooted(ctx, state) {
		return jobStartedError() // takes precedence over drainErr, which would only be retried
	}
	if drainErr != nil {
		return drainErr
	}
	if !state.Asleep {
		return nil
	}

	// The workload manager reports a node that was asleep before as asleep until it registers.
	isStillWaking := loadStepResult[turn](ctx, stepDrain).WasAsleep && !hasRebooted(ctx, state)
	if isStillWaking {
		return nil
	}
	return n.wakeOnce(ctx, state)
}

// drainAgain drains a booting node that has lost its drain. If the node is down, nobody resumed it:
// Slurm 22.05 removes the drain itself at ResumeTimeout (check_reboot_nodes in node_mgr.c).
func (n *nodeRun) drainAgain(ctx context.Context, state Node) error {
	n.drainedSince = time.Time{}
	if state.Down {
		n.replacedReason = state.Reason
		return n.drainInWLM(ctx, n.reasonOfDrain(ctx, state))
	}
	if !n.wasInService {
		lifecycle.NotifyWaiting(ctx, "the node to boot", raceWarning)
	}
	n.wasInService = true
	return n.drainInWLM(ctx, n.reasonToKeep(ctx))
}

func jobStartedError() error {
	return permanentErrorf(lifecycle.Conflict, "the reboot was abandoned because a job has started: %s", raceWarning)
}

// withdrawalSettles is how long a canceled reboot must stay canceled, in multiples of SettleTime,
// if the boot service queues requests. BOS still sets up a deleted session if it read the session
// before the deletion.
const withdrawalSettles = 15

// cancelReboot cancels the reboot and reports whether it may already have affected the node.
func (n *nodeRun) cancelReboot(ctx context.Context) (isTouched bool, err error) {
	id := loadStepResult[turn](ctx, stepDrain).Request
	var settle time.Duration
	if n.Boot.Traits().Queues {
		settle = withdrawalSettles * n.SettleTime
	}

	cancelAndCheck := func(ctx context.Context) (string, error) {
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
	}

	err = n.reconcileUntilStable(ctx, "the reboot request to be canceled", settle, cancelAndCheck)
	if err != nil {
		return true, lifecycle.KindOf(err).Errorf("the node may still be rebooted; withdraw the request %s "+
			"before you resume the node: %w", id, err)
	}
	return isTouched, nil
}
