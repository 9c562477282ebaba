package fakes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
)

func countReadyPods(admin memkube.Admin, node string) (count int) {
	for _, p := range admin.Pods() {
		if isReady, _ := p.Ready(); isReady && p.Node == node {
			count++
		}
	}
	return count
}

func TestBrokenRuntimeStartsNoPodsUntilItIsRepaired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 1})
		admin := cluster.Kubernetes()
		running := countReadyPods(admin, "worker1")

		admin.BreakRuntime("worker1")
		admin.AddPod(kube.Pod{Meta: kube.Meta{Name: "new"}, Node: "worker1", Phase: kube.Pending})
		time.Sleep(time.Hour) // long enough for any pod to start
		require.Equal(t, running, countReadyPods(admin, "worker1"), "only the old pods run")

		rig.CutPower(cluster, "worker1")
		rig.TurnOn(t, cluster, "worker1")
		time.Sleep(time.Hour) // let the node boot
		isReady, _ := rig.KubeNode(t, admin, "worker1").Ready()
		require.True(t, isReady)
		require.Zero(t, countReadyPods(admin, "worker1"), "after a boot, every pod needs a new sandbox")

		admin.RepairRuntime("worker1")
		time.Sleep(time.Minute) // let the pods start
		require.GreaterOrEqual(t, countReadyPods(admin, "worker1"), running)
	})
}
