package kube

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/guard"
)

// podEviction tracks one pod that the drain must remove.
type podEviction struct {
	pod            Pod
	state          evictionState
	method         removalMethod
	nextAttempt    time.Time // earliest time of the next attempt
	tries          int
	since          time.Time // when the pod was first seen, was refused, or began to terminate
	lastErr        error     // the last rejection or failure
	requested      bool      // the server has accepted the eviction, or may have
	terminating    bool
	falseGoneCount int // number of responses that wrongly reported the pod as gone

	move *move // nil unless the pod's replacement starts first
}

// evictionState is the state of a podEviction.
type evictionState int

const (
	stateWaiting     evictionState = iota // waiting for the first or next attempt
	stateRefused                          // refused by the policy; needs manual intervention
	stateInFlight                         // a call is in flight
	stateTerminating                      // the eviction was accepted, or may have been
	stateMaybeGone                        // reported as gone; a watch or list must confirm it
)

// removalMethod is the API call that removes a pod.
type removalMethod int

const (
	methodEvict       removalMethod = iota
	methodDelete                    // bypasses PodDisruptionBudgets, if the policy allows it
	methodForceDelete               // removes the pod object when the machine is off
)

// evictionResult is the result of one eviction or deletion call.
type evictionResult struct {
	eviction *podEviction
	method   removalMethod
	err      error

	panicked error // set if the call panicked, which fails the drain
}

// maxFalseGone limits how many times the server may report a pod as gone while later lists still
// contain it.
const maxFalseGone = 3

// trackPod records the current state of a pod. A new pod is classified first.
func (d *drainer) trackPod(p Pod) {
	if reason := d.policy.mustFinishReason(p); reason != "" && p.Node == d.node {
		b := Blocker{Pod: p.Ref(), Owner: controllerName(p), Reason: reason, Since: time.Now()}
		d.unfinished = append(d.unfinished, b)
		return
	}
	if p.Node != d.node || d.skipped[p.UID] {
		return
	}
	if eviction := d.pods[p.UID]; eviction != nil {
		eviction.applyPodChange(p)
		if awaitsOnlyFinalizers(p) {
			d.untrackPod(p.UID)
		}
		return
	}

	behavior, reason := d.policy.classifyPod(p)
	if wouldReturnAfterEviction(p, d.cordonedNode) {
		behavior = BehaviorSkip
	}
	if behavior == BehaviorSkip {
		d.skipped[p.UID] = true
		return
	}

	eviction := &podEviction{pod: p, since: time.Now()}
	if behavior == BehaviorRefuse {
		eviction.state = stateRefused
		eviction.lastErr = errors.New(reason)
	}
	eviction.applyPodChange(p)
	d.pods[p.UID] = eviction
	d.order = append(d.order, eviction)
	d.total++
	if leavesHostPathsBehind(p) {
		d.unrecorded = append(d.unrecorded, p)
	}
}

// applyPodChange updates the tracked pod. A waiting pod is retried immediately, because the change
// may have unblocked its eviction.
func (e *podEviction) applyPodChange(p Pod) {
	changed := e.pod.Version != p.Version
	e.pod = p
	// An API server that was restored from a backup may have forgotten the deletion.
	e.terminating = e.terminating && !p.Deleting.IsZero()
	if !p.Deleting.IsZero() && !e.terminating {
		e.terminating = true
		e.since = time.Now()
		// If another client deleted the pod, its grace period started at the server's timestamp.
		if !e.requested && e.state != stateInFlight && p.Deleting.Before(e.since) {
			e.since = p.Deleting
		}
		if e.state == stateWaiting || e.state == stateRefused {
			e.state = stateTerminating
		}
	}

	if e.state == stateRefused && p.IsFinished() {
		e.state = stateWaiting
		e.lastErr = nil
	}
	if changed && e.state == stateWaiting {
		e.nextAttempt = time.Time{}
	}
}

// untrackPod removes a pod from the drain.
func (d *drainer) untrackPod(uid string) {
	if eviction := d.pods[uid]; eviction != nil {
		delete(d.pods, uid)
		delete(d.holds, eviction)
		d.order = slices.DeleteFunc(d.order, func(x *podEviction) bool { return x == eviction })
	}
}

// startEviction evicts or deletes a pod, in a goroutine that holds a slot.
func (d *drainer) startEviction(ctx context.Context, eviction *podEviction) {
	ref := eviction.pod.Ref()
	grace := d.policy.gracePeriodOverride()
	method := eviction.method
	confirmedOffAt := d.confirmedOffAt

	eviction.state = stateInFlight
	eviction.tries++
	d.inFlight++

	r := evictionResult{eviction: eviction, method: method}
	go guard.Run(ctx, "the Kubernetes API", func() error {
		r.err = writeWithTimeout(ctx, func(ctx context.Context) error {
			switch method {
			case methodDelete:
				return d.api.DeletePod(ctx, ref, grace)
			case methodForceDelete:
				return d.forceDeletePod(ctx, ref, confirmedOffAt)
			}
			return d.api.Evict(ctx, ref, grace)
		})
		return nil
	}, func(err error) {
		r.panicked = err
		d.results <- r
		<-d.slots
	})
}

// forceDeletePod deletes the object of a pod whose machine is off. It rejects a power check that is
// older than one polling interval, because the machine may have been powered on while the call was
// waiting for its slot.
func (d *drainer) forceDeletePod(ctx context.Context, ref PodRef, confirmedOffAt time.Time) error {
	if time.Since(confirmedOffAt) > d.poll {
		return errStalePowerCheck
	}
	return d.api.DeletePod(ctx, ref, new(time.Duration))
}

var errStalePowerCheck = errors.New("the power-off check is out of date")

// handleEvictionResult handles the result of an eviction or deletion call.
func (d *drainer) handleEvictionResult(ctx context.Context, r evictionResult) error {
	d.inFlight--
	if r.panicked != nil {
		return r.panicked
	}

	isStillTracked := d.pods[r.eviction.pod.UID] == r.eviction
	if !isStillTracked || ctx.Err() != nil {
		return nil //nolint:nilerr // the drain loop reports the context's error
	}
	return d.applyEvictionResult(r.eviction, r)
}

func (d *drainer) applyEvictionResult(eviction *podEviction, r evictionResult) error {
	var blocked *BlockedError
	switch kind := lifecycle.KindOf(r.err); {
	case r.err == nil:
		eviction.markAccepted()
	case errors.Is(r.err, errStalePowerCheck):
		eviction.state = stateTerminating
		eviction.method = methodEvict
	case kind == lifecycle.Unknown: // the next pod list shows whether it took effect
		eviction.markAccepted()
		eviction.method = methodEvict
		eviction.lastErr = r.err
		d.scheduleRelist()
	case kind == lifecycle.Conflict && eviction.falseGoneCount >= maxFalseGone:
		return r.err
	case kind == lifecycle.NotFound || kind == lifecycle.Conflict:
		eviction.state = stateMaybeGone
		eviction.lastErr = r.err
	case errors.As(r.err, &blocked):
		d.handleBlockedEviction(eviction, blocked)
	case isAuthOrInvalidError(r.err):
		return r.err
	default:
		eviction.scheduleRetry(r.err, d.retryDelay(eviction.tries))
	}
	return nil
}

func (e *podEviction) markAccepted() {
	e.state = stateTerminating
	e.lastErr = nil
	e.requested = true
	if !e.terminating {
		e.since = time.Now()
	}
}

// scheduleRetry schedules the next attempt.
func (e *podEviction) scheduleRetry(err error, after time.Duration) {
	if e.terminating { // no eviction is needed, and a forced deletion needs a new power check
		e.state = stateTerminating
		e.method = methodEvict
		e.lastErr = err
		return
	}
	if e.lastErr == nil {
		e.since = time.Now()
	}
	e.state = stateWaiting
	e.lastErr = err
	e.nextAttempt = time.Now().Add(after)
}

func (d *drainer) handleBlockedEviction(eviction *podEviction, err *BlockedError) {
	after := max(d.retryDelay(eviction.tries), time.Duration(err.RetryAfter))
	if d.policy.ruleForNamespace(eviction.pod.Namespace).Action == Delete {
		eviction.method = methodDelete
		after = 0
	}
	eviction.scheduleRetry(err, after)
}
