package backups_test

import (
	"context"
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

const volumeDir = "/opt/volumes/db"

// backUpAndChangeTable backs up a table with "rows", and then changes it to "newer rows".
func backUpAndChangeTable(t *testing.T, n *rig.KubeadmNode) {
	rig.SetBackupPaths(n.Site, "/opt/volumes")
	rig.WriteTable(t, n.Machine, volumeDir, "rows")
	require.NoError(t, ncn.Backup(t.Context(), n.Host()))
	time.Sleep(time.Minute) // so that the change is newer than the backup
	rig.WriteTable(t, n.Machine, volumeDir, "newer rows")
}

// requireRestoreRefused runs a restore, and requires that it leaves the newer rows alone.
func requireRestoreRefused(n *rig.KubeadmNode, kind lifecycle.Kind) {
	n.Helper()
	err := ncn.Restore(n.Context(), n.Host())
	require.ErrorIs(n, err, kind)
	require.Equal(n, lifecycle.StateRefused, lifecycle.StateOf(err))
	require.Equal(n, "newer rows", rig.ReadTable(n.Machine, volumeDir))
}

// requireRestored runs a restore, and requires that the table is back in its saved state.
func requireRestored(n *rig.KubeadmNode, opts ...ncn.Option) {
	n.Helper()
	require.NoError(n, ncn.Restore(n.Context(), n.Host(), opts...))
	require.Equal(n, "rows", rig.ReadTable(n.Machine, volumeDir))
}

func TestRestoreLeavesAVolumeInServiceAlone(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		backUpAndChangeTable(t, n)
		require.NoError(t, n.Machine.AddLocalVolume("db", volumeDir))

		requireRestoreRefused(n, lifecycle.Precondition)

		require.NoError(t, ncn.Drain(t.Context(), n.Host()))
		requireRestored(n)

		require.NoError(t, ncn.Uncordon(t.Context(), n.Host()))
		requireRestored(n) // a restore that changes nothing needs no drain
	})
}

func TestCordonDoesNotFreeAMountedVolume(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		backUpAndChangeTable(t, n)
		require.NoError(t, n.Machine.AddLocalVolume("db", volumeDir))
		k := n.Cluster.Kubernetes()
		k.AddPod(kube.Pod{Meta: kube.Meta{Namespace: "default", Name: "db"}, Node: n.Node, Claims: []string{"db"}})
		k.Cordon(n.Node, "admin")

		requireRestoreRefused(n, lifecycle.Precondition)
	})
}

func TestRestoreUnderADaemonSetNeedsConsent(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		backUpAndChangeTable(t, n)
		n.Cluster.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "DaemonSet", Namespace: "shop", Name: "db", HostPaths: []string{volumeDir},
		})
		time.Sleep(time.Minute) // until the pod is running
		require.NoError(t, ncn.Drain(t.Context(), n.Host()))

		requireRestoreRefused(n, lifecycle.Precondition)
		requireRestored(n, ncn.Accept("in-use", rig.Reason))
	})
}

func TestRestoreOutsideVolumesNeedsNoDrain(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		backUpAndChangeTable(t, n)
		rig.AddVolumeWithTable(t, n.Machine, "other", "/opt/volumes2")
		n.Cluster.Kubernetes().AddPod(kube.Pod{
			Meta: kube.Meta{Namespace: "default", Name: "agent"}, Node: n.Node,
			Claims: []string{"other"}, HostPaths: []string{"/"},
		})

		requireRestored(n)
	})
}

// hiddenPods is a Kubernetes API that denies listing pods.
type hiddenPods struct{ kube.API }

func (hiddenPods) Pods(context.Context, kube.PodQuery) (kube.PodList, error) {
	return kube.PodList{}, lifecycle.Denied
}

func TestRestoreNeedsConsentIfPodsCannotBeListed(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		backUpAndChangeTable(t, n)
		n.Site.Kube = hiddenPods{n.Site.Kube}

		requireRestoreRefused(n, lifecycle.Denied)
		requireRestored(n, ncn.Accept("in-use", rig.Reason))
	})
}

func TestContinuedRebuildLeavesAVolumeInServiceAlone(t *testing.T) {
	tests := map[string]func(n *rig.NodeFixture, id string) error{
		"drain": func(n *rig.NodeFixture, id string) error {
			n.MustRunOps(ncn.Drain)
			return n.ContinueJob(n.Jobs(), id)
		},
		"accept": func(n *rig.NodeFixture, id string) error {
			spec := rig.RebuildSpec(n.Name).WithConsent(rig.ConsentToLosses(n.Name, "in-use"))
			require.NoError(n.T, n.Jobs().Update(n.T.Context(), id, spec))
			return n.Jobs().Execute(n.T.Context(), id)
		},
	}

	for name, resolve := range tests {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				rig.SetBackupPaths(n.Site, volumeDir)
				rig.WriteTable(t, n.Machine, volumeDir, "rows")
				jobs, id := n.FailJobAt("restore", rig.RebuildSpec(n.Name))
				time.Sleep(time.Hour) // until the new system has joined the cluster

				// An administrator uncordons the unrestored node, and a pod mounts the volume.
				n.Kubernetes().ChangeNode(n.Name, func(node *kube.Node) { node.Unschedulable = false })
				n.Kubernetes().AddWorkload(memkube.Workload{
					Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 1, On: []string{n.Name},
					HostPaths: []string{volumeDir},
				})
				time.Sleep(time.Minute) // until the pod is running

				require.ErrorContains(t, n.ContinueJob(jobs, id), "shop/db")
				require.Empty(t, rig.ReadTable(n.Machine, volumeDir))

				require.NoError(t, resolve(n, id))
				require.Equal(t, "rows", rig.ReadTable(n.Machine, volumeDir))
			})
		})
	}
}
