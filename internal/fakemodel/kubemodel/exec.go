package kubemodel

import (
	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// The reasons why the API server cannot run a program in a pod that exists.
const (
	ErrNoKubelet   = lifecycle.Sentinel("the kubelet does not respond")
	ErrNoContainer = lifecycle.Sentinel("the pod's container is not running")
)

// IsAPIServerUp reports whether clients can reach the API server.
func (c *Cluster) IsAPIServerUp() bool { return c.checkAPIServerUp("") == nil }

// CheckExec returns ErrNoKubelet, ErrNoContainer or nil. The pod must have no readiness probe,
// because its container is taken to run exactly while it is ready.
func (c *Cluster) CheckExec(p *kube.Pod) error {
	if m := c.machines[p.Node]; m == nil || !m.kubelet {
		return ErrNoKubelet
	}
	if p.Phase != kube.Running || !hasReadyCondition(p.Conditions) {
		return ErrNoContainer
	}
	return nil
}

// CheckExec is [Cluster.CheckExec] for HTTP servers.
func (s Store) CheckExec(p *kube.Pod) error {
	s.cluster.env.Lock()
	defer s.cluster.env.Unlock()
	return s.cluster.CheckExec(p)
}
