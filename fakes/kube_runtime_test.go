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

func countReadyPods(k memkube.Admin, node string) (count int) {
	for _, p := range k.Pods() {
		if isReady, _ := p.Ready(); isReady && p.Node == node {
			count++
		}
	}
	return count
}

func TestBrokenRuntimeStartsNoPodsUntilItIsRepaired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 1})
		k := c.Kubernetes()
		running := countReadyPods(k, "worker1")

		k.BreakRuntime("worker1")
		k.AddPod(kube.Pod{Meta: kube.Meta{Name: "new"}, Node: "worker1", Phase: kube.Pending})
		time.Sleep(time.Hour)
		require.Equal(t, running, countReadyPods(k, "worker1"), "only the old pods run")

		rig.CutPower(c, "worker1")
		rig.TurnOn(t, c, "worker1")
		time.Sleep(time.Hour)
		isReady, _ := rig.KubeNode(t, k, "worker1").Ready()
		require.True(t, isReady)
		require.Zero(t, countReadyPods(k, "worker1"), "after a boot, every pod needs a new sandbox")

		k.RepairRuntime("worker1")
		time.Sleep(time.Minute)
		require.GreaterOrEqual(t, countReadyPods(k, "worker1"), running)
	})
}
