package losses_test

import (
	"io/fs"
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
)

const hostDir = "/opt/orders"

// addWriter starts a workload on the node that has written to its hostPath.
func addWriter(n *rig.KubeadmNode, kind, dir string) {
	n.Cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: kind, Namespace: "shop", Name: path.Base(dir), Replicas: 1, On: []string{n.Node},
		HostPaths: []string{dir},
	})
	rig.WriteTable(n, n.Machine, dir, "rows")
	time.Sleep(time.Minute)
}

func TestHostPathOfAPodIsKeptOrAskedFor(t *testing.T) {
	for name, prepare := range map[string]func(*rig.KubeadmNode){
		"on the node": func(n *rig.KubeadmNode) { addWriter(n, "StatefulSet", hostDir) },
		"waiting for a drained node": func(n *rig.KubeadmNode) {
			for _, name := range []string{"worker1", "worker2", "worker3"} {
				n.Cluster.Kubernetes().Cordon(name, "admin")
			}
			n.Cluster.Kubernetes().AddPod(kube.Pod{
				Meta: kube.Meta{Namespace: "shop", Name: "orders"}, Phase: kube.Pending, HostPaths: []string{hostDir},
			})
		},
		"static": func(n *rig.KubeadmNode) {
			manifest := `{kind: Pod, metadata: {name: orders, namespace: shop}, spec: {
				containers: [{volumeMounts: [{name: data, mountPath: /data}]}],
				volumes: [{name: data, hostPath: {path: ` + hostDir + `}}]}}`
			file := fakes.File{Mode: 0o600, Data: []byte(manifest)}
			time.Sleep(time.Minute) // so that the file is newer than the image
			require.NoError(n, n.Machine.PutFile("/etc/kubernetes/manifests/orders.yaml", file))
		},
	} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", true, func(n *rig.KubeadmNode) {
				prepare(n)
				rig.WriteTable(n, n.Machine, hostDir, "rows")
				require.ErrorContains(n, rig.RequireAsks(n, n.Rebuild(), "volume:"+hostDir), "shop/orders")

				rig.BackUpOnAllNodes(n.Site, hostDir)
				require.Empty(n, n.Forecast(n.Spec()).Losses)
			})
			rig.RunOnKubeadmNode(t, "worker2", true, func(n *rig.KubeadmNode) {
				prepare(n)
				rig.RequireAsks(n, n.RunAsJob(n.PrepareDeadNode()), "volume:"+hostDir)
			})
		})
	}
}

func TestAcceptedHostPathOutlastsTheDrain(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", true, func(n *rig.KubeadmNode) {
		addWriter(n, "Deployment", hostDir)
		n.FailJobAt("backup", n.Spec().WithConsent(rig.Accepting(n.Node, "volume:"+hostDir)))
		require.NoError(n, n.ContinueJob())
		n.RequireInService(2)
	})
}

func TestHostPathsWithoutDataNeedNoConsent(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", true, func(n *rig.KubeadmNode) {
		addWriter(n, "DaemonSet", "/var/lib/calico")
		for _, dir := range []string{"/var/log/shop", "/tmp/scratch", "/var/cache/build", "/srv/data/kept"} {
			addWriter(n, "Deployment", dir)
		}
		require.NoError(n, n.Rebuild())
	})
}

func TestHostPathsThatLookHarmlessAreAskedFor(t *testing.T) {
	mirror := kube.Meta{
		Name: "etcd-events-worker2", Labels: map[string]string{"tier": "control-plane"},
		Annotations: map[string]string{"kubernetes.io/config.mirror": "x"},
	}
	for dir, meta := range map[string]kube.Meta{
		"/etc/pihole": {Name: "dns"}, "/var/lib/spire/server": {Name: "spire"}, "/var/lib/etcd-events": mirror,
	} {
		rig.RunOnKubeadmNode(t, "worker2", true, func(n *rig.KubeadmNode) {
			n.Cluster.Kubernetes().AddPod(kube.Pod{Meta: meta, Node: n.Node, HostPaths: []string{dir}})
			require.NoError(n, n.Machine.PutFile(dir, fakes.File{Mode: fs.ModeDir | 0o755})) // filled until the drain
			rig.RequireAsks(n, n.Rebuild(), "volume:"+dir)
		})
	}
}

func TestDirectoryThatAStaticPodReadsDoesNotComeBackEmpty(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", true, func(n *rig.KubeadmNode) {
		n.MountDirectory(rig.ProxyManifest, hostDir, fakes.File{Mode: fs.ModeDir | 0o755})
		rig.WriteTable(n, n.Machine, hostDir, "rows")
		rig.RequireAsks(n, n.Rebuild(), "file:"+hostDir)
		rig.BackUpOnAllNodes(n.Site, hostDir)
		require.NoError(n, n.Rebuild())
		require.Equal(n, "rows", rig.ReadTable(n.Machine, hostDir))
	})
}
