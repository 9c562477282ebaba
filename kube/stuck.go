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

// StuckError is the cause of a Timeout or Canceled error of [Drain]. It names the pods that were left on the node, and why.
type StuckError struct {
	Node     string
	Blockers []Blocker
	At       time.Time // time of the observation
}

// Error names every pod, with its controller, the reason, and since when.
func (e *StuckError) Error() string {
	if len(e.Blockers) == 0 {
		return "all pods seem to be gone, but no live list has confirmed that"
	}
	var text []string
	for _, b := range e.Blockers {
		text = append(text, fmt.Sprintf("%s, for %v", b, e.At.Sub(b.Since).Round(time.Second)))
	}
	left := "1 pod is left"
	if n := len(e.Blockers); n != 1 {
		left = fmt.Sprintf("%d pods are left", n)
	}
	return left + ": " + strings.Join(text, "; ")
}

// stuck returns the error of a drain whose context has ended.
func (d *drain) stuck(ctx context.Context) error {
	e := &StuckError{Node: d.node, At: time.Now()}
	for _, t := range d.order {
		b, _ := d.blocker(t)
		e.Blockers = append(e.Blockers, b)
	}
	kind := lifecycle.KindOf(ctx.Err())
	if kind == lifecycle.Timeout {
		return lifecycle.Errorf(kind, "", "", "the node was not empty in time: %w", e)
	}
	return lifecycle.Errorf(kind, "", "", "stopped before the node was empty (%w): %w", ctx.Err(), e)
}

// blocker describes what a pod waits for, and reports whether it blocks the drain.
func (d *drain) blocker(t *target) (b Blocker, stuck bool) {
	b = Blocker{Pod: t.pod.Ref(), Owner: controller(t.pod), Since: t.since}
	blocked := (*BlockedError)(nil)
	switch {
	case t.state == absent:
		b.Why = "the pod seems to be gone, but no live list has confirmed that"
	case t.state == held:
		b.Why, stuck = t.refuse.Error(), true
	case t.state == leaving:
		b.Why, stuck = d.whyLeaving(t)
	case t.refuse == nil:
		b.Why = "the pod waits for its eviction"
	case errors.As(t.refuse, &blocked):
		b.Why, b.Budgets = d.whyBlocked(t, blocked)
		stuck = true
	default:
		b.Why, stuck = "the pod cannot be evicted: "+t.refuse.Error(), true
	}
	return b, stuck
}

func (d *drain) whyBlocked(t *target, refusal *BlockedError) (string, []BudgetView) {
	known, ok := d.budgets[t.pod.Namespace]
	if !ok {
		return "the eviction is refused: " + refusal.Message, nil
	}
	list := views(covering(known.list, t.pod))
	switch {
	case known.err != nil:
		return fmt.Sprintf("the eviction is refused: %s (the budgets cannot be read: %v)", refusal.Message, known.err), list
	case len(list) > 1:
		return overlap(list), list
	case len(list) == 1:
		return list[0].hint(), list
	}
	return "the eviction is refused: " + refusal.Message, nil
}

func (d *drain) whyLeaving(t *target) (why string, stuck bool) {
	grace := d.graceOf(t)
	late := time.Since(t.since) > grace+extraGrace
	switch {
	case !t.ending && t.refuse != nil:
		return "the eviction was not answered, and no live list has shown its effect: " + t.refuse.Error(), late
	case !late:
		return fmt.Sprintf("the pod is ending, within its grace period of %v", grace), false
	case len(t.pod.Finalizers) > 0:
		return fmt.Sprintf("the pod's finalizers are not done (%s): find out what they wait for", strings.Join(t.pod.Finalizers, ", ")), true
	case d.notReady != "" && d.unproven == nil:
		return "the machine is off, and the pod is about to be removed", true
	case d.notReady != "":
		return fmt.Sprintf("the node's kubelet cannot confirm that the pod has ended (%s), and %v", d.notReady, d.unproven), true
	}
	return fmt.Sprintf("the pod has not ended, although its grace period of %v is over: check its containers and the node's kubelet", grace), true
}

// graceOf returns the pod's grace period.
func (d *drain) graceOf(t *target) time.Duration {
	if g := d.policy.grace(); g != nil && t.asked {
		return *g
	}
	return t.pod.Grace
}

// round reads state that has no watch, once per polling interval.
func (d *drain) round(ctx context.Context) {
	if ctx.Err() != nil {
		return // reads would fail because of ctx
	}
	d.readBudgets(ctx)
	d.readNode(ctx)
	d.dropStranded(ctx)
	d.tell(ctx)
}

// budgetList is the last read of a namespace's budgets.
type budgetList struct {
	list []Budget
	err  error
}

// readBudgets reads the budgets of namespaces with blocked pods, and schedules as many evictions as the budgets allow now.
func (d *drain) readBudgets(ctx context.Context) {
	blocked := map[string][]*target{}
	for _, t := range d.order {
		if t.state == waiting && errors.As(t.refuse, new(*BlockedError)) {
			blocked[t.pod.Namespace] = append(blocked[t.pod.Namespace], t)
		}
	}
	for _, ns := range sortedKeys(blocked) {
		list, err := ask(ctx, func(ctx context.Context) ([]Budget, error) { return d.api.Budgets(ctx, ns) })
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
		giveTurns(list, blocked[ns])
	}
}

func giveTurns(budgets []Budget, blocked []*target) {
	allowed := map[string]int{}
	for _, b := range budgets {
		allowed[b.Name] = b.Allowed
	}
	for _, t := range blocked {
		cover := covering(budgets, t.pod)
		switch {
		case len(cover) > 1:
			continue
		case len(cover) == 1 && cover[0].counts(t.pod):
			if allowed[cover[0].Name] < 1 {
				continue
			}
			allowed[cover[0].Name]--
		}
		t.due = time.Time{}
	}
}

// readNode checks, when pods do not end, whether the node's kubelet is still alive. If it is not, and the machine is proven to be
// off, the pods are removed by force.
func (d *drain) readNode(ctx context.Context) {
	var ending []*target
	late := false
	for _, t := range d.order {
		if t.state == leaving && t.ending && t.how != removeNow && time.Since(t.since) >= d.poll {
			ending = append(ending, t)
			late = late || time.Since(t.since) > d.graceOf(t)+extraGrace
		}
	}
	if len(ending) == 0 || !late && d.proof == nil {
		return
	}
	n, found, err := registered(ctx, d.api, d.node)
	if err != nil {
		return
	}
	ready, why := n.Ready()
	if !found {
		ready, why = false, "the Node was deleted"
	}
	d.notReady = ""
	if ready {
		return
	}
	d.notReady = why
	if d.unproven = unproven(ctx, d.options); d.unproven != nil {
		return
	}
	d.provenAt = time.Now()
	for _, t := range ending {
		t.state, t.how, t.due, t.refuse = waiting, removeNow, time.Time{}, nil
	}
}

// dropStranded stops waiting for stranded pods.
func (d *drain) dropStranded(ctx context.Context) {
	overdue := slices.DeleteFunc(slices.Clone(d.order), func(t *target) bool {
		return t.state != leaving || !d.isStranded(t.pod, Node{})
	})
	if len(overdue) == 0 {
		return
	}
	n, _, err := registered(ctx, d.api, d.node)
	if err != nil {
		return
	}
	for _, t := range overdue {
		if d.isStranded(t.pod, n) {
			d.gone(t.pod.UID)
			d.stay[t.pod.UID] = true
			d.total--
		}
	}
}
