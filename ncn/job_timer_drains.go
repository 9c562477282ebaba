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
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
)

// This file keeps a Timer from repeating a blocked drain at every call, because each attempt may
// evict the node's other pods for nothing.

// drainRetryDelay is just under a day, so that the call at the same time on the next day retries.
const drainRetryDelay = 23 * time.Hour

// blockedDrain is a drain that gave up, and what kept it from finishing.
type blockedDrain struct {
	Ended   time.Time `json:"ended"`
	Budgets []string  `json:"budgets,omitempty"` // NAMESPACE/NAME
	Pods    []string  `json:"pods,omitempty"`    // UIDs of the pods that remained for other reasons
	// WasProtected is true if the drain timed out waiting for Pods to finish their work.
	WasProtected bool `json:"wasProtected,omitempty"`
	// AfterEvictions is true if the pods had left, but the node did not become ready to go down.
	AfterEvictions bool `json:"afterEvictions,omitempty"`
}

// newBlockedDrain returns the blockers of the host's last drain, if it has any.
func newBlockedDrain(h job.HostStatus) blockedDrain {
	drain := blockedDrain{Ended: h.Ended, AfterEvictions: errors.Is(h.Err(), gate.ErrSafeToStopTimedOut)}
	stuck, isStuck := errors.AsType[*kube.StuckError](h.Err())
	if !isStuck {
		return drain
	}

	hasTimedOut := errors.Is(h.Err(), kubenode.ErrDrainTimedOut) // an interrupted drain lists ordinary pods too
	drain.WasProtected = hasTimedOut && errors.Is(h.Err(), kubenode.ErrDrainBlocked)
	for _, blocker := range stuck.Blockers {
		if len(blocker.Budgets) > 0 {
			drain.Budgets = append(drain.Budgets, listBudgetNames(blocker.Pod, blocker.Budgets)...)
		} else if hasTimedOut {
			drain.Pods = append(drain.Pods, blocker.Pod.UID)
		}
	}
	drain.Budgets = slices.Compact(slices.Sorted(slices.Values(drain.Budgets)))
	return drain
}

func (d blockedDrain) hasBlockers() bool { return len(d.Budgets)+len(d.Pods) > 0 || d.AfterEvictions }

// listRecentBlockedDrains returns, by node, the blocked drains of the timer's last job and of
// earlier ones that are not yet due for a retry.
func listRecentBlockedDrains(last job.Status, now time.Time) map[string]blockedDrain {
	drains := map[string]blockedDrain{}
	var f jobFacts
	if decodeKeepingNumbers(last.Facts, &f) == nil && f.Timer != nil {
		maps.Copy(drains, f.Timer.BlockedDrains)
	}
	for _, h := range last.Hosts {
		if drain := newBlockedDrain(h); h.Attempts > 0 && drain.hasBlockers() {
			drains[h.Name] = drain
		}
	}

	maps.DeleteFunc(drains, func(_ string, d blockedDrain) bool { return now.Sub(d.Ended).Abs() >= drainRetryDelay })
	return drains
}

func listBudgetNames(pod kube.PodRef, budgets []kube.BudgetStatus) (names []string) {
	for _, b := range budgets {
		names = append(names, pod.Namespace+"/"+b.Name)
	}
	return names
}

// checkDrainIsWorthRetrying blocks a node while a PodDisruptionBudget, a pod or a volume that
// blocked its recent drain may still be in the way.
func (b batch) checkDrainIsWorthRetrying(ctx context.Context, p *planner) error {
	earlier, wasBlocked := b.timer.BlockedDrains[p.facts.Node.Name]
	if !wasBlocked || !p.drains {
		return nil
	}
	drain := p.newNodeComponents().drain
	prediction, err := drain.Predict(ctx)
	if err != nil {
		return err
	}

	nextAttempt := earlier.Ended.Add(drainRetryDelay).Format(time.RFC3339)
	for _, pod := range prediction.BlockedPods() {
		for _, budget := range listBudgetNames(pod.Pod, pod.Budgets) {
			if earlier.AfterEvictions || slices.Contains(earlier.Budgets, budget) {
				return lifecycle.Precondition.Errorf("%w: PodDisruptionBudget %s does not allow the eviction of %s; "+
					"the next attempt is after %s, or as soon as the budget allows it", errDrainStillBlocked,
					budget, pod.Pod, nextAttempt)
			}
		}
	}
	for _, pod := range prediction.RemainingPods() {
		isDone := earlier.WasProtected && !pod.Protected // a Job keeps its finished pods
		if slices.Contains(earlier.Pods, pod.Pod.UID) && !isDone {
			return lifecycle.Precondition.Errorf("%w: the last attempt timed out waiting for pod %s; "+
				"the next attempt is after %s, or as soon as that pod has ended", errDrainStillBlocked,
				pod.Pod, nextAttempt)
		}
	}
	if !earlier.AfterEvictions {
		return nil
	}

	// Only another drain could show whether a volume would now detach.
	volumes, err := drain.AttachedVolumes(ctx)
	if err != nil {
		return err
	}
	if len(volumes) > 0 {
		return lifecycle.Precondition.Errorf("%w: the last attempt timed out after the evictions, and volume %s "+
			"is attached to the node; the next attempt is after %s", errDrainStillBlocked, volumes[0], nextAttempt)
	}
	return nil
}
