package jobs_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func requireLentPods(t *testing.T, site *ncn.Site, want int) []ncn.LentPod {
	t.Helper()
	pods, err := site.LentPods(t.Context())
	require.NoError(t, err)
	require.Len(t, pods, want)
	return pods
}

func TestLentPodIsReportedOnceItsProcessIsDead(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpDrain, ncn.OpReboot} {
		t.Run(string(op), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
				site, elsewhere := cluster.Site(), cluster.Site()
				elsewhere.Journal = journal.NewMemory()
				kill := rig.StartMove(t, cluster, site, op, "worker1")
				requireLentPods(t, site, 0)
				requireLentPods(t, elsewhere, 0)

				kill()

				pod := requireLentPods(t, site, 1)[0]
				require.Equal(t, "move.worker1", pod.Job)
				require.Contains(t, rig.ProblemsOf(t, site, "worker1"), pod.Problem())
				require.Empty(t, rig.ProblemsOf(t, site, "worker2"))

				time.Sleep(2 * time.Minute) // another journal has only the heartbeat to go by
				require.Empty(t, requireLentPods(t, elsewhere, 1)[0].Job)
			})
		})
	}
}

// podLister counts the lists of pods, and fails them if err is set.
type podLister struct {
	kube.API
	lists int
	err   error
}

func (l *podLister) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	l.lists++
	if l.err != nil {
		return kube.PodList{}, l.err
	}
	return l.API.Pods(ctx, q)
}

func TestLentPodsCostOneListOfPods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 4})
		site, reader := cluster.Site(), cluster.Site()
		site.Limits.MaxUnavailable = 2
		lister := &podLister{API: reader.Kube}
		reader.Kube = lister
		rig.StartMove(t, cluster, site, ncn.OpDrain, "worker1")()
		rig.StartMove(t, cluster, site, ncn.OpDrain, "worker2")()

		states, err := reader.NodeStates(t.Context())

		require.NoError(t, err)
		require.Equal(t, 1, lister.lists)
		for _, n := range states {
			hasLentPod := slices.ContainsFunc(n.Problems, func(p ncn.Problem) bool { return p.LentPod != "" })
			require.Equal(t, n.Node == "worker1" || n.Node == "worker2", hasLentPod, n.Node)
		}
	})
}

func TestNodeStateSaysThatLentPodsCouldNotBeListed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
		site := cluster.Site()
		rig.StartMove(t, cluster, site, ncn.OpDrain, "worker1")()
		site.Kube = &podLister{API: site.Kube, err: lifecycle.Denied.Errorf("pods is forbidden")}

		states, err := site.NodeStates(t.Context(), "worker1")

		require.NoError(t, err)
		require.Contains(t, states[0].Errors["kubernetes"], "pods is forbidden")
	})
}
