package kube

import (
	"fmt"
	"strings"
)

// BudgetView is the current state of a disruption budget.
type BudgetView struct {
	Name     string `json:"name"`
	Allowed  int    `json:"allowed"`  // disruptions
	Healthy  int    `json:"healthy"`  // pods
	Desired  int    `json:"desired"`  // minimum of healthy pods
	Expected int    `json:"expected"` // pods
	// Never reports that the budget allows no disruption even when all its pods are healthy. A drain waits all the same:
	// operators such as Longhorn and CloudNativePG lift their budgets when they see the cordon.
	Never bool `json:"never,omitempty"`
}

func (b Budget) view() BudgetView {
	return BudgetView{
		Name: b.Name, Allowed: b.Allowed, Healthy: b.Healthy, Desired: b.Desired, Expected: b.Expected,
		Never: b.Desired >= b.Expected,
	}
}

// String returns the budget's numbers in words.
func (b BudgetView) String() string {
	if b.Never {
		return fmt.Sprintf("budget %s never allows a disruption: it needs %d healthy of %d pods", b.Name, b.Desired, b.Expected)
	}
	return fmt.Sprintf("budget %s allows %d now: it needs %d healthy of %d pods and has %d", b.Name, b.Allowed, b.Desired, b.Expected, b.Healthy)
}

// covering returns the budgets that the server checks before it evicts the pod. For a pod that is pending or has finished, the
// server checks none (pods/eviction).
func covering(budgets []Budget, pod Pod) []Budget {
	if pod.Finished() || pod.Phase == Pending {
		return nil
	}
	var list []Budget
	for _, b := range budgets {
		if b.Namespace == pod.Namespace && b.Selector.Matches(pod.Labels) {
			list = append(list, b)
		}
	}
	return list
}

// counts reports whether evicting the pod uses one of the disruptions that the budget allows. A pod that is not ready uses none
// while enough others are ready, or if the budget's unhealthyPodEvictionPolicy is AlwaysAllow.
func (b Budget) counts(pod Pod) bool {
	ready, _ := pod.Ready()
	return ready || !b.UnhealthyAlways && (b.Healthy < b.Desired || b.Desired == 0)
}

func views(budgets []Budget) []BudgetView {
	var list []BudgetView
	for _, b := range budgets {
		list = append(list, b.view())
	}
	return list
}

// overlap describes the problem when several budgets cover one pod.
func overlap(budgets []BudgetView) string {
	var names []string
	for _, b := range budgets {
		names = append(names, b.Name)
	}
	return fmt.Sprintf("budgets %s cover the same pod, so the server refuses every eviction: change their selectors", strings.Join(names, " and "))
}

// hint tells what to do about a budget that never allows a disruption.
func (b BudgetView) hint() string {
	if b.Never {
		return b.String() + "; change the budget, add replicas, or give the namespace the rule delete with a reason"
	}
	return b.String()
}
