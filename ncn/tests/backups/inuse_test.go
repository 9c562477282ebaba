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

// runWithNewerRows runs a test on a node whose table has changed since its backup.
func runWithNewerRows(t *testing.T, test func(*testing.T, *rig.KubeadmNode)) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		rig.BackUpOnAllNodes(n.Site, "/opt/volumes")
		rig.WriteTable(t, n.Machine, volumeDir, "rows")
		require.NoError(t, ncn.Backup(t.Context(), n.Host()))
		time.Sleep(time.Minute)
		rig.WriteTable(t, n.Machine, volumeDir, "newer rows")
		test(t, n)
	})
}

func requireRestoreRefused(n *rig.KubeadmNode, kind lifecycle.Kind) {
	n.Helper()
	err := ncn.Restore(n.Context(), n.Host())
	require.ErrorIs(n, err, kind)
	require.Equal(n, lifecycle.StateRefused, lifecycle.StateOf(err))
	require.Equal(n, "newer rows", rig.ReadTable(n.Machine, volumeDir))
}

func requireRestored(n *rig.KubeadmNode, opts ...ncn.Option) {
	n.Helper()
	require.NoError(n, ncn.Restore(n.Context(), n.Host(), opts...))
	require.Equal(n, "rows", rig.ReadTable(n.Machine, volumeDir))
}

func TestRestoreLeavesAVolumeInServiceAlone(t *testing.T) {
	runWithNewerRows(t, func(t *testing.T, n *rig.KubeadmNode) {
		require.NoError(t, n.Machine.AddLocalVolume("db", volumeDir))
		requireRestoreRefused(n, lifecycle.Precondition)

		require.NoError(t, ncn.Drain(t.Context(), n.Host()))
		requireRestored(n)
		require.NoError(t, ncn.Uncordon(t.Context(), n.Host()))
		requireRestored(n) // a restore that changes nothing needs no drain
	})
}

func TestCordonDoesNotFreeAMountedVolume(t *testing.T) {
	runWithNewerRows(t, func(t *testing.T, n *rig.KubeadmNode) {
		require.NoError(t, n.Machine.AddLocalVolume("db", volumeDir))
		k := n.Cluster.Kubernetes()
		k.AddPod(kube.Pod{Meta: kube.Meta{Namespace: "default", Name: "db"}, Node: n.Node, Claims: []string{"db"}})
		k.Cordon(n.Node, "admin")
		requireRestoreRefused(n, lifecycle.Precondition)
	})
}

func TestRestoreUnderADaemonSetNeedsConsent(t *testing.T) {
	runWithNewerRows(t, func(t *testing.T, n *rig.KubeadmNode) {
		n.Cluster.Kubernetes().AddWorkload(memkube.Workload{
			Kind: "DaemonSet", Namespace: "shop", Name: "db", HostPaths: []string{volumeDir},
		})
		time.Sleep(time.Minute)
		require.NoError(t, ncn.Drain(t.Context(), n.Host()))
		requireRestoreRefused(n, lifecycle.Precondition)
		requireRestored(n, ncn.Accept("in-use", rig.Reason))
	})
}

func TestRestoreOutsideVolumesNeedsNoDrain(t *testing.T) {
	runWithNewerRows(t, func(t *testing.T, n *rig.KubeadmNode) {
		rig.AddVolumeWithTable(t, n.Machine, "other", "/opt/volumes2")
		n.Cluster.Kubernetes().AddPod(kube.Pod{
			Meta: kube.Meta{Namespace: "default", Name: "agent"}, Node: n.Node,
			Claims: []string{"other"}, HostPaths: []string{"/"},
		})
		requireRestored(n)
	})
}

type hiddenPods struct{ kube.API }

func (hiddenPods) Pods(context.Context, kube.PodQuery) (kube.PodList, error) {
	return kube.PodList{}, lifecycle.Denied
}

func TestRestoreNeedsConsentIfPodsCannotBeListed(t *testing.T) {
	runWithNewerRows(t, func(t *testing.T, n *rig.KubeadmNode) {
		n.Site.Kube = hiddenPods{n.Site.Kube}
		requireRestoreRefused(n, lifecycle.Denied)
		requireRestored(n, ncn.Accept("in-use", rig.Reason))
	})
}

func TestContinuedRebuildLeavesAVolumeInServiceAlone(t *testing.T) {
	for name, resolve := range map[string]func(p *rig.NodeFixture, id string) error{
		"drain": func(p *rig.NodeFixture, id string) error {
			p.MustRunOps(ncn.Drain)
			return p.ContinueJob(p.Jobs(), id)
		},
		"accept": func(p *rig.NodeFixture, id string) error {
			spec := rig.RebuildSpec(p.Name).WithConsent(rig.ConsentToLosses(p.Name, "in-use"))
			require.NoError(p.T, p.Jobs().Update(p.T.Context(), id, spec))
			return p.Jobs().Execute(p.T.Context(), id)
		},
	} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM16, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
				rig.BackUpOnAllNodes(p.Site, volumeDir)
				rig.WriteTable(t, p.Machine, volumeDir, "rows")
				jobs, id := p.FailJobAt("restore", rig.RebuildSpec(p.Name))
				time.Sleep(time.Hour)
				p.Kubernetes().ChangeNode(p.Name, func(n *kube.Node) { n.Unschedulable = false })
				p.Kubernetes().AddWorkload(memkube.Workload{
					Kind: "StatefulSet", Namespace: "shop", Name: "db", Replicas: 1, On: []string{p.Name},
					HostPaths: []string{volumeDir},
				})
				time.Sleep(time.Minute)

				require.ErrorContains(t, p.ContinueJob(jobs, id), "shop/db")
				require.Empty(t, rig.ReadTable(p.Machine, volumeDir))

				require.NoError(t, resolve(p, id))
				require.Equal(t, "rows", rig.ReadTable(p.Machine, volumeDir))
			})
		})
	}
}
