package gate

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/kubelease"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// IsBack returns a [Blocker] unless the node works now: the machine answers, Kubernetes has it
// ready on this boot, and etcd or Ceph is healthy with it. Cordons are ignored. After an action on
// the node, call WaitBackInService instead.
func (c Cluster) IsBack(ctx context.Context, node lifecycle.Node) error {
	m, why := c.probeNode(ctx, node)
	if why != "" {
		return newTemporaryBlocker("%s", why)
	}
	return c.checkNodeHealthy(ctx, node, m)
}

// WaitNodeStablyUp waits until the node answers, and has stayed on one boot for MinUptime.
func (c Cluster) WaitNodeStablyUp(ctx context.Context, node lifecycle.Node, timeout time.Duration) error {
	var boot bootWatch
	return c.WaitUntilUnblocked(ctx, node.Name+" to be up", timeout, func(ctx context.Context) error {
		if _, err := boot.observeBoot(ctx, c, node); err != nil {
			return err
		}
		return boot.checkMinUptime(c.MinUptime)
	})
}

// WaitBackInService waits until IsBack holds, the node has stayed on one boot for MinUptime, and
// its kubelet has sent a heartbeat that is newer than the call. No clocks of two machines are
// compared.
func (c Cluster) WaitBackInService(ctx context.Context, node lifecycle.Node, up *Uptime, timeout time.Duration) error {
	boot := up.take(ctx)
	return c.WaitUntilUnblocked(ctx, node.Name+" to be back in service", timeout, func(ctx context.Context) error {
		m, err := boot.observeBoot(ctx, c, node)
		if err == nil && node.Role != lifecycle.Storage {
			err = boot.checkNewKubeletHeartbeat(ctx, c.Kube, node.Name)
		}
		if err == nil {
			err = boot.checkMinUptime(c.MinUptime)
		}
		if err != nil {
			return err
		}
		return c.checkNodeHealthy(ctx, node, m)
	})
}

// bootWatch has the first observations of one boot of a node.
type bootWatch struct {
	id        string
	since     time.Time
	heartbeat time.Time
}

// observeBoot probes the node, and starts over when the node is down or on another boot.
func (b *bootWatch) observeBoot(ctx context.Context, c Cluster, node lifecycle.Node) (Machine, error) {
	m, why := c.probeNode(ctx, node)
	if why != "" {
		*b = bootWatch{}
		return m, newTemporaryBlocker("%s", why)
	}
	if m.BootID != b.id {
		*b = bootWatch{id: m.BootID, since: time.Now()}
	}
	return m, nil
}

func (b *bootWatch) checkMinUptime(steady time.Duration) error {
	if time.Since(b.since) < steady {
		return newTemporaryBlocker("the node answers, and must stay up for %v", steady.Round(time.Millisecond))
	}
	return nil
}

func (b *bootWatch) checkNewKubeletHeartbeat(ctx context.Context, api kube.API, node string) error {
	last, err := kubelease.LastHeartbeat(ctx, api, node)
	if err != nil && !errors.Is(err, lifecycle.NotFound) {
		return err
	}
	if b.heartbeat.IsZero() {
		b.heartbeat = last
	}
	if last.IsZero() || last.Equal(b.heartbeat) {
		return newTemporaryBlocker("the kubelet has sent no new heartbeat")
	}
	return nil
}

func (c Cluster) checkNodeHealthy(ctx context.Context, node lifecycle.Node, m Machine) error {
	if node.Role == lifecycle.Storage {
		return c.checkCephHealthy(ctx, node)
	}
	return c.checkKubeNodeReady(ctx, node, m)
}

func (c Cluster) checkKubeNodeReady(ctx context.Context, node lifecycle.Node, m Machine) error {
	n, err := c.Kube.Node(ctx, node.Name)
	switch ready, why := n.Ready(); {
	case errors.Is(err, lifecycle.NotFound):
		return newTemporaryBlocker("not in Kubernetes")
	case err != nil:
		return err
	case n.BootID != m.BootID:
		return newTemporaryBlocker(staleKubelet)
	case !ready:
		return newTemporaryBlocker("%s", why)
	case node.Role == lifecycle.Master:
		return c.checkEtcdMemberHealthy(ctx, node)
	}
	return nil
}

func (c Cluster) checkCephHealthy(ctx context.Context, node lifecycle.Node) error {
	switch status, err := c.Ceph(ctx, node.Name); {
	case err != nil:
		return err
	case !status.Up:
		return newTemporaryBlocker("its monitor or an OSD is down (%s)", status.Summary)
	case !status.Healthy:
		return newTemporaryBlocker("Ceph is not healthy (%s)", status.Summary)
	}
	return nil
}

// WaitEtcdMemberHealthy waits until a master is healthy in Cluster.Etcd, which must be set.
func (c Cluster) WaitEtcdMemberHealthy(ctx context.Context, master lifecycle.Node, timeout time.Duration) error {
	return c.WaitUntilUnblocked(ctx, master.Name+" to be a healthy member of etcd", timeout,
		func(ctx context.Context) error {
			if err := c.checkEtcdMemberHealthy(ctx, master); err != nil {
				return cmp.Or(step.CheckInterrupted(ctx), err) // also in a final step, at a second cancel
			}
			return nil
		})
}
