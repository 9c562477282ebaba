package kubemodel

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ncnkit/lifecycle/internal/fakemodel/labelsel"
	"github.com/ncnkit/lifecycle/kube"
)

func (c *Cluster) addBudget(b kube.PodDisruptionBudget) {
	it := c.insertRecord(c.budgets, &record{AnyObject: AnyObject{Budget: &b}})
	c.queueBudgetUpdate(it)
}

// updateBudgetStatus simulates the disruption controller, which updates the status of a budget. The
// controllers run directly after each change, so each eviction sees the effect of the earlier ones,
// and the status needs no list of disrupted pods.
func (c *Cluster) updateBudgetStatus(it *item) {
	if !c.isStored(it) {
		return
	}

	b := *it.rec.Budget
	b.Expected, b.Healthy, b.Desired = c.countBudgetPods(&b)
	b.Allowed = max(0, b.Healthy-b.Desired)
	if b.Expected == 0 {
		b.Allowed = 0
	}

	old := it.rec.Budget
	if b.Expected == old.Expected && b.Healthy == old.Healthy && b.Desired == old.Desired && b.Allowed == old.Allowed {
		return
	}
	c.storeNewVersion(it, &record{
		AnyObject: AnyObject{Group: it.rec.Group, Version: it.rec.Version, Resource: it.rec.Resource, Budget: &b},
	})
}

// countBudgetPods returns a budget's numbers of expected, healthy and required pods. Percentages
// are of the pods that the controllers want, and are rounded up. Pods without a controller are not
// counted there.
func (c *Cluster) countBudgetPods(b *kube.PodDisruptionBudget) (expected, healthy, desired int) {
	pods, wanted := 0, 0
	var owners []*workload
	for _, it := range c.pods.inNamespace(b.Namespace) {
		p := it.rec.Pod
		if !labelsel.Matches(b.Selector, p.Labels) {
			continue
		}
		pods++
		if p.Deleting.IsZero() && hasReadyCondition(p.Conditions) {
			healthy++
		}
		if it.workload != nil && !slices.Contains(owners, it.workload) {
			owners = append(owners, it.workload)
			wanted += it.workload.desiredReplicas()
		}
	}

	switch {
	case b.MaxUnavailable != "":
		return wanted, healthy, max(0, wanted-parseIntOrPercent(b.MaxUnavailable, wanted))
	case strings.HasSuffix(b.MinAvailable, "%"):
		return wanted, healthy, parseIntOrPercent(b.MinAvailable, wanted)
	}
	return pods, healthy, parseIntOrPercent(b.MinAvailable, pods)
}

func (w *workload) desiredReplicas() int {
	if w.isPerNode() {
		return len(w.pods)
	}
	return w.Replicas
}

// parseIntOrPercent parses a number, or a percentage of n.
func parseIntOrPercent(text string, n int) int {
	if percent, ok := strings.CutSuffix(text, "%"); ok {
		p, _ := strconv.Atoi(percent)
		return (n*p + 99) / 100
	}
	v, _ := strconv.Atoi(text)
	return v
}

// The API server's messages for an eviction that budgets forbid.
const (
	multipleBudgetsMessage = "This pod has more than one PodDisruptionBudget, which the eviction subresource does " +
		"not support."
	budgetViolationMessage = "Cannot evict pod as it would violate the pod's disruption budget."
	budgetCauseFormat      = "The disruption budget %s needs %d healthy pods and has %d currently"
)

// evictionRefusalReason returns why the pod's budgets forbid its eviction, or ""
// (pkg/registry/core/pod/storage/eviction.go).
func (c *Cluster) evictionRefusalReason(it *item) string {
	p := it.rec.Pod
	if !p.Deleting.IsZero() || p.IsFinished() || p.Phase == kube.Pending {
		return ""
	}

	var found *kube.PodDisruptionBudget
	for _, b := range c.budgets.inNamespace(it.namespace) {
		if !labelsel.Matches(b.rec.Budget.Selector, p.Labels) {
			continue
		}
		if found != nil {
			return multipleBudgetsMessage
		}
		found = b.rec.Budget
	}
	if found == nil || found.Allowed > 0 {
		return ""
	}

	hasEnoughHealthyPods := found.Desired > 0 && found.Healthy >= found.Desired
	mayEvictUnhealthy := found.AlwaysEvictUnhealthy || hasEnoughHealthyPods
	if !hasReadyCondition(p.Conditions) && mayEvictUnhealthy {
		return ""
	}
	return budgetViolationMessage + " " + fmt.Sprintf(budgetCauseFormat, found.Name, found.Desired, found.Healthy)
}
