package losses_test

import (
	"fmt"
	"io/fs"
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

const hostDir = "/opt/orders"

// addWriter starts a workload on the node that has written to its hostPath.
func addWriter(n *rig.KubeadmNode, kind, dir string) {
	n.Cluster.Kubernetes().AddWorkload(memkube.Workload{
		Kind: kind, Namespace: "shop", Name: path.Base(dir), Replicas: 1, On: []string{n.Node},
		HostPaths: []string{dir},
	})
	rig.WriteTable(n, n.Machine, dir, "rows")
	time.Sleep(time.Minute) // until the pod is running
}

func TestHostPathOfAPodIsKeptOrNeedsConsent(t *testing.T) {
	tests := map[string]func(*rig.KubeadmNode){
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
	}

	for name, prepare := range tests {
		t.Run(name+"/reachable node", func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				prepare(n)
				rig.WriteTable(t, n.Machine, hostDir, "rows")

				require.ErrorContains(t, rig.RequireConsentError(t, n.Rebuild(), "volume:"+hostDir), "shop/orders")

				rig.SetBackupPaths(n.Site, hostDir)
				require.Empty(t, n.PreviewDetails(n.Spec()).Losses)
			})
		})

		t.Run(name+"/dead node", func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				prepare(n)

				err := n.RunAsJob(n.PrepareDeadNode())

				rig.RequireConsentError(t, err, "volume:"+hostDir)
			})
		})
	}
}

// addCSMWriter starts the pod shop/orders on a CSM node. Of its three hostPath volumes, only
// hostDir has data worth keeping.
func addCSMWriter(t *testing.T, n *rig.NodeFixture) {
	n.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "shop", Name: "orders", Replicas: 1, On: []string{n.Name},
		HostPaths: []string{hostDir, "/opt/unused", "/var/log/shop"},
	})
	rig.WriteTable(t, n.Machine, hostDir, "rows")
	rig.WriteTable(t, n.Machine, "/var/log/shop", "lines")
}

func TestDrainDoesNotHideALoss(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		addCSMWriter(t, n)
		n.MustRunOps(ncn.Drain, ncn.Drain) // the second drain finds no pod, and must keep the record
		refusal := rig.RequireConsentError(t, n.WithOtherJournal().RunOp(ncn.Wipe), "volume:"+hostDir)
		require.Len(t, refusal.Losses, 1)
		require.ErrorContains(t, refusal, "shop/orders")

		rig.SetBackupPaths(n.Site, hostDir)
		n.MustRunOps(ncn.Wipe, ncn.Reboot, ncn.Restore)
		require.Equal(t, "rows", rig.ReadTable(n.Machine, hostDir))
	})
}

func TestEvictedHostPathIsRememberedUntilTheRebuild(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		addCSMWriter(t, n)
		require.NoError(t, kube.Drain(t.Context(), n.Kube(), n.Name, kube.WithPolicy(kube.Policy{EmptyDir: true})))
		n.MustRunOps(ncn.Uncordon)

		rig.RequireConsentError(t, n.RunOp(ncn.Rebuild), "volume:"+hostDir)
		require.NoError(t, n.RunOp(ncn.Rebuild, ncn.Accept("volume:"+hostDir, rig.Reason)))

		// The new OS never had the directory.
		n.LosePower()
		require.Empty(t, rig.RequireConsentError(t, n.RunOp(ncn.Rebuild), "unreachable").Losses)
	})
}

func TestMergedHostPathsStillNeedConsent(t *testing.T) {
	// A pod that mounts one of the first two directories itself is taken for a node agent.
	for dir, needsConsent := range map[string]bool{"/": true, "/var/lib": true, "/var/log": false} {
		t.Run(dir, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				var paths []string
				for i := range 300 { // too many for the annotation
					paths = append(paths, path.Join(dir, fmt.Sprintf("%0250d", i)))
				}
				n.Kubernetes().AddWorkload(memkube.Workload{
					Kind: "StatefulSet", Namespace: "shop", Name: "orders", Replicas: 1, On: []string{n.Name},
					HostPaths: paths,
				})
				rig.WriteTable(t, n.Machine, paths[0], "rows")
				n.MustRunOps(ncn.Drain)

				err := n.RunOp(ncn.Rebuild)

				if needsConsent {
					require.ErrorContains(t, rig.RequireConsentError(t, err, "volume:"+dir), "shop/orders")
					err = n.RunOp(ncn.Rebuild, ncn.Accept("volume:"+dir, rig.Reason))
				}
				require.NoError(t, err)
			})
		})
	}
}

func TestBackupRemembersTheEvictedHostPathsOfADeletedNode(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		addCSMWriter(t, n)
		n.MustRunOps(ncn.Drain, ncn.Backup)
		n.LosePower()
		n.Kubernetes().RemoveNode(n.Name)

		err := n.RunOp(ncn.Rebuild, ncn.Unreachable())

		rig.RequireConsentError(t, err, "volume:"+hostDir)
	})
}

func TestDrainEvictsNothingUntilHostPathsAreRecorded(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		addCSMWriter(t, n)
		// The node is already cordoned, so the patch that fails is the one that records the
		// paths.
		n.Kubernetes().Cordon(n.Name, "admin")
		n.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.KubePatchNode {
				return lifecycle.Denied
			}
			return nil
		}, nil)
		require.ErrorIs(t, n.RunOp(ncn.Drain), lifecycle.Denied)

		n.OnCall(nil, nil)
		time.Sleep(10 * time.Minute) // long enough for an evicted pod to disappear
		rig.RequireConsentError(t, n.RunOp(ncn.Rebuild), "volume:"+hostDir)
	})
}

func TestHostPathThatAppearsBeforeTheDrainIsNotErased(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.AfterStep("bmc-check", func(lifecycle.Event) { addWriter(n, "Deployment", hostDir) })

		rig.RequireConsentError(t, n.RunRebuildJob(), "volume:"+hostDir)
		n.RequireOldSystem()

		n.AfterStep("bmc-check", func(lifecycle.Event) {})
		addWriter(n, "Deployment", "/opt/invoices")
		require.NoError(t, ncn.Drain(t.Context(), n.Host()))
		rig.RequireConsentError(t, n.Rebuild(), "volume:"+hostDir, "volume:/opt/invoices")
	})
}

func TestHostPathStaysAcceptedAfterTheDrain(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		addWriter(n, "Deployment", hostDir)
		n.FailJobAt("backup", n.Spec().WithConsent(rig.ConsentToLosses(n.Node, "volume:"+hostDir)))

		err := n.ContinueJob()

		require.NoError(t, err)
		n.RequireInService(rig.ReinstalledOnce)
	})
}

func TestHostPathsWithoutDataNeedNoConsent(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		addWriter(n, "DaemonSet", "/var/lib/calico")
		for _, dir := range []string{"/var/log/shop", "/tmp/scratch", "/var/cache/build", "/srv/data/kept"} {
			addWriter(n, "Deployment", dir)
		}

		require.NoError(t, n.Rebuild())
	})
}

func TestHostPathsThatLookHarmlessNeedConsent(t *testing.T) {
	mirror := kube.Meta{
		Name: "etcd-events-worker2", Labels: map[string]string{"tier": "control-plane"},
		Annotations: map[string]string{"kubernetes.io/config.mirror": "x"},
	}
	podsByDir := map[string]kube.Meta{
		"/etc/pihole":           {Name: "dns"},
		"/var/lib/spire/server": {Name: "spire"},
		"/var/lib/etcd-events":  mirror,
	}

	for dir, meta := range podsByDir {
		t.Run(meta.Name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				n.Cluster.Kubernetes().AddPod(kube.Pod{Meta: meta, Node: n.Node, HostPaths: []string{dir}})

				// The directory is empty, but the pod can write to it until the drain.
				require.NoError(t, n.Machine.PutFile(dir, fakes.File{Mode: fs.ModeDir | 0o755}))

				err := n.Rebuild()

				rig.RequireConsentError(t, err, "volume:"+dir)
			})
		})
	}
}

func TestDirectoryThatAStaticPodReadsDoesNotComeBackEmpty(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.MountDirectory(rig.ProxyManifest, hostDir, fakes.File{Mode: fs.ModeDir | 0o755})
		rig.WriteTable(t, n.Machine, hostDir, "rows")

		rig.RequireConsentError(t, n.Rebuild(), "file:"+hostDir)

		rig.SetBackupPaths(n.Site, hostDir)
		require.NoError(t, n.Rebuild())
		require.Equal(t, "rows", rig.ReadTable(n.Machine, hostDir))
	})
}
