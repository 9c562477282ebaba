package kubemodel

import "github.com/ncnkit/lifecycle/internal/fakemodel/simenv"

// WorkloadAvailability returns the availability of each workload with that name. There may be one
// of each kind.
func (c *Cluster) WorkloadAvailability(namespace, name string) (all []simenv.Availability) {
	for _, w := range c.workloads {
		if w.Namespace == namespace && w.Name == name {
			all = append(all, w.availability)
		}
	}
	return all
}

// HandleContainerLoss records that a machine's containers have died with its system. Their pods
// stay Ready in the API for a while, but serve nobody.
func (c *Cluster) HandleContainerLoss(name string) {
	c.machines[name].hasLostContainers = true
	for _, it := range c.podsByNode[name] {
		c.updateAvailability(it)
	}
}

// updateAvailability must be called after each change of a pod. A terminating pod does not count,
// because its endpoint is no longer ready (Kubernetes, "EndpointSlices", section "Conditions").
func (c *Cluster) updateAvailability(it *item) {
	w, pod := it.workload, it.rec.Pod
	if w == nil {
		return
	}

	m := c.machines[pod.Node]
	isAlive := m == nil || !m.hasLostContainers
	isServing := isAlive && isActivePod(pod) && hasReadyCondition(pod.Conditions) && c.isStored(it)
	switch {
	case isServing && !it.isServing:
		w.servingPods++
	case !isServing && it.isServing:
		w.servingPods--
	}
	it.isServing = isServing
	w.availability.Set(w.servingPods > 0, c.now())
}
