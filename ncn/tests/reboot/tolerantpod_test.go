package reboot_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// The scheduler may put the replacement of a pod that tolerates the cordon, such as Calico's
// operator, back on the drained node. That pod must not stop the work, even after the run has
// tainted the node.
func TestPodThatReturnsToTheDrainedNodeStopsNoWork(t *testing.T) {
	operations := map[string]func(*rig.KubeadmNode) error{
		"reboot":  func(n *rig.KubeadmNode) error { return ncn.Reboot(n.Context(), n.Host()) },
		"rebuild": func(n *rig.KubeadmNode) error { return n.Rebuild() },
	}

	for name, work := range operations {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				k := n.Cluster.Kubernetes()
				k.AddWorkload(memkube.Workload{
					Kind: "Deployment", Namespace: "network", Name: "operator", Replicas: 1,
					On: []string{"worker1"}, ToleratesCordon: true,
				})
				k.AddWorkload(memkube.Workload{ // makes worker1 the emptiest node
					Kind: "Deployment", Namespace: "shop", Name: "web", Replicas: 20,
					On: slices.Repeat([]string{"worker2", "worker3"}, 10),
				})
				time.Sleep(time.Hour) // until the pods are ready and stable

				require.NoError(t, work(n))
			})
		})
	}
}
