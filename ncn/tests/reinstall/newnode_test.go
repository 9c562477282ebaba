package reinstall_test

import (
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
)

// A kubelet admits its static pods only once, against the Node that it finds at startup.
func TestNewNodeHasRoomForStaticPods(t *testing.T) {
	for name, isDeleted := range map[string]bool{"the old Node exists": false, "the old Node was deleted": true} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				kubernetes := n.Cluster.Kubernetes()
				standard := map[string]string{
					"cpu": "8", "memory": "16Gi", "ephemeral-storage": "90Gi", "pods": "110", "hugepages-2Mi": "1Gi",
				}
				kubernetes.ChangeNode(n.Node, func(node *kube.Node) {
					node.Capacity = maps.Clone(standard)
					node.Capacity["nvidia.com/gpu"] = "4"
				})
				spec := n.Spec()
				if isDeleted { // only the backup still has the capacity
					spec = n.PrepareDeadNode()
					kubernetes.RemoveNode(n.Node)
				}

				var created kube.Node
				n.AfterStep("remove", func(lifecycle.Event) { created, _ = kubernetes.Node(n.Node) })
				require.NoError(t, n.RunAsJob(spec))

				require.Equal(t, standard, created.Capacity, "extended resources are not copied")
			})
		})
	}
}

// Network plugins read these annotations at startup, so the Node needs them before the first boot.
func TestRebuildKeepsTheNetworkSettingsOfAnAdministrator(t *testing.T) {
	const agentState = "projectcalico.org/IPv4IPIPTunnelAddr"
	settings := map[string]string{
		"projectcalico.org/RouteReflectorClusterID":    "244.0.0.1",
		"projectcalico.org/ASNumber":                   "65011",
		"flannel.alpha.coreos.com/public-ip-overwrite": "192.0.2.7",
	}

	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		kubernetes := n.Cluster.Kubernetes()
		kubernetes.ChangeNode(n.Node, func(node *kube.Node) {
			maps.Copy(node.Annotations, settings)
			node.Annotations[agentState] = "10.244.1.1"
		})
		var created kube.Node
		n.AfterStep("remove", func(lifecycle.Event) { created, _ = kubernetes.Node(n.Node) })

		require.NoError(t, n.Rebuild())

		inService, _ := kubernetes.Node(n.Node)
		for _, node := range []kube.Node{created, inService} {
			require.Subset(t, node.Annotations, settings)
			require.NotContains(t, node.Annotations, agentState)
		}
	})
}

// On k3s and RKE2, the garbage collector must delete the node's password before a new Node appears.
// It cannot start until the finalizer has released the old Node.
func TestNewNodeDoesNotInheritTheOldPassword(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		const finalizerTime = 10 * time.Second
		setFinalizers := func(names ...string) {
			n.Cluster.Kubernetes().ChangeNode(n.Node, func(node *kube.Node) { node.Finalizers = names })
		}
		setFinalizers("wrangler.cattle.io/node")
		n.Site.PollInterval = time.Second

		var goneAt, createdAt time.Time
		n.Cluster.OnCall(nil, func(call fakes.Call) error {
			switch {
			case call.Writes && call.Op == fakes.KubeDeleteNode:
				goneAt = time.Now().Add(finalizerTime)
				time.AfterFunc(finalizerTime-time.Millisecond, func() { setFinalizers() })
			case call.Writes && call.Op == fakes.KubeCreateNode:
				createdAt = time.Now()
			}
			return nil
		})

		require.NoError(t, n.Rebuild())

		require.GreaterOrEqual(t, createdAt.Sub(goneAt), 2*time.Second, "the garbage collector gets time to run")
	})
}
