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

func withFakeCluster(t *testing.T, test func(t *testing.T, w *fakes.Cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { test(t, fakes.NewCluster(t, fakes.Layout{Workers: 3})) })
}

func TestAttachedVolumesIgnoresPodsThatStay(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, w *fakes.Cluster) {
		k := w.Kubernetes()
		set := func(format string, args ...any) {
			require.NoError(t, k.SetObject(kube.Object{JSON: fmt.Appendf(nil, format, args...)}))
		}
		for name, node := range map[string]string{"agent": here, "db": here, "far": "ncn-w002"} {
			set(`{"apiVersion":"v1","kind":"PersistentVolume","metadata":{"name":%[1]q},
				"spec":{"claimRef":{"namespace":%[1]q,"name":"data"},"csi":{"driver":"rbd","volumeHandle":%[1]q}}}`,
				name)
			set(`{"apiVersion":"storage.k8s.io/v1","kind":"VolumeAttachment","metadata":{"name":"csi-%[1]s"},
				"spec":{"nodeName":%[2]q,"source":{"persistentVolumeName":%[1]q}},"status":{"attached":true}}`, name,
				node)
			k.ChangeNode(node, func(n *kube.Node) { n.Volumes = append(n.Volumes, "kubernetes.io/csi/rbd^"+name) })
		}
		claim := func(p *kube.Pod) { p.Claims = []string{"data"} }
		k.AddPod(newTestPod("agent/a", "DaemonSet/a", claim))
		k.AddPod(newTestPod("db/b", "StatefulSet/b", claim))
		attached := func(opts ...kube.Option) []string {
			names, err := kube.AttachedVolumes(t.Context(), w.Kube(), here, opts...)
			require.NoError(t, err)
			return names
		}
		require.Equal(t, []string{"db"}, attached())
		require.Empty(t,
			attached(kube.WithPolicy(kube.Policy{Namespaces: map[string]kube.Rule{"db": {Action: kube.Skip}}})))
		k.StopKubelet(here)
		time.Sleep(time.Hour)
		require.Empty(t, attached(kube.SkipStrandedPods()))
		k.ChangePod(kube.PodRef{Namespace: "db", Name: "b"}, func(p *kube.Pod) { p.Phase = kube.Succeeded })
		require.Equal(t, []string{"db"}, attached(kube.SkipStrandedPods()), "a finished pod's volume gets detached")
		k.RemoveNode(here)
		require.Equal(t, []string{"db"}, attached(), "the VolumeAttachment alone counts")
	})
}

func TestSkipStrandedPods(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, w *fakes.Cluster) {
		ctx, api, k := t.Context(), w.Kube(), w.Kubernetes()
		slow := k.AddPod(newTestPod("db/slow", "StatefulSet/db", func(p *kube.Pod) { p.GracePeriod = 3 * time.Minute }))
		k.StopKubelet(here)
		began := time.Now()
		require.NoError(t, kube.Drain(ctx, api, here, kube.SkipStrandedPods()))
		require.InDelta(t, slow.GracePeriod, time.Since(began), float64(5*time.Second))
		p, err := kube.PredictDrain(ctx, api, here, kube.SkipStrandedPods())
		require.NoError(t, err)
		require.True(t, p.IsNodeDrained())
		require.ErrorIs(t, kube.Drain(ctx, api, here), lifecycle.Timeout, "the objects are kept")
	})
}

func TestPodOfAReportingKubeletIsNotStranded(t *testing.T) {
	for _, ready := range []string{"True", "False"} {
		withFakeCluster(t, func(t *testing.T, w *fakes.Cluster) {
			k := w.Kubernetes()
			k.SetFinalizers(k.AddPod(newTestPod("db/a", "StatefulSet/db")).Ref(), "example.com/keep")
			k.ChangeNode(here, func(n *kube.Node) { n.Conditions = readyCondition(ready) })
			require.ErrorIs(t, kube.Drain(t.Context(), w.Kube(), here, kube.SkipStrandedPods()), lifecycle.Timeout)
		})
	}
}
