package workload_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
)

// A readiness probe that fails briefly changes only the time of the Ready condition.
func TestPodThatWasUnreadyBetweenTwoPollsIsNotStable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3})
		ctx := t.Context()
		api := cluster.Kube()
		admin := cluster.Kubernetes()
		time.Sleep(time.Hour) // the cluster's own pods are stable
		admin.AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "network", Name: "agent"})
		baseline, err := workload.Read(ctx, api, "worker1", time.Minute)
		require.NoError(t, err)
		stability := &workload.Stability{MinReady: time.Minute}
		require.NoError(t, stability.Observe(ctx, api, "worker1"))

		time.Sleep(time.Minute) // MinReady has passed
		for _, pod := range admin.Pods() {
			if pod.Namespace == "network" {
				admin.ChangePod(pod.Ref(), func(p *kube.Pod) { p.Conditions[0].Since = time.Now() })
			}
		}

		require.ErrorIs(t, baseline.CheckDaemonSets(ctx, api, "worker1", stability), lifecycle.Precondition)
		time.Sleep(time.Minute) // MinReady has passed again
		require.NoError(t, baseline.CheckDaemonSets(ctx, api, "worker1", stability))
	})
}
