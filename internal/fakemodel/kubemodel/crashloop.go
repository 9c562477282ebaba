package kubemodel

import (
	"time"

	"github.com/ncnkit/lifecycle/kube"
)

// The kubelet restarts a crashed container at once, and then backs off exponentially (Kubernetes,
// "Pod Lifecycle", container restart policy).
const (
	initialBackOff = 10 * time.Second
	maxBackOff     = 5 * time.Minute
)

// crashLoop is the state of a pod that keeps crashing. The pod has no readiness probe, so it is
// ready from each start until the next crash.
type crashLoop struct {
	lifetime time.Duration
	backOff  time.Duration // before the next restart
}

// SetCrashLoop implements [memkube.Admin].
func (a Admin) SetCrashLoop(p kube.PodRef, lifetime time.Duration) {
	a.withPod(p, func(c *Cluster, it *item) {
		it.crashLoop = nil
		if lifetime > 0 {
			it.crashLoop = &crashLoop{lifetime: lifetime}
		}
		if hasReadyCondition(it.rec.Pod.Conditions) {
			c.scheduleCrash(it)
		}
	})
}

// scheduleCrash lets a pod that has just started crash, if it is in a crash loop.
func (c *Cluster) scheduleCrash(it *item) {
	loop, start := it.crashLoop, it.started
	if loop == nil {
		return
	}

	isRunning := func() bool {
		return c.isStored(it) && it.started == start && c.podHasRunningKubelet(it) && it.rec.Pod.Deleting.IsZero()
	}
	restart := func() {
		if isRunning() {
			c.countRestart(it)
			c.markPodReady(it)
		}
	}

	c.scheduleAfter(loop.lifetime, func() {
		if !isRunning() || it.crashLoop != loop {
			return
		}
		c.markPodNotReady(it, "ContainersNotReady", "containers are not ready")
		c.scheduleAfter(c.scaleByPace(loop.backOff), restart)
		loop.backOff = min(max(2*loop.backOff, initialBackOff), maxBackOff)
	})
}

// noteRebootOfNode counts the restart of a pod's containers. The kubelet keeps its back-off only in
// memory, and that restart is its first (observed with Kubernetes 1.34).
func (c *Cluster) noteRebootOfNode(it *item) {
	if it.rec.Pod.Phase == kube.Running {
		c.countRestart(it)
		if c.hasKubeletSince(it, 29) {
			lost := sandboxCondition("False", c.now())
			c.updatePod(it, func(p *kube.Pod) { p.Conditions = setCondition(p.Conditions, lost) })
		}
	}
	if it.crashLoop != nil {
		it.crashLoop.backOff = initialBackOff
	}
}

func (c *Cluster) countRestart(it *item) {
	c.updatePod(it, func(p *kube.Pod) {
		p.Restarts++
		p.Restarted = c.now()
	})
}
