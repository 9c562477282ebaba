package kube

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// extraGrace is added to a pod's grace period before the pod counts as a blocker.
const extraGrace = 30 * time.Second

// StuckError lists the pods that kept a [Drain] from completing, and why. Drain wraps it in a
// Timeout, Canceled or Precondition error.
type StuckError struct {
	Node     string    `json:"node"`
	Blockers []Blocker `json:"blockers"`
	Time     time.Time `json:"time"` // time of the observation
}

// ErrorType implements [lifecycle.DurableError].
func (*StuckError) ErrorType() string { return "kube.StuckError" }

// Error lists every pod with its controller, the reason, and how long it has blocked the drain.
func (e *StuckError) Error() string {
	if len(e.Blockers) == 0 {
		return "all pods appear to be gone, but the API server has not confirmed it"
	}
	var text []string
	for _, b := range e.Blockers {
		text = append(text, fmt.Sprintf("%s (waited %v)", b, e.Time.Sub(b.Since).Round(time.Second)))
	}
	remaining := "1 pod remains"
	if n := len(e.Blockers); n != 1 {
		remaining = fmt.Sprintf("%d pods remain", n)
	}
	return remaining + ": " + strings.Join(text, "; ")
}

// remainingPodsError returns the error of a drain whose context has ended.
func (d *drainer) remainingPodsError(ctx context.Context) error {
	e := &StuckError{Node: d.node, Time: time.Now()}
	for _, t := range d.order {
		if b, stuck := d.describeBlocker(t); stuck || len(d.holds) == 0 {
			e.Blockers = append(e.Blockers, b)
		}
	}

	kind := lifecycle.KindOf(ctx.Err())
	if kind == lifecycle.Timeout {
		if err := d.checkNotBlocked(0); err != nil {
			return err
		}
		return kind.Errorf("timed out waiting for pods to leave the node: %w", e)
	}
	return kind.Errorf("stopped before the drain finished (%w): %w", ctx.Err(), e)
}

// describeBlocker describes what a pod is waiting for and reports whether the pod blocks the
// drain.
func (d *drainer) describeBlocker(t *podEviction) (b Blocker, stuck bool) {
	b = Blocker{Pod: t.pod.Ref(), Owner: controllerName(t.pod), Since: t.since}
	blocked := (*BlockedError)(nil)
	switch {
	case d.holds[t] != nil:
		b.Reason, b.Budgets = d.holds[t].explain()
		stuck = true
	case t.state == stateMaybeGone:
		b.Reason = "the pod appears to be gone, but the API server has not confirmed it"
	case t.state == stateRefused:
		b.Reason, stuck = t.lastErr.Error(), true
	case t.state == stateTerminating:
		b.Reason, stuck = d.explainTerminatingPod(t)
	case t.lastErr == nil:
		b.Reason = "the pod is waiting to be evicted"
	case errors.As(t.lastErr, &blocked):
		b.Reason, b.Budgets = d.explainBlockedEviction(t, blocked)
		stuck = true
	default:
		b.Reason, stuck = "the pod cannot be evicted: "+t.lastErr.Error(), true
	}
	return b, stuck
}

func (d *drainer) explainBlockedEviction(t *podEviction, blocked *BlockedError) (string, []BudgetStatus) {
	known, ok := d.budgets[t.pod.Namespace]
	if !ok {
		return "the eviction was refused: " + blocked.Message, nil
	}
	list := toBudgetStatuses(budgetsForPod(known.list, t.pod))
	switch {
	case known.err != nil:
		return fmt.Sprintf("the eviction was refused: %s (cannot read PodDisruptionBudgets: %v)", blocked.Message,
			known.err), list
	case len(list) > 1:
		return describeOverlappingBudgets(list), list
	case len(list) == 1 && list[0].Allowed < 1: // otherwise the cause is elsewhere, such as in a webhook
		return list[0].describeWithAdvice(), list
	}
	return "the eviction was refused: " + blocked.Message, nil
}

func (d *drainer) explainTerminatingPod(t *podEviction) (reason string, stuck bool) {
	grace := d.gracePeriodOf(t)
	overdue := time.Since(t.since) > grace+extraGrace
	switch {
	case !t.terminating && t.lastErr != nil:
		return "the eviction got no response, and the pod is not terminating yet: " + t.lastErr.Error(), overdue
	case !overdue:
		return fmt.Sprintf("the pod is terminating, within its grace period of %v", grace), false
	case len(t.pod.Finalizers) > 0:
		return explainOverduePod(t.pod, grace), true
	case d.notReady != "" && d.powerOffErr == nil:
		return "the machine is off, so the pod will be force-deleted", true
	case d.notReady != "":
		return fmt.Sprintf("the node's kubelet cannot confirm that the pod has terminated (%s), and %v", d.notReady,
			d.powerOffErr), true
	}
	return explainOverduePod(t.pod, grace), true
}

// explainOverduePod returns what to check for a pod that is still terminating after its grace
// period.
func explainOverduePod(pod Pod, grace time.Duration) string {
	if len(pod.Finalizers) > 0 {
		return fmt.Sprintf("the pod is waiting for its finalizers (%s): check the controllers that handle them",
			strings.Join(pod.Finalizers, ", "))
	}
	return fmt.Sprintf("the pod is still terminating after its grace period of %v: check its containers and the "+
		"node's kubelet", grace)
}

// gracePeriodOf returns the pod's grace period.
func (d *drainer) gracePeriodOf(t *podEviction) time.Duration {
	if g := d.policy.gracePeriodOverride(); g != nil && t.requested {
		return *g
	}
	return t.pod.GracePeriod
}

// recheckBlockersAndReport polls the state that is not watched and reports progress. It runs once
// per polling interval.
func (d *drainer) recheckBlockersAndReport(ctx context.Context) {
	if ctx.Err() != nil {
		return // reads would fail because of ctx
	}
	d.retryEvictionsBudgetsAllow(ctx)
	d.scheduleForceDeleteIfOff(ctx)
	d.skipStrandedPods(ctx)
	d.reportProgress(ctx)
}

// budgetList is the result of the last read of a namespace's PodDisruptionBudgets.
type budgetList struct {
	list []PodDisruptionBudget
	err  error
}

func (d *drainer) readBudgets(ctx context.Context, namespace string) ([]PodDisruptionBudget, error) {
	return callWithTimeout(
		ctx,
		func(ctx context.Context) ([]PodDisruptionBudget, error) { return d.api.Budgets(ctx, namespace) },
	)
}

// retryEvictionsBudgetsAllow reads the budgets of namespaces with blocked pods and schedules as
// many evictions as the budgets allow now.
func (d *drainer) retryEvictionsBudgetsAllow(ctx context.Context) {
	blocked := map[string][]*podEviction{}
	for _, t := range d.order {
		if t.state == stateWaiting && errors.As(t.lastErr, new(*BlockedError)) {
			blocked[t.pod.Namespace] = append(blocked[t.pod.Namespace], t)
		}
	}

	for _, ns := range sortedKeys(blocked) {
		list, err := d.readBudgets(ctx, ns)
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			d.budgets[ns] = budgetList{d.budgets[ns].list, err}
			if lifecycle.KindOf(err).Temporary() {
				return
			}
			continue
		}
		d.budgets[ns] = budgetList{list: list}
		clearBackoffWithinBudget(list, blocked[ns])
	}
}

func clearBackoffWithinBudget(budgets []PodDisruptionBudget, blocked []*podEviction) {
	allowed := map[string]int{}
	for _, b := range budgets {
		allowed[b.Name] = b.Allowed
	}

	for _, t := range blocked {
		covering := budgetsForPod(budgets, t.pod)
		switch {
		case len(covering) > 1:
			continue
		case len(covering) == 1 && covering[0].evictionCountsAgainstBudget(t.pod):
			if allowed[covering[0].Name] < 1 {
				continue
			}
			allowed[covering[0].Name]--
		}
		t.nextAttempt = time.Time{}
	}
}

// scheduleForceDeleteIfOff checks the node's readiness when pods are slow to terminate. If the node
// is not ready and the machine is confirmed to be off, it schedules those pods for forced deletion.
func (d *drainer) scheduleForceDeleteIfOff(ctx context.Context) {
	var terminating []*podEviction
	anyOverdue := false
	for _, t := range d.order {
		if t.state == stateTerminating && t.terminating && t.method != methodForceDelete &&
			time.Since(t.since) >= d.poll {
			terminating = append(terminating, t)
			anyOverdue = anyOverdue || time.Since(t.since) > d.gracePeriodOf(t)+extraGrace
		}
	}
	if len(terminating) == 0 {
		return
	}
	if !anyOverdue && d.isOff == nil {
		return
	}

	n, found, err := lookupNode(ctx, d.api, d.node)
	if err != nil {
		return
	}
	ready, reason := n.Ready()
	if !found {
		ready, reason = false, "the Node was deleted"
	}
	d.notReady = ""
	if ready {
		return
	}
	d.notReady = reason

	d.powerOffErr = verifyPoweredOff(ctx, d.options)
	if d.powerOffErr != nil {
		return
	}
	d.verifiedAt = time.Now()
	for _, t := range terminating {
		t.state, t.method, t.nextAttempt, t.lastErr = stateWaiting, methodForceDelete, time.Time{}, nil
	}
}

// skipStrandedPods stops waiting for stranded pods.
func (d *drainer) skipStrandedPods(ctx context.Context) {
	overdue := slices.DeleteFunc(slices.Clone(d.order), func(t *podEviction) bool {
		return t.state != stateTerminating || !d.shouldSkipStrandedPod(t.pod, Node{})
	})
	if len(overdue) == 0 {
		return
	}

	n, _, err := lookupNode(ctx, d.api, d.node)
	if err != nil {
		return
	}
	for _, t := range overdue {
		if d.shouldSkipStrandedPod(t.pod, n) {
			d.untrackPod(t.pod.UID)
			d.skipped[t.pod.UID] = true
			d.total--
		}
	}
}
