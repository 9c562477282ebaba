package kube_test

import (
	"context"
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

func TestLockSurvivesLostAnswersAndTime(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, w *fakes.Cluster) {
		ctx, api, first := t.Context(), w.Kube(), kube.LockHolder{Owner: "run-1", Node: here}
		w.Fail(fakes.KubeCreateObject.On(""), lifecycle.Unknown)
		_, err := kube.TryLock(ctx, api, "masters", first)
		require.ErrorIs(t, err, lifecycle.Unknown)

		w.LoseReply(fakes.KubeCreateObject.On(""))
		for _, asking := range []kube.LockHolder{first, {Owner: "run-2"}, first} {
			holder, err := kube.TryLock(ctx, api, "masters", asking)
			require.NoError(t, err)
			require.Equal(t, first, holder)
			time.Sleep(24 * time.Hour)
		}

		w.Fail(fakes.KubeDeleteObject.On(""), lifecycle.Denied)
		require.ErrorIs(t, kube.Unlock(ctx, api, "masters", first.Owner), lifecycle.Denied)
		w.LoseReply(fakes.KubeDeleteObject.On(""))
		require.NoError(t, kube.Unlock(ctx, api, "masters", first.Owner))
		require.NoError(t, kube.Unlock(ctx, api, "masters", first.Owner))
		require.Len(t, w.Calls(), 2)
	})
}

// deleteHookAPI calls before ahead of each deletion.
type deleteHookAPI struct {
	kube.API
	before func()
}

func (l deleteHookAPI) DeleteObject(ctx context.Context, q kube.ObjectQuery, uid string) error {
	l.before()
	return l.API.DeleteObject(ctx, q, uid)
}

func TestLateUnlockKeepsTheNextHolder(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, w *fakes.Cluster) {
		ctx, api := t.Context(), w.Kube()
		lock := func(owner string) string {
			holder, err := kube.TryLock(ctx, api, "masters", kube.LockHolder{Owner: owner})
			require.NoError(t, err)
			return holder.Owner
		}
		lock("run-1")
		require.NoError(t, kube.Unlock(ctx, deleteHookAPI{api, func() {
			require.NoError(t, kube.Unlock(ctx, api, "masters", "run-1"))
			lock("run-2")
		}}, "masters", "run-1"))
		require.Equal(t, "run-2", lock("run-3"))
	})
}

func TestHeartbeatFollowsTheKubelet(t *testing.T) {
	withFakeCluster(t, func(t *testing.T, w *fakes.Cluster) {
		age := func() time.Duration {
			beat, err := kube.LastHeartbeat(t.Context(), w.Kube(), here)
			require.NoError(t, err)
			return time.Since(beat)
		}
		time.Sleep(25 * time.Second)
		require.Equal(t, 5*time.Second, age())
		w.Kubernetes().StopKubelet(here)
		time.Sleep(30 * time.Second)
		require.Equal(t, 35*time.Second, age())
		w.Machine(here).ReportUp("boot-2", "", false)
		require.Equal(t, 35*time.Second, age())
		time.Sleep(time.Minute)
		require.Less(t, age(), 10*time.Second)

		w.Kubernetes().RemoveNode(here)
		_, err := kube.LastHeartbeat(t.Context(), w.Kube(), here)
		require.ErrorIs(t, err, lifecycle.NotFound)
	})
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
