package reboot_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// Pods whose template sets spec.nodeName bypass the scheduler, so neither a cordon nor a taint
// keeps them off the node. kubectl drain evicts such a pod once, and leaves its replacement.
func TestRebootEvictsAPodWithAFixedNodeOnlyOnce(t *testing.T) {
	for _, kind := range []string{"Deployment", "StatefulSet"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newPlainCluster(t, kubeadmWithWorkers(3))
				cluster.k8s.AddWorkload(memkube.Workload{
					Kind: kind, Namespace: "devices", Name: "gateway", Replicas: 1, NodeName: "worker1",
				})
				time.Sleep(time.Hour) // until the pod is ready and stable

				err := ncn.Reboot(t.Context(), cluster.site.Host("worker1"))

				require.NoError(t, err)
				require.Equal(t, []string{"worker1"}, cluster.listRebooted())
				require.Equal(t, 1, cluster.countEvictions("devices/gateway"))
				require.Equal(t, 1, cluster.countServing("gateway"))
			})
		})
	}
}

func TestPodWithAFixedNodeRunsAgainAfterARebuild(t *testing.T) {
	for name, node := range map[string]string{"kubeadm": "worker1", "CSM": "ncn-w001"} {
		for _, kind := range []string{"Deployment", "StatefulSet"} {
			rig.Subtest(t, name+", "+kind, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
				f.PollLessOften()
				f.Kubernetes().AddWorkload(memkube.Workload{
					Kind: kind, Namespace: "devices", Name: "gateway", Replicas: 1, NodeName: node,
				})
				time.Sleep(time.Hour) // until the pod is ready and stable

				err := ncn.Rebuild(t.Context(), f.Site.Host(node), ncn.Worker)

				require.NoError(t, err)
				pods, err := f.Kube().Pods(t.Context(), kube.PodQuery{Namespace: "devices"})
				require.NoError(t, err)
				require.Len(t, pods.Pods, 1)
				isReady, reason := pods.Pods[0].Ready()
				require.True(t, isReady, reason)
			})
		}
	}
}

// The controller replaces each pod that Kubernetes removes from the deleted Node, so the node never
// becomes empty.
func TestPodWithAFixedNodeDoesNotBlockTheRepairOfADeletedNode(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker1", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.Cluster.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "devices", Name: "gateway", Replicas: 1, NodeName: "worker1",
		})
		spec := n.PrepareDeadNode()
		n.Cluster.Kubernetes().RemoveNode("worker1")
		time.Sleep(time.Hour) // until the cluster has settled

		require.NoError(t, n.RunAsJob(spec))
		require.Equal(t, rig.ReinstalledOnce, n.Machine.Generation())
	})
}

func TestPodWithAFixedNodeWaitsForItsBudget(t *testing.T) {
	layout := fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 1, Workers: 3}
	rig.Run(t, layout, func(t *testing.T, f *rig.Fixture) {
		f.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "devices", Name: "gateway", Replicas: 1, NodeName: "worker1",
		})
		f.Kubernetes().AddBudget(kube.PodDisruptionBudget{
			Meta:     kube.Meta{Namespace: "devices", Name: "gateway"},
			Selector: &kube.Selector{MatchLabels: map[string]string{"app": "gateway"}}, MinAvailable: "1",
		})
		boot := f.Machine("worker1").BootID()

		err := ncn.Reboot(t.Context(), f.Site.Host("worker1"))

		require.ErrorIs(t, err, lifecycle.Timeout)
		require.Equal(t, boot, f.Machine("worker1").BootID())
	})
}
