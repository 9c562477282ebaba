package database_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/database"
)

// pgNode returns the node of the first Postgres member with that role.
func pgNode(t *testing.T, cluster *fakes.Cluster, role string) string {
	t.Helper()
	list, err := cluster.Kube().Pods(t.Context(), kube.PodQuery{Labels: "spilo-role=" + role})
	require.NoError(t, err)
	return list.Pods[0].Node
}

func moveLeaders(t *testing.T, cluster *fakes.Cluster, node string) error {
	t.Helper()
	return database.MovePostgresLeaders(t.Context(), cluster.Kube(), node)
}

func TestPostgresLeaderMovesToAnUncordonedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		from, cordoned := pgNode(t, cluster, "master"), pgNode(t, cluster, "replica")
		cluster.Kubernetes().Cordon(cordoned, "alice")

		cluster.LoseReply(fakes.KubeCreateObject.On(""))
		require.NoError(t, moveLeaders(t, cluster, from))
		require.NotContains(t, []string{from, cordoned}, pgNode(t, cluster, "master"))
		require.NoError(t, moveLeaders(t, cluster, from))
		require.Len(t, cluster.Calls(), 1, "neither the lost reply nor the second call repeats the switchover")

		second := pgNode(t, cluster, "master")
		require.NoError(t, kube.Cordon(t.Context(), cluster.Kube(), from))
		require.NoError(t, moveLeaders(t, cluster, second))
		require.Equal(t, cordoned, pgNode(t, cluster, "master"), "no other node is left that is not being drained")

		require.NoError(t, kube.Cordon(t.Context(), cluster.Kube(), second))
		require.ErrorIs(t, moveLeaders(t, cluster, cordoned), lifecycle.Timeout)
	})
}

func TestPostgresLeaderStays(t *testing.T) {
	tests := map[string]struct {
		workers int
		ready   string
	}{
		"a single instance":        {workers: 1, ready: "True"},
		"a node that is not ready": {workers: 3, ready: "Unknown"},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Workers: tt.workers})
				node := pgNode(t, cluster, "master")
				cluster.Kubernetes().ChangeNode(node, func(n *kube.Node) { n.Conditions = readyCondition(tt.ready) })

				require.NoError(t, moveLeaders(t, cluster, node))

				require.Empty(t, cluster.Calls())
			})
		})
	}
}

func TestIgnoreFaultsOfAcceptsOnlyThatNode(t *testing.T) {
	stop := func(k memkube.Admin, node string) { k.StopKubelet(node) }
	unschedule := func(k memkube.Admin, node string) {
		for _, name := range []string{"ncn-w001", "ncn-w002", "ncn-w003"} { // in place of anti-affinity
			k.Cordon(name, "alice")
		}
		for _, p := range k.Pods() {
			if p.Node == node {
				k.RemovePod(p.Ref())
			}
		}
	}
	tests := map[string]struct {
		change func(memkube.Admin, string)
		wait   time.Duration
	}{
		"the recorded leader is not ready": {stop, 45 * time.Second},
		"members are stranded":             {stop, time.Hour},
		"members cannot be scheduled":      {unschedule, time.Hour},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
				const healthy, unhealthy = true, false
				requireWithout := func(without string, want bool) {
					t.Helper()
					ignore := database.IgnoreFaultsOf(without)
					ok, why, err := database.CheckEtcdPods(t.Context(), cluster.Kube(), ignore)
					require.NoError(t, err)
					require.Equal(t, want, ok, "etcd: %s", why)
					ok, why, err = database.CheckPostgres(t.Context(), cluster.Kube(), ignore)
					require.NoError(t, err)
					require.Equal(t, want, ok, "Postgres: %s", why)
				}
				node, other := pgNode(t, cluster, "master"), pgNode(t, cluster, "replica")

				tt.change(cluster.Kubernetes(), node)
				time.Sleep(tt.wait)
				requireWithout(node, healthy)
				requireWithout("", unhealthy)
				requireWithout(other, unhealthy)

				tt.change(cluster.Kubernetes(), other)
				time.Sleep(tt.wait)
				requireWithout(node, unhealthy)
			})
		})
	}
}
