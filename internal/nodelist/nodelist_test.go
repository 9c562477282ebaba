package nodelist_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/nodelist"
	"github.com/ncnkit/lifecycle/kube"
)

func TestMastersAreReadAgainByEachLabelAndOverride(t *testing.T) {
	cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 2, Workers: 4})
	ctx := jobscope.New(t.Context())
	_, err := nodelist.All(ctx, cluster.Kube()) // a cached list, which the new labels make stale
	require.NoError(t, err)
	for name, role := range map[string]string{"worker1": "etcd", "worker2": "master"} {
		cluster.Kubernetes().ChangeNode(name, func(n *kube.Node) { n.Labels["node-role.kubernetes.io/"+role] = "" })
	}
	inventory := kube.Inventory{API: cluster.Kube(), Overrides: map[string]lifecycle.Node{
		"master2": {Role: lifecycle.Worker}, "worker3": {Role: lifecycle.Master}, "gone": {Role: lifecycle.Master},
	}}

	masters, err := nodelist.OfRole(ctx, inventory, cluster.Kube(), lifecycle.Master)

	require.NoError(t, err)
	var names []string
	for _, n := range masters {
		names = append(names, n.Name)
	}
	require.Equal(t, []string{"master1", "worker1", "worker2", "worker3"}, names)
}

func TestNamedNodesAreFreshWhetherFewOrMany(t *testing.T) {
	for name, count := range map[string]int{"few are read one by one": 2, "many are listed": 25} {
		t.Run(name, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Workers: 30})
			ctx := jobscope.New(t.Context())
			all, err := nodelist.All(ctx, cluster.Kube())
			require.NoError(t, err)
			var names []string
			for _, n := range all[:count] {
				names = append(names, n.Name)
			}
			cluster.Kubernetes().RemoveNode(names[0])
			cluster.Kubernetes().Cordon(names[1], "ops")

			nodes, err := nodelist.Named(ctx, cluster.Kube(), names)

			require.NoError(t, err)
			require.Len(t, nodes, count-1)
			require.True(t, nodes[0].Unschedulable)
		})
	}
}
