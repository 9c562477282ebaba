package ncn_test

import (
	"io/fs"
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
)

const hostDir = "/opt/orders"

// addWriter starts a workload on the node that has written to its hostPath.
func (n *kubeadmNode) addWriter(kind, dir string) {
	n.w.Kubernetes().AddWorkload(memkube.Workload{
		Kind: kind, Namespace: "shop", Name: path.Base(dir), Replicas: 1, On: []string{n.name},
		HostPaths: []string{dir},
	})
	writeTable(n, n.m, dir, "rows")
	time.Sleep(time.Minute)
}

func TestHostPathOfAPodIsKeptOrAskedFor(t *testing.T) {
	for name, prepare := range map[string]func(*kubeadmNode){
		"on the node": func(n *kubeadmNode) { n.addWriter("StatefulSet", hostDir) },
		"waiting for a drained node": func(n *kubeadmNode) {
			for _, name := range []string{"worker1", "worker2", "worker3"} {
				n.w.Kubernetes().Cordon(name, "admin")
			}
			n.w.Kubernetes().AddPod(kube.Pod{
				Meta: kube.Meta{Namespace: "shop", Name: "orders"}, Phase: kube.Pending, HostPaths: []string{hostDir},
			})
		},
		"static": func(n *kubeadmNode) {
			manifest := `{kind: Pod, metadata: {name: orders, namespace: shop}, spec: {
				containers: [{volumeMounts: [{name: data, mountPath: /data}]}],
				volumes: [{name: data, hostPath: {path: ` + hostDir + `}}]}}`
			file := fakes.File{Mode: 0o600, Data: []byte(manifest)}
			time.Sleep(time.Minute) // so that the file is newer than the image
			require.NoError(n, n.m.PutFile("/etc/kubernetes/manifests/orders.yaml", file))
		},
	} {
		t.Run(name, func(t *testing.T) {
			runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
				prepare(n)
				writeTable(n, n.m, hostDir, "rows")
				require.ErrorContains(n, requireAsks(n, n.rebuild(), "volume:"+hostDir), "shop/orders")

				backUpOnAllNodes(n.site, hostDir)
				require.Empty(n, n.forecast(n.spec()).Losses)
			})
			runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
				prepare(n)
				requireAsks(n, n.runAsJob(n.prepareDeadNode()), "volume:"+hostDir)
			})
		})
	}
}

func TestAcceptedHostPathOutlastsTheDrain(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.addWriter("Deployment", hostDir)
		n.failJobAt("backup", n.spec().WithConsent(accepting(n.name, "volume:"+hostDir)))
		require.NoError(n, n.continueJob())
		n.requireInService(2)
	})
}

func TestHostPathsWithoutDataNeedNoConsent(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.addWriter("DaemonSet", "/var/lib/agent")
		for _, dir := range []string{"/var/log/shop", "/tmp/scratch", "/var/cache/build", "/srv/data/kept"} {
			n.addWriter("Deployment", dir)
		}
		require.NoError(n, n.rebuild())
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
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			n.w.Kubernetes().AddPod(kube.Pod{Meta: meta, Node: n.name, HostPaths: []string{dir}})
			require.NoError(n, n.m.PutFile(dir, fakes.File{Mode: fs.ModeDir | 0o755})) // filled until the drain
			requireAsks(n, n.rebuild(), "volume:"+dir)
		})
	}
}

func TestDirectoryThatAStaticPodReadsDoesNotComeBackEmpty(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.mountDirectory(proxyManifest, hostDir, fakes.File{Mode: fs.ModeDir | 0o755})
		writeTable(n, n.m, hostDir, "rows")
		requireAsks(n, n.rebuild(), "file:"+hostDir)
		backUpOnAllNodes(n.site, hostDir)
		require.NoError(n, n.rebuild())
		require.Equal(n, "rows", readTable(n.m, hostDir))
	})
}
