package kubemodel

import (
	"context"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/kube"
)

// Evict evicts a pod if its budgets allow that, like the API server. Otherwise, the error is a
// [kube.BlockedError] of kind Precondition. With dryRun, nothing is changed.
func (s Store) Evict(ctx context.Context, p kube.PodRef, grace *time.Duration, dryRun bool) error {
	c := s.cluster
	if err := c.simulateEvictionLatency(ctx); err != nil {
		return err
	}

	call := simenv.Call{Op: OpEvict, Host: s.nodeOfPod(p), Name: p.String(), Writes: !dryRun}
	return c.env.RunCall(ctx, call, func(call *simenv.Call) error {
		it, err := c.getPod(p, call.Host)
		if err != nil {
			return err
		}
		if why := c.evictionRefusalReason(it); why != "" {
			return &lifecycle.Error{
				Host: call.Host, Kind: lifecycle.Precondition,
				Err: &kube.BlockedError{Pod: p, Message: why},
			}
		}
		if dryRun {
			return nil
		}

		c.checkPodDeletion(call, it, grace)
		c.updatePod(it, func(p *kube.Pod) {
			p.Conditions = setCondition(p.Conditions, kube.Condition{
				Type: "DisruptionTarget", Status: "True", Reason: "EvictionByEvictionAPI",
				Message: "Eviction API: evicting", Since: c.now(),
			})
		})
		c.deletePod(it, effectiveGracePeriod(it, grace))
		c.runControllers()
		return nil
	})
}

// DeletePod deletes a pod. A grace of 0 removes the pod at once, unless it has finalizers.
func (s Store) DeletePod(ctx context.Context, p kube.PodRef, grace *time.Duration) error {
	c := s.cluster
	call := simenv.Call{Op: OpDeletePod, Host: s.nodeOfPod(p), Name: p.String(), Writes: !s.isDryRun}
	return c.env.RunCall(ctx, call, func(call *simenv.Call) error {
		it, err := c.getPod(p, call.Host)
		if err != nil {
			return err
		}
		if s.isDryRun {
			return nil
		}

		c.checkPodDeletion(call, it, grace)
		c.checkDeletionRespectsBudget(call, it)
		c.deletePod(it, effectiveGracePeriod(it, grace))
		c.runControllers()
		return nil
	})
}

func effectiveGracePeriod(it *item, grace *time.Duration) time.Duration {
	if grace != nil {
		return *grace
	}
	return it.rec.Pod.GracePeriod
}

// getPod returns the pod for a reference, or an error if the API server is down.
func (c *Cluster) getPod(p kube.PodRef, host string) (*item, error) {
	if err := c.checkAPIServerUp(host); err != nil {
		return nil, err
	}
	it := c.pods.findItem(p.Namespace, p.Name)
	if it == nil {
		return nil, lifecycle.Wrap(lifecycle.NotFound.Errorf("pods %q not found", p.Name), host)
	}
	return it, checkUIDPrecondition(p.UID, it.rec.Pod.UID, "pods", p.Name, host)
}

// findPod returns the pod for a reference, or nil. A reference without a UID matches by name.
func (c *Cluster) findPod(p kube.PodRef) *item {
	it := c.pods.findItem(p.Namespace, p.Name)
	if it == nil || !matchesFilter(p.UID, it.rec.Pod.UID) {
		return nil
	}
	return it
}

// nodeOfPod returns the node of a pod, for injected faults and the call log.
func (s Store) nodeOfPod(p kube.PodRef) string {
	s.cluster.env.Lock()
	defer s.cluster.env.Unlock()
	s.cluster.env.RunDueTimers()

	it := s.cluster.findPod(p)
	if it == nil {
		return ""
	}
	return it.rec.Pod.Node
}

// simulateEvictionLatency waits for Config.EvictTime.
func (c *Cluster) simulateEvictionLatency(ctx context.Context) error {
	if c.cfg.EvictTime == 0 {
		return nil
	}
	if err := clock.Sleep(ctx, c.cfg.EvictTime); err != nil {
		return lifecycle.KindOf(err).Errorf("the eviction was not sent: %w", err)
	}
	return nil
}
