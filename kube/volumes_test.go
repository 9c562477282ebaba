package kube_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
)

func withFakeCluster(t *testing.T, test func(t *testing.T, cluster *fakes.Cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { test(t, fakes.NewCluster(t, fakes.Layout{Workers: 3})) })
}

func TestAttachedVolumesIgnoresPodsThatStay(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, cluster *fakes.Cluster) {
		kubernetes := cluster.Kubernetes()
		set := func(format string, args ...any) {
			require.NoError(t, kubernetes.SetObject(kube.Object{JSON: fmt.Appendf(nil, format, args...)}))
		}
		for name, node := range map[string]string{"agent": testNode, "db": testNode, "far": "ncn-w002"} {
			set(`{"apiVersion":"v1","kind":"PersistentVolume","metadata":{"name":%[1]q},
				"spec":{"claimRef":{"namespace":%[1]q,"name":"data"},"csi":{"driver":"rbd","volumeHandle":%[1]q}}}`,
				name)
			set(`{"apiVersion":"storage.k8s.io/v1","kind":"VolumeAttachment","metadata":{"name":"csi-%[1]s"},
				"spec":{"nodeName":%[2]q,"source":{"persistentVolumeName":%[1]q}},"status":{"attached":true}}`, name,
				node)
			kubernetes.ChangeNode(node, func(n *kube.Node) {
				n.Volumes = append(n.Volumes, "kubernetes.io/csi/rbd^"+name)
			})
		}
		claim := func(p *kube.Pod) { p.Claims = []string{"data"} }
		kubernetes.AddPod(newTestPod("agent/a", "DaemonSet/a", claim))
		kubernetes.AddPod(newTestPod("db/b", "StatefulSet/b", claim))
		attached := func(opts ...kube.Option) []string {
			names, err := kube.AttachedVolumes(t.Context(), cluster.Kube(), testNode, opts...)
			require.NoError(t, err)
			return names
		}

		require.Equal(t, []string{"db"}, attached())
		require.Empty(t,
			attached(kube.WithPolicy(kube.Policy{Namespaces: map[string]kube.Rule{"db": {Action: kube.Skip}}})))

		kubernetes.StopKubelet(testNode)
		time.Sleep(time.Hour) // until the node's pods count as stranded
		require.Empty(t, attached(kube.SkipStrandedPods()))

		kubernetes.ChangePod(kube.PodRef{Namespace: "db", Name: "b"}, func(p *kube.Pod) { p.Phase = kube.Succeeded })
		require.Equal(t, []string{"db"}, attached(kube.SkipStrandedPods()), "a finished pod's volume gets detached")

		kubernetes.RemoveNode(testNode)
		require.Equal(t, []string{"db"}, attached(), "the VolumeAttachment alone counts")
	})
}

func TestSkipStrandedPods(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, cluster *fakes.Cluster) {
		ctx := t.Context()
		api := cluster.Kube()
		kubernetes := cluster.Kubernetes()
		slow := kubernetes.AddPod(newTestPod("db/slow", "StatefulSet/db", func(p *kube.Pod) {
			p.GracePeriod = 3 * time.Minute
		}))
		kubernetes.StopKubelet(testNode)
		began := time.Now()

		require.NoError(t, kube.Drain(ctx, api, testNode, kube.SkipStrandedPods()))
		require.InDelta(t, slow.GracePeriod, time.Since(began), float64(5*time.Second))

		prediction, err := kube.PredictDrain(ctx, api, testNode, kube.SkipStrandedPods())
		require.NoError(t, err)
		require.True(t, prediction.IsNodeDrained())
		require.ErrorIs(t, kube.Drain(ctx, api, testNode), lifecycle.Timeout, "the objects are kept")
	})
}

func TestPodOfAReportingKubeletIsNotStranded(t *testing.T) {
	for _, ready := range []string{"True", "False"} {
		t.Run("Ready="+ready, func(t *testing.T) {
			withFakeCluster(t, func(t *testing.T, cluster *fakes.Cluster) {
				kubernetes := cluster.Kubernetes()
				pod := kubernetes.AddPod(newTestPod("db/a", "StatefulSet/db"))
				kubernetes.SetFinalizers(pod.Ref(), "example.com/keep")
				kubernetes.ChangeNode(testNode, func(n *kube.Node) { n.Conditions = readyCondition(ready) })

				err := kube.Drain(t.Context(), cluster.Kube(), testNode, kube.SkipStrandedPods())

				require.ErrorIs(t, err, lifecycle.Timeout)
			})
		})
	}
}
