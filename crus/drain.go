package crus

import (
	"context"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

func (n *nodeRun) recordInitialState(ctx context.Context) error {
	return n.pollUntil(ctx, "the workload manager", func(ctx context.Context, _ time.Duration) (string, error) {
		state, err := n.readWLMState(ctx)
		// The drain of "scontrol reboot ASAP" ends by itself.
		isOut := (state.Drained || state.Down) && !state.Rebooting && !n.hasOurDrain(state)
		saveStepResult(ctx, previousState{
			State: state.State, Reason: state.Reason, IsOut: isOut, IsOnlyDown: state.Down && !state.Drained,
		})
		return "", err
	})
}

// drainAndAwaitBootSlot waits until the node is idle and may boot. During a pause the node is in
// service.
func (n *nodeRun) drainAndAwaitBootSlot(ctx context.Context) error {
	var busyFrom time.Duration
	return n.pollUntil(ctx, "a turn to boot", func(ctx context.Context, waited time.Duration) (string, error) {
		isPaused, ending := n.scheduler.pauseAndStopState()
		if ending != nil {
			return "", permanentError{ending}
		}
		state, err := n.readWLMState(ctx)
		if err != nil {
			return "", err
		}
		if isPaused {
			busyFrom, n.drainedSince = waited, time.Time{}
			n.scheduler.setNodePhase(n.name, draining)
			if n.hasOurDrain(state) {
				err = n.resumeInWLM(ctx)
			}
			return "the session is paused", err
		}
		if why, err := n.ensureDrainedAndIdle(ctx, state, waited-busyFrom); why != "" || err != nil {
			phase := draining
			if state.Idle {
				phase = starting
			}
			n.scheduler.setNodePhase(n.name, phase)
			return why, err
		}
		busyFrom = waited
		n.scheduler.setNodePhase(n.name, drained)
		sleepContext(ctx, n.batcher.linger) // the other nodes report too, so that a step boots together
		request := bootRequest{ID: n.requestID, LastBoot: state.Booted}
		if !n.hasOurDrain(state) {
			request.Earlier = previousState{State: state.State, Reason: state.Reason, IsOut: true}
		}
		saveStepResult(ctx, request)
		return n.scheduler.tryAcquireBootSlot(n.name), nil
	})
}

// ensureDrainedAndIdle keeps the node drained, and returns why the node must not be rebooted yet,
// or "".
func (n *nodeRun) ensureDrainedAndIdle(ctx context.Context, state Node, waited time.Duration) (why string, err error) {
	if !state.Drained {
		n.drainedSince = time.Time{}
	} else if n.drainedSince.IsZero() {
		n.drainedSince = time.Now()
	}
	plainReason, _, wasRebootedBySlurm := strings.Cut(state.Reason, " : reboot issued")
	switch {
	case state.IsDrainedBySession() && !n.hasOurDrain(state): // which may resume the node during our reboot
		return "", permanentErrorf(lifecycle.Conflict, "not rebooted: another session has drained the node (%s); "+
			"if that session is gone, resume the node and upgrade it again", state.Reason)
	case (!state.Idle || !state.Drained) && waited >= n.DrainTimeout:
		return "", permanentErrorf(lifecycle.Timeout, "not drained and idle within %v, and not rebooted: %s",
			n.DrainTimeout, state.State)
	case state.PoweringUp && !state.Drained:
		return "the node powers up for a job", nil
	case !state.Drained:
		reason := n.drainReason(ctx)
		if state.Down && state.Reason != "" { // keep the reason for which the node was set down
			reason = state.Reason
		}
		if err = n.drainInWLM(ctx, reason); err == nil {
			n.drainedSince = time.Now()
		}
		return "draining", permanentIfRefused(err)
	case !state.Idle:
		return "not idle: " + state.State, nil
	case wasRebootedBySlurm: // at the next "scontrol reboot", Slurm 22.05 would replace the whole reason
		return "draining", permanentIfRefused(n.drainInWLM(ctx, plainReason))
	case time.Since(n.drainedSince) < n.SettleTime:
		return "draining", nil
	case time.Since(state.Booted) < 2*bootTimeJitter:
		// otherwise the next boot could not be distinguished from the last
		return "the node has just booted", nil
	}
	return "", nil
}

// drainReason keeps the reason of a node that was out of service when its turn came.
func (n *nodeRun) drainReason(ctx context.Context) string {
	if earlier := loadStepResult[bootRequest](ctx, stepDrain).Earlier; earlier.IsOut && earlier.Reason != "" {
		return earlier.Reason
	}
	return reasonDrain + n.ID
}
