package crus

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

const nodeKind = "crus.node"

// The steps of a node's run. Their records are the node's durable record.
const (
	stepRecord  = "record"  // its result is a firstState
	stepDrain   = "drain"   // its result is a turn
	stepReboot  = "reboot"  // its intent means that the reboot may have been requested
	stepBoot    = "boot"    // its result is a verifiedBoot
	stepVerify  = "verify"  // image and health
	stepResume  = "resume"  // its result is a finalState, and means that the node is upgraded
	stepCleanUp = "cleanup" // after any outcome; its result is a finalState, unless the node is upgraded
)

const (
	// outageTimeout limits how long a service may fail continuously.
	outageTimeout = time.Hour
	// stepTimeout is only a backstop: each wait has its own limit, and a pause has none.
	stepTimeout = 365 * 24 * time.Hour
)

// firstState is the state of a node before the session changed it.
type firstState struct {
	State  string `json:"state"`
	Reason string `json:"reason,omitempty"` // why somebody else keeps the node out of service
	// IsOnlyDown means down and not drained. Such a node may return to service by itself.
	IsOnlyDown bool `json:"isOnlyDown,omitempty"`
}

// turn has the data that identify and verify a node's reboot, or says why the node has none.
type turn struct {
	Left *Exception `json:"left,omitempty"`

	Request   string    `json:"request,omitempty"` // for Boot
	Time      time.Time `json:"time,omitzero"`
	LastBoot  time.Time `json:"lastBoot,omitzero"`
	WasAsleep bool      `json:"wasAsleep,omitempty"`
	// Reason is why somebody else keeps the node out of service. The reason is read again when the
	// node may boot, because an administrator may have drained or resumed the node in the days of
	// its drain.
	Reason string `json:"reason,omitempty"`
}

// verifiedBoot is the evidence of a node's new boot.
type verifiedBoot struct {
	Booted       time.Time `json:"booted"`
	WasInService bool      `json:"wasInService,omitempty"` // see raceWarning
	// DroppedReason is the reason of somebody else's drain, if the boot has made the workload
	// manager drop it.
	DroppedReason string `json:"droppedReason,omitempty"`
}

// finalState is the state in which a run leaves its node.
type finalState struct {
	Reason   string `json:"reason,omitempty"`   // why the node stays out of service
	WentDown bool   `json:"wentDown,omitempty"` // the node has failed, but the reboot did reach it
}

// nodeRun takes one node through the upgrade.
type nodeRun struct {
	*sessionExecutor
	name         string
	drainedSince time.Time // as far as this process has seen
	lastReason   string    // the last given reason that this process has seen since the node left service
	wasInService bool      // the node was seen in service after its reboot was requested
	wasWoken     bool
	releaseStart func() // frees the slot of takeStartSlot; nil without one

	replacedReason  string // the workload manager's reason, before drainAgain replaced it
	completingJobs  string // see trackCompletingJobs
	completingSince time.Time
}

func (d *sessionExecutor) buildNodePlan(name string) *lifecycle.Plan {
	n := &nodeRun{sessionExecutor: d, name: name}
	help := map[string]string{
		stepBoot:    "check the node's console, and its slurmd",
		stepCleanUp: "make sure that no reboot is pending, before you resume the node",
	}
	// A retry starts over with the node's current state, so all steps but the last are Temporary.
	step := func(id string, effect lifecycle.Effect, do func(context.Context) error, summary string) lifecycle.Step {
		s := lifecycle.Step{
			ID: id, Summary: summary, Effect: effect, Do: do, Timeout: stepTimeout,
			Temporary: id != stepResume && id != stepCleanUp, Commits: id == stepReboot, Help: help[id],
		}
		if id != stepDrain && id != stepCleanUp {
			s.Done = n.isLeftAlone
		}
		if id == stepReboot {
			s.Precondition = n.awaitStartSlot
		}
		return s
	}
	args, _ := json.Marshal(name) // a string
	return &lifecycle.Plan{
		ID: d.ID + "-" + name, Kind: nodeKind, Target: name, Args: args,
		Steps: []lifecycle.Step{
			step(stepRecord, lifecycle.Read, n.recordFirstState, "record the node's state"),
			step(stepDrain, lifecycle.Idempotent, n.drainAndAwaitTurn,
				"drain, and wait for jobs to end and for a turn to boot"),
			step(stepReboot, lifecycle.Idempotent, n.ensureRebootRequested, "request the reboot"),
			step(stepBoot, lifecycle.Idempotent, n.awaitBoot, "wait until the node has booted and registered"),
			step(stepVerify, lifecycle.Idempotent, n.verifyImageAndHealth, "check image and health"),
			step(stepResume, lifecycle.Idempotent, n.resumeUnlessPreviouslyOut, "return the node to service"),
		},
		Finally: []lifecycle.Step{
			step(stepCleanUp, lifecycle.Idempotent, n.restoreStateAndGroups,
				"withdraw an unfinished reboot, and update the groups"),
		},
	}
}

// leftBySelection returns why the selection has left the node out. The selection counts only for
// the first run: the next run of a deferred node reads the node's state.
func (n *nodeRun) leftBySelection(ctx context.Context) (e Exception, isLeft bool) {
	e, isLeft = n.left[n.name]
	execution, _ := lifecycle.ExecutionFrom(ctx)
	return e, isLeft && execution.Run == rollout.RunID(n.ID, n.name)
}

// isLeftAlone reports whether the node needs no reboot.
func (n *nodeRun) isLeftAlone(ctx context.Context) (bool, error) {
	_, isLeft := n.leftBySelection(ctx)
	if !isLeft && loadStepResult[turn](ctx, stepDrain).Left == nil {
		return false, nil
	}
	lifecycle.SetStepMessage(ctx, "not needed: the node is left alone")
	return true, nil
}

// saveStepResult makes v the result of the current step.
func saveStepResult(ctx context.Context, v any) {
	text, _ := json.Marshal(v) // strings, times and booleans
	lifecycle.SetStepMessage(ctx, string(text))
}

// loadStepResult returns the value that a step has saved, or the zero value if the step has not
// succeeded.
func loadStepResult[T any](ctx context.Context, step string) (v T) {
	_ = json.Unmarshal([]byte(journal.LastRecord(ctx, step).Message), &v)
	return v
}

// permanentError ends a wait. All other errors count as outages, and are retried.
type permanentError struct{ error }

func isPermanent(err error) bool { return errors.As(err, new(permanentError)) }

func permanentErrorf(kind lifecycle.Kind, format string, args ...any) error {
	return permanentError{kind.Errorf(format, args...)}
}

// permanentIfRefused marks err as permanent if a service has refused a change.
func permanentIfRefused(err error) error {
	if kind := lifecycle.KindOf(err); err == nil || kind.Temporary() || kind == lifecycle.Unknown {
		return err
	}
	return permanentError{err}
}

// waitCondition returns why a wait continues, or "" to end it. waited does not include outages.
type waitCondition func(ctx context.Context, waited time.Duration) (why string, err error)

// pollUntil calls cond in each polling interval. All nodes poll at the same moments, so that their
// calls are batched. An error other than a [permanentError] is not the node's fault, and is retried
// for outageTimeout.
func (n *nodeRun) pollUntil(ctx context.Context, what string, cond waitCondition) error {
	defer lifecycle.NotifyWaitEnded(ctx, what)
	execution, _ := lifecycle.ExecutionFrom(ctx)
	var waited, outage time.Duration
	for told := ""; ; {
		began := time.Now()
		if err := checkRequests(ctx); err != nil {
			return err
		}
		why, err := cond(ctx, waited)
		if f, ok := errors.AsType[permanentError](err); ok {
			return f.error
		}
		switch {
		case err == nil && why == "":
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && outage >= outageTimeout:
			return lifecycle.Unavailable.Errorf("no response for %v while waiting for %s: %w", outageTimeout, what, err)
		case err != nil:
			why = err.Error()
		}
		if why != told {
			told = why
			lifecycle.NotifyWaiting(ctx, what, why)
		}
		now, interval := time.Now(), n.pollInterval()
		if execution.Step == stepDrain {
			interval *= n.scheduler.drainPollFactor()
		}
		_ = clock.Sleep(ctx, now.Truncate(interval).Add(interval).Sub(now))
		if outage += time.Since(began); err == nil {
			waited, outage = waited+time.Since(began), 0
		}
	}
}

// checkRequests returns an error if a request ends the current wait.
func checkRequests(ctx context.Context) error {
	switch execution, _ := lifecycle.ExecutionFrom(ctx); execution.Step {
	case stepCleanUp:
		return nil
	case stepReboot: // the intent does not commit the node before the first call of Boot.Start
		if err := lifecycle.BeginEffect(ctx); err != nil {
			return err
		}
		lifecycle.RetractEffect(ctx)
	}
	return lifecycle.SafePoint(ctx)
}

// readWLMState returns the node's present state in the workload manager.
func (n *nodeRun) readWLMState(ctx context.Context) (Node, error) {
	state, err := queryNodeInBatch(ctx, n.batcher, "read", n.name, func(nodes []string) ([]Node, error) {
		return n.WLM.NodeStates(ctx, nodes)
	})
	switch {
	case err != nil:
	case state.State == "":
		err = permanentErrorf(lifecycle.NotFound, "the workload manager no longer knows the node")
	case state.Drained || state.Down:
		n.lastReason = cmp.Or(state.GivenReason(), n.lastReason)
	default:
		n.lastReason = ""
	}
	return state, err
}

func (n *nodeRun) drainInWLM(ctx context.Context, reason string) error {
	return n.batcher.batchUpdate(ctx, "drain "+reason, n.name, func(nodes []string) error {
		return n.WLM.Drain(ctx, nodes, reason)
	})
}

func (n *nodeRun) resumeInWLM(ctx context.Context) error {
	return n.batcher.batchUpdate(ctx, "resume", n.name, func(nodes []string) error { return n.WLM.Resume(ctx, nodes) })
}

// wakeOnce turns on a node that the workload manager has put to sleep during the upgrade.
func (n *nodeRun) wakeOnce(ctx context.Context, state Node) error {
	if n.wasWoken || !state.Idle { // the node is not off yet
		return nil
	}
	err := n.batcher.batchUpdate(ctx, "wake", n.name, func(nodes []string) error { return n.WLM.Wake(ctx, nodes) })
	n.wasWoken = err == nil
	return err
}

// setGroupMembership adds the node to a group, or removes it. An empty label is ignored.
func (n *nodeRun) setGroupMembership(ctx context.Context, label string, isMember bool) error {
	if label == "" {
		return nil
	}
	key, change := "remove "+label, n.Groups.Remove
	if isMember {
		key, change = "add "+label, n.Groups.Add
	}
	return n.pollUntil(ctx, "the group "+label, func(ctx context.Context, _ time.Duration) (string, error) {
		err := n.batcher.batchUpdate(ctx, key, n.name, func(nodes []string) error { return change(ctx, label, nodes) })
		if errors.Is(err, lifecycle.Conflict) || errors.Is(err, lifecycle.NotFound) {
			err = permanentError{err}
		}
		return "", err
	})
}
