package fakes_test

import (
	"path"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// requireVersions checks the versions of a master's kubelet and API server.
func requireVersions(t *testing.T, cluster *fakes.Cluster, master, kubelet, apiServer string) {
	t.Helper()
	n, err := cluster.Kube().Node(t.Context(), master)
	require.NoError(t, err)
	require.Equal(t, kubelet, n.KubeletVersion, master)

	pod, ok := findPod(cluster, "kube-system", "kube-apiserver-"+master)
	require.True(t, ok)
	require.Equal(t, "kube-apiserver:"+apiServer, path.Base(pod.Containers[0].Image), master)
}

func TestEachReleaseHasItsKubernetes(t *testing.T) {
	versions := map[fakes.Release]string{
		fakes.CSM12: "v1.20.13", fakes.CSM14: "v1.21.12", fakes.CSM16: "v1.24.17", fakes.CSM17: "v1.32.5",
	}
	for release, want := range versions {
		t.Run(string(release), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Release: release, Masters: 3})
				requireVersions(t, cluster, "ncn-m002", want, want)

				next, _ := release.NextImages()
				require.NoError(t, ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-m002"), ncn.Master,
					ncn.Image(next.Path, next.Version)))

				requireVersions(t, cluster, "ncn-m002", want, want)
				require.Equal(t, want, fakeaccess.ClusterOf(cluster).KubeStore().ServerVersion())
			})
		})
	}
}

// rebuildWithLaterRelease rebuilds ncn-m002 of a cluster of CSM 1.4, after HPE's scripts have
// prepared the release.
func rebuildWithLaterRelease(t *testing.T, release, imageName string) *fakes.Cluster {
	const id = "15151515-1515-4515-8515-151515151515"
	cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM14, Masters: 3})
	cluster.AddBootImage("boot-images/"+id, imageName)
	for name, text := range map[string]string{"prereqs.done": "", "ncn-m001/state": "CSM_SERVICE_UPGRADE\n"} {
		record := fakes.File{Data: []byte(text), Mode: 0o644}
		require.NoError(t, cluster.Machine("ncn-m001").PutFile("/etc/cray/upgrade/csm/csm-"+release+"/"+name, record))
	}

	image := ncn.Image("boot-images", id)
	require.NoError(t, ncn.Rebuild(t.Context(), cluster.Site().Host("ncn-m002"), ncn.Master, image))
	return cluster
}

func TestAPIServersKeepTheirVersionUntilTheControlPlaneIsUpgraded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := rebuildWithLaterRelease(t, "1.5.0", "master-secure-kubernetes-5.2.54-x86_64.squashfs")
		time.Sleep(time.Minute) // let the static pods start
		requireVersions(t, cluster, "ncn-m002", "v1.22.13", "v1.21.12")
		require.Equal(t, "v1.21.12", fakeaccess.ClusterOf(cluster).KubeStore().ServerVersion())

		fakeaccess.MachineOf(cluster.Machine("ncn-m002")).UpgradeControlPlane()
		requireVersions(t, cluster, "ncn-m002", "v1.22.13", "v1.22.13")
		requireVersions(t, cluster, "ncn-m003", "v1.21.12", "v1.22.13")
		require.Equal(t, "v1.22.13", fakeaccess.ClusterOf(cluster).KubeStore().ServerVersion())
	})
}

func TestMasterJoinsWithTheAPIServerThatCSM16HasPrepared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := rebuildWithLaterRelease(t, "1.6.0", "master-secure-kubernetes-6.2.30-x86_64.squashfs")

		requireVersions(t, cluster, "ncn-m002", "v1.24.17", "v1.24.17")
		requireVersions(t, cluster, "ncn-m003", "v1.21.12", "v1.21.12")
	})
}

func TestImageOfUnknownReleaseKeepsTheKubeletVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := rebuildWithLaterRelease(t, "1.5.0", "site-image")

		requireVersions(t, cluster, "ncn-m002", "v1.21.12", "v1.21.12")
	})
}

func TestCSM17HasCiliumAndNoCPS(t *testing.T) {
	cluster := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM17, Masters: 1, Workers: 1})

	global, err := cluster.BSS().Get(t.Context(), bss.Global)
	require.NoError(t, err)
	plugin, _ := bss.GetMetaData(global, "k8s-primary-cni")
	require.Equal(t, "cilium", plugin)

	for selector, want := range map[string]int{"k8s-app=cilium": 2, "name=weave-net": 0} {
		list, err := cluster.Kube().Pods(t.Context(), kube.PodQuery{Namespace: "kube-system", Labels: selector})
		require.NoError(t, err)
		require.Len(t, list.Pods, want, selector)
	}

	_, err = cluster.CPS().Projectors(t.Context())
	require.ErrorIs(t, err, lifecycle.NotFound)
	worker, err := cluster.Kube().Node(t.Context(), "ncn-w001")
	require.NoError(t, err)
	require.NotContains(t, worker.Labels, "cps-pm-node")
}
