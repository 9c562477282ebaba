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
func pgNode(t *testing.T, w *fakes.Cluster, role string) string {
	t.Helper()
	list, err := w.Kube().Pods(t.Context(), kube.PodQuery{Labels: "spilo-role=" + role})
	require.NoError(t, err)
	return list.Pods[0].Node
}

func moveLeaders(t *testing.T, w *fakes.Cluster, node string) error {
	t.Helper()
	return database.MovePostgresLeaders(t.Context(), w.Kube(), node)
}

func TestPostgresLeaderMovesToAnUncordonedNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		from, cordoned := pgNode(t, w, "master"), pgNode(t, w, "replica")
		w.Kubernetes().Cordon(cordoned, "alice")
		names, err := database.PostgresLeadersOn(t.Context(), w.Kube(), from)
		require.NoError(t, err)
		require.Equal(t, []string{"services/cray-smd-postgres"}, names)

		w.LoseReply(fakes.KubeCreateObject.On(""))
		require.NoError(t, moveLeaders(t, w, from))
		require.NotContains(t, []string{from, cordoned}, pgNode(t, w, "master"))
		require.NoError(t, moveLeaders(t, w, from))

		require.Len(t, w.Calls(), 1)

		second := pgNode(t, w, "master")
		require.NoError(t, kube.Cordon(t.Context(), w.Kube(), from))
		require.NoError(t, moveLeaders(t, w, second))
		require.Equal(t, cordoned, pgNode(t, w, "master"), "no other node is left that is not being drained")
		require.NoError(t, kube.Cordon(t.Context(), w.Kube(), second))
		require.ErrorIs(t, moveLeaders(t, w, cordoned), lifecycle.Timeout)
	})
}

func TestPostgresLeaderStays(t *testing.T) {
	for name, tt := range map[string]struct {
		workers int
		ready   string
	}{"a single instance": {1, "True"}, "a node that is not ready": {3, "Unknown"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := fakes.NewCluster(t, fakes.Layout{Workers: tt.workers})
				node := pgNode(t, w, "master")
				w.Kubernetes().ChangeNode(node, func(n *kube.Node) { n.Conditions = workerReady(tt.ready) })
				require.NoError(t, moveLeaders(t, w, node))
				require.Empty(t, w.Calls())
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
	for name, tt := range map[string]struct {
		spoil func(memkube.Admin, string)
		wait  time.Duration
	}{
		"the recorded leader is not ready": {stop, 45 * time.Second},
		"members are stranded":             {stop, time.Hour},
		"members cannot be scheduled":      {unschedule, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
				expect := func(want bool, without string) {
					t.Helper()
					ok, why, err := database.CheckEtcdPods(t.Context(), w.Kube(), database.IgnoreFaultsOf(without))
					require.NoError(t, err)
					require.Equal(t, want, ok, "etcd: %s", why)
					ok, why, err = database.CheckPostgres(t.Context(), w.Kube(), database.IgnoreFaultsOf(without))
					require.NoError(t, err)
					require.Equal(t, want, ok, "Postgres: %s", why)
				}
				node, other := pgNode(t, w, "master"), pgNode(t, w, "replica")
				tt.spoil(w.Kubernetes(), node)
				time.Sleep(tt.wait)
				expect(true, node)
				expect(false, "")
				expect(false, other)
				tt.spoil(w.Kubernetes(), other)
				time.Sleep(tt.wait)
				expect(false, node)
			})
		})
	}
}
