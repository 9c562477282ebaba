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
func requireVersions(t *testing.T, w *fakes.Cluster, master, kubelet, apiServer string) {
	t.Helper()
	n, err := w.Kube().Node(t.Context(), master)
	require.NoError(t, err)
	require.Equal(t, kubelet, n.KubeletVersion, master)
	pod, ok := findPod(w, "kube-system", "kube-apiserver-"+master)
	require.True(t, ok)
	require.Equal(t, "kube-apiserver:"+apiServer, path.Base(pod.Containers[0].Image), master)
}

func TestEachReleaseHasItsKubernetes(t *testing.T) {
	for release, want := range map[fakes.Release]string{
		fakes.CSM12: "v1.20.13", fakes.CSM14: "v1.21.12", fakes.CSM16: "v1.24.17", fakes.CSM17: "v1.32.5",
	} {
		synctest.Test(t, func(t *testing.T) {
			w := fakes.NewCluster(t, fakes.Layout{Release: release, Masters: 3})
			requireVersions(t, w, "ncn-m002", want, want)
			next, _ := release.NextImages()
			require.NoError(t, ncn.Rebuild(t.Context(), w.Site().Host("ncn-m002"), ncn.Master,
				ncn.Image(next.Path, next.Version)))
			requireVersions(t, w, "ncn-m002", want, want)
			require.Equal(t, want, fakeaccess.ClusterOf(w).KubeStore().ServerVersion())
		})
	}
}

// rebuildWithLaterRelease rebuilds ncn-m002 of a cluster of CSM 1.4, after HPE's scripts have
// prepared the release.
func rebuildWithLaterRelease(t *testing.T, release, imageName string) *fakes.Cluster {
	const id = "15151515-1515-4515-8515-151515151515"
	w := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM14, Masters: 3})
	w.AddBootImage("boot-images/"+id, imageName)
	for name, text := range map[string]string{"prereqs.done": "", "ncn-m001/state": "CSM_SERVICE_UPGRADE\n"} {
		record := fakes.File{Data: []byte(text), Mode: 0o644}
		require.NoError(t, w.Machine("ncn-m001").PutFile("/etc/cray/upgrade/csm/csm-"+release+"/"+name, record))
	}
	require.NoError(t, ncn.Rebuild(t.Context(), w.Site().Host("ncn-m002"), ncn.Master, ncn.Image("boot-images", id)))
	return w
}

func TestAPIServersKeepTheirVersionUntilTheControlPlaneIsUpgraded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := rebuildWithLaterRelease(t, "1.5.0", "master-secure-kubernetes-5.2.54-x86_64.squashfs")
		time.Sleep(time.Minute)
		requireVersions(t, w, "ncn-m002", "v1.22.13", "v1.21.12")
		require.Equal(t, "v1.21.12", fakeaccess.ClusterOf(w).KubeStore().ServerVersion())

		fakeaccess.MachineOf(w.Machine("ncn-m002")).UpgradeControlPlane()
		requireVersions(t, w, "ncn-m002", "v1.22.13", "v1.22.13")
		requireVersions(t, w, "ncn-m003", "v1.21.12", "v1.22.13")
		require.Equal(t, "v1.22.13", fakeaccess.ClusterOf(w).KubeStore().ServerVersion())
	})
}

func TestMasterJoinsWithTheAPIServerThatCSM16HasPrepared(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := rebuildWithLaterRelease(t, "1.6.0", "master-secure-kubernetes-6.2.30-x86_64.squashfs")
		requireVersions(t, w, "ncn-m002", "v1.24.17", "v1.24.17")
		requireVersions(t, w, "ncn-m003", "v1.21.12", "v1.21.12")
	})
}

func TestImageOfUnknownReleaseKeepsTheKubeletVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		requireVersions(t, rebuildWithLaterRelease(t, "1.5.0", "site-image"), "ncn-m002", "v1.21.12", "v1.21.12")
	})
}

func TestCSM17HasCiliumAndNoCPS(t *testing.T) {
	w := fakes.NewCluster(t, fakes.Layout{Release: fakes.CSM17, Masters: 1, Workers: 1})
	global, err := w.BSS().Get(t.Context(), bss.Global)
	require.NoError(t, err)
	plugin, _ := bss.GetMetaData(global, "k8s-primary-cni")
	require.Equal(t, "cilium", plugin)
	for selector, want := range map[string]int{"k8s-app=cilium": 2, "name=weave-net": 0} {
		list, err := w.Kube().Pods(t.Context(), kube.PodQuery{Namespace: "kube-system", Labels: selector})
		require.NoError(t, err)
		require.Len(t, list.Pods, want, selector)
	}

	_, err = w.CPS().Projectors(t.Context())
	require.ErrorIs(t, err, lifecycle.NotFound)
	worker, err := w.Kube().Node(t.Context(), "ncn-w001")
	require.NoError(t, err)
	require.NotContains(t, worker.Labels, "cps-pm-node")
}
