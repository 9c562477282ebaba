package guides

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/ncn"
)

func newShopCluster(t fakes.TB) (*fakes.Cluster, *fakes.LoadBalancer) {
	cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 2, Standalone: 2})
	cluster.RegisterSecret("bmc-password") // must not reach the journal
	cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "Deployment", Namespace: "shop", Name: "cart", Replicas: 1, ReadinessProbe: true, On: []string{"worker1"},
	})
	return cluster, cluster.AddLoadBalancer("web", "host1", "host2")
}

func TestShopStaysUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, lb := newShopCluster(t)
		site := cluster.Site()
		site.Drain.StartFirst = lifecycle.Duration(5 * time.Minute)
		leave := ncn.Func(func(ctx context.Context, t ncn.Task) error { return lb.Remove(ctx, t.Node.Name) })
		join := ncn.Func(func(ctx context.Context, t ncn.Task) error { return lb.Add(ctx, t.Node.Name) })
		web := []lifecycle.Role{lifecycle.Standalone}
		site.Actions = append(site.Actions,
			ncn.Action{Name: "lb-leave", Phase: ncn.BeforeDisruption, Applies: ncn.Always, Roles: web, Do: leave},
			ncn.Action{Name: "lb-join", Phase: ncn.Returned, Applies: ncn.Always, Roles: web, Do: join})

		require.NoError(t, rebootNode(t.Context(), site, "worker1", "ticket-1"))
		require.NoError(t, rebootNode(t.Context(), site, "host1", "ticket-2"))

		cluster.AssertNoDowntime(t, "shop", "cart")
		cluster.AssertInService(t)
	})
}

func TestRebootNodeSurvivesKills(t *testing.T) {
	newCluster := func(t fakes.TB) *fakes.Cluster {
		return fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2})
	}
	synctest.Test(t, func(t *testing.T) {
		fakes.AssertSurvivesKills(t, newCluster, func(ctx context.Context, s *ncn.Site) error {
			return rebootNode(ctx, s, "worker1", "ticket-1")
		})
	})
}
