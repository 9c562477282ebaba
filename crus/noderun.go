package crus

import (
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

const nodeKind = "crus.node"

// The steps of a node's run. Their records are the node's durable record.
const (
	stepRecord  = "record"  // its result is an previousState
	stepDrain   = "drain"   // its result is a bootRequest
	stepReboot  = "reboot"  // its intent means that the reboot may have been requested
	stepBoot    = "boot"    // its result means that the boot is proven
	stepVerify  = "verify"  // image and health
	stepResume  = "resume"  // its result means that the node is upgraded
	stepCleanUp = "cleanup" // after any outcome
)

const (
	// outageTimeout limits how long a service may fail continuously.
	outageTimeout = time.Hour
	// stepTimeout is only a backstop: each wait has its own limit, and a pause has none.
	stepTimeout = 365 * 24 * time.Hour
)

// The reasons that the workload manager shows; the ID of the session follows. The original CRUS has
// the same words.
const (
	reasonDrain  = "rolling-upgrade "
	reasonFailed = "upgrading-boot-session-failed "
	reasonLate   = "upgrading-time-out-wlm-waiting "
)

// previousState is the state of a node before the session changed it.
type previousState struct {
	State  string `json:"state"`
	Reason string `json:"reason,omitempty"`
	IsOut  bool   `json:"outOfService,omitempty"`
	// IsOnlyDown means down and not drained. Such a node may return to service by itself.
	IsOnlyDown bool `json:"onlyDown,omitempty"`
}

// bootRequest has the data that identify and verify a node's reboot.
type bootRequest struct {
	ID       string    `json:"request"`
	LastBoot time.Time `json:"lastBoot,omitzero"`
	// Earlier is the state to restore. The state is read when the node may boot, because the drain
	// may have taken days, in which an administrator may have drained or resumed the node.
	Earlier previousState `json:"earlier,omitzero"`
}

// nodeRun takes one node through the upgrade.
type nodeRun struct {
	*sessionDriver
	name         string
	drainedSince time.Time // as far as this process has seen
	wasResumed   bool      // the node was seen in service after its reboot was requested
}

func (d *sessionDriver) buildNodePlan(name string) *lifecycle.Plan {
	n := &nodeRun{sessionDriver: d, name: name}
	help := map[string]string{
		stepBoot:    "check the node's console, and its slurmd",
		stepCleanUp: "make sure that no reboot is pending, before you resume the node",
	}
	// A retry starts over with the node's current state, so all steps but the last are Temporary.
	step := func(id string, effect lifecycle.Effect, do func(context.Context) error, summary string) lifecycle.Step {
		return lifecycle.Step{
			ID: id, Summary: summary, Effect: effect, Do: do, Timeout: stepTimeout,
			Temporary: id != stepResume && id != stepCleanUp, Commits: id == stepReboot, Help: help[id],
		}
	}
	args, _ := json.Marshal(name) // a string
	return &lifecycle.Plan{
		ID: d.ID + "-" + name, Kind: nodeKind, Target: name, Args: args,
		Steps: []lifecycle.Step{
			step(stepRecord, lifecycle.Read, n.recordInitialState, "record the node's state"),
			step(stepDrain, lifecycle.Idempotent, n.drainAndAwaitBootSlot,
				"drain, and wait for jobs to end and for a turn to boot"),
			step(stepReboot, lifecycle.Idempotent, n.ensureRebootRequested, "request the reboot"),
			step(stepBoot, lifecycle.Idempotent, n.awaitBoot, "wait until the node has booted and registered"),
			step(stepVerify, lifecycle.Read, n.verifyImageAndHealth, "check image and health"),
			step(stepResume, lifecycle.Idempotent, n.resumeUnlessPreviouslyOut, "return the node to service"),
		},
		Finally: []lifecycle.Step{
			step(stepCleanUp, lifecycle.Idempotent, n.restoreStateAndGroups,
				"withdraw an unfinished reboot, and update the groups"),
		},
	}
}

// saveStepResult makes v the result of the current step.
func saveStepResult(ctx context.Context, v any) {
	text, _ := json.Marshal(v) // strings, times and booleans
	lifecycle.SetStepMessage(ctx, string(text))
}

// loadStepResult returns the value that a step has saved, or the zero value if the step has not
// succeeded.
func loadStepResult[T any](ctx context.Context, step string) (v T) {
	_ = json.Unmarshal([]byte(lifecycle.LastRecord(ctx, step).Message), &v)
	return v
}

// permanentError ends a wait. All other errors count as outages, and are retried.
type permanentError struct{ error }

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

// waitCondition returns why a wait goes on, or "" to end it. waited does not include outages.
type waitCondition func(ctx context.Context, waited time.Duration) (why string, err error)

// pollUntil calls cond in each polling interval. All nodes poll at the same moments, so that their
// calls are batched. An error other than a [permanentError] is not the node's fault, and is retried
// for outageTimeout.
func (n *nodeRun) pollUntil(ctx context.Context, what string, cond waitCondition) error {
	execution, _ := lifecycle.ExecutionFrom(ctx)
	var waited, outage time.Duration
	for told := ""; ; {
		began := time.Now()
		if execution.Step != stepCleanUp {
			if err := lifecycle.SafePoint(ctx); err != nil {
				return err
			}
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
			return lifecycle.Unavailable.Errorf("no answer for %v while waiting for %s: %w", outageTimeout, what, err)
		case err != nil:
			why = err.Error()
		}
		if why != told {
			told = why
			lifecycle.NotifyWaiting(ctx, what, why)
		}
		now, interval := time.Now(), n.PollInterval
		if execution.Step == stepDrain {
			interval = n.scheduler.drainPollInterval()
		}
		sleepContext(ctx, now.Truncate(interval).Add(interval).Sub(now))
		if outage += time.Since(began); err == nil {
			waited, outage = waited+time.Since(began), 0
		}
	}
}

// readWLMState returns the node's present state in the workload manager.
func (n *nodeRun) readWLMState(ctx context.Context) (Node, error) {
	state, err := queryNodeInBatch(ctx, n.batcher, "read", n.name, func(nodes []string) ([]Node, error) {
		return n.WLM.NodeStates(ctx, nodes)
	})
	if err == nil && state.State == "" {
		err = permanentErrorf(lifecycle.NotFound, "the workload manager no longer knows the node")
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

// hasOurDrain reports whether the node still has the drain of this session. Another user's drain
// replaces the reason; Slurm itself only appends to the reason.
func (n *nodeRun) hasOurDrain(state Node) bool {
	return state.Drained && trimSlurmReasonSuffix(state.Reason) == reasonDrain+n.ID
}

// trimSlurmReasonSuffix returns a reason without the text that Slurm has appended, such as " :
// reboot issued".
func trimSlurmReasonSuffix(reason string) string {
	reason, _, _ = strings.Cut(reason, " : ")
	return reason
}

// A reason with any additional words was set by an administrator.
var (
	sessionDrainPattern  = regexp.MustCompile(`^` + reasonDrain + `[0-9a-fA-F-]{36}$`)
	failureReasonPattern = regexp.MustCompile(`^(` + reasonFailed + `|` + reasonLate + `)[\w.-]+$`)
)

// isFailedUpgradeReason reports whether a reason says that an upgrade of the node has failed.
func isFailedUpgradeReason(reason string) bool {
	return failureReasonPattern.MatchString(trimSlurmReasonSuffix(reason))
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
