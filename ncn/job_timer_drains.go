package ncn

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
)

// This file keeps a Timer from repeating a blocked drain at every call, because each attempt may
// evict the node's other pods for nothing.

// drainRetryDelay is just under a day, so that the call at the same time on the next day retries.
const drainRetryDelay = 23 * time.Hour

// blockedDrain is a drain that PodDisruptionBudgets have kept from finishing.
type blockedDrain struct {
	Ended   time.Time `json:"ended"`
	Budgets []string  `json:"budgets"` // NAMESPACE/NAME
}

// listRecentBlockedDrains returns, by node, the blocked drains of the timer's last job and of
// earlier ones that are not yet due for a retry.
func listRecentBlockedDrains(last job.Status, now time.Time) map[string]blockedDrain {
	drains := map[string]blockedDrain{}
	var f jobFacts
	if decodeKeepingNumbers(last.Facts, &f) == nil && f.Timer != nil {
		maps.Copy(drains, f.Timer.BlockedDrains)
	}
	for _, h := range last.Hosts {
		stuck, isStuck := errors.AsType[*kube.StuckError](h.Err())
		if !isStuck || h.Attempts == 0 {
			continue
		}
		drain := blockedDrain{Ended: h.Ended}
		for _, blocker := range stuck.Blockers {
			drain.Budgets = append(drain.Budgets, listBudgetNames(blocker.Pod, blocker.Budgets)...)
		}
		drain.Budgets = slices.Compact(slices.Sorted(slices.Values(drain.Budgets)))
		drains[h.Name] = drain
	}

	maps.DeleteFunc(drains, func(_ string, d blockedDrain) bool {
		return len(d.Budgets) == 0 || now.Sub(d.Ended).Abs() >= drainRetryDelay
	})
	return drains
}

func listBudgetNames(pod kube.PodRef, budgets []kube.BudgetStatus) (names []string) {
	for _, b := range budgets {
		names = append(names, pod.Namespace+"/"+b.Name)
	}
	return names
}

// checkDrainIsWorthRetrying blocks a node while a PodDisruptionBudget that blocked its recent
// drain is still blocking it.
func (b batch) checkDrainIsWorthRetrying(ctx context.Context, p *planner) error {
	earlier, wasBlocked := b.timer.BlockedDrains[p.facts.Node.Name]
	if !wasBlocked || !p.drains {
		return nil
	}
	prediction, err := p.newNodeComponents().drain.Predict(ctx)
	if err != nil {
		return err
	}
	for _, pod := range prediction.BlockedPods() {
		for _, budget := range listBudgetNames(pod.Pod, pod.Budgets) {
			if slices.Contains(earlier.Budgets, budget) {
				return lifecycle.Precondition.Errorf("%w: PodDisruptionBudget %s does not allow the eviction of %s; "+
					"the next attempt is after %s, or as soon as the budget allows it", errDrainStillBlocked,
					budget, pod.Pod, earlier.Ended.Add(drainRetryDelay).Format(time.RFC3339))
			}
		}
	}
	return nil
}
