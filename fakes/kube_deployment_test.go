package fakes_test

import (
	"bytes"
	"encoding/json"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
)

// addShop adds the Deployment shop/web with one replica, and returns its pod.
func addShop(cluster *fakes.Cluster, w memkube.Workload) kube.Pod {
	w.Kind, w.Namespace, w.Name, w.Replicas = "Deployment", "shop", "web", 1
	cluster.Kubernetes().AddWorkload(w)
	return shopPods(cluster)[0]
}

func shopPods(cluster *fakes.Cluster) []kube.Pod {
	return slices.DeleteFunc(cluster.Kubernetes().Pods(), func(p kube.Pod) bool { return p.Namespace != "shop" })
}

func readShopObject(t *testing.T, cluster *fakes.Cluster, group, resource string) kube.Object {
	t.Helper()
	found, err := cluster.Kube().Objects(
		t.Context(),
		kube.ObjectQuery{Group: group, Resource: resource, Namespace: "shop"},
	)
	require.NoError(t, err)
	return found[0]
}

func setController(cluster *fakes.Cluster, pod kube.Pod, kind string, owner kube.Object) {
	cluster.Kubernetes().ChangePod(pod.Ref(), func(p *kube.Pod) {
		p.Owners = []kube.Owner{{APIVersion: "apps/v1", Kind: kind, Name: owner.Name, UID: owner.UID, Controller: true}}
	})
}

func TestReplicaSetFollowsOwnerReferences(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		old := addShop(cluster, memkube.Workload{NeverReady: true})

		setController(cluster, old, "Deployment", readShopObject(t, cluster, "apps", "deployments"))
		time.Sleep(time.Minute)

		require.Len(t, shopPods(cluster), 2)
		require.Contains(t, string(readShopObject(t, cluster, "apps", "replicasets").JSON), `"readyReplicas":0`)
		require.Contains(t, unfinishedWork(t, cluster), old.Ref().String()+" on "+old.Node+" is lent")

		setController(cluster, old, "ReplicaSet", readShopObject(t, cluster, "apps", "replicasets"))
		time.Sleep(time.Minute)

		require.Len(t, shopPods(cluster), 1)
		require.Equal(t, old.UID, shopPods(cluster)[0].UID, "the unready pod is deleted first")
		cluster.AssertInService(t)
	})
}

func TestQuotaSetsReplicaFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		addShop(cluster, memkube.Workload{Quota: 1})

		cluster.Kubernetes().ScaleDeployment("shop", "web", 2)

		require.Len(t, shopPods(cluster), 1)
		require.Contains(t, string(readShopObject(t, cluster, "apps", "replicasets").JSON), "ReplicaFailure")

		cluster.Kubernetes().ScaleDeployment("shop", "web", 0)
		time.Sleep(time.Minute)

		require.Empty(t, shopPods(cluster))
		require.NotContains(t, string(readShopObject(t, cluster, "apps", "replicasets").JSON), "ReplicaFailure")
	})
}

func TestUpdateOfAPod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
		pod := addShop(cluster, memkube.Workload{Containers: []kube.Container{{Name: "web", Image: "web:1"}}})
		q := kube.ObjectQuery{Version: "v1", Resource: "pods", Namespace: "shop", Name: pod.Name}
		manifest := json.RawMessage(
			bytes.Replace(readShopObject(t, cluster, "", "pods").JSON, []byte("web:1"), []byte("web:2"), 1))

		require.NoError(t, cluster.Kube().DryRun().UpdateObject(t.Context(), q, manifest))
		require.Equal(t, "web:1", shopPods(cluster)[0].Containers[0].Image)

		require.NoError(t, cluster.Kube().UpdateObject(t.Context(), q, manifest))
		require.Equal(t, "web:2", shopPods(cluster)[0].Containers[0].Image)

		require.ErrorIs(t, cluster.Kube().UpdateObject(t.Context(), q, manifest), lifecycle.Conflict)
	})
}
