package losses_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/blockdev"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
)

const topoLVMFinalizer = "topolvm.io/node"

// addTopoLVMVolume puts the CSI volume db and a local volume on the data disk, which a rebuild
// keeps. TopoLVM's finalizer would still delete the CSI volume along with the Node object.
func addTopoLVMVolume(t *testing.T, n *rig.KubeadmNode) {
	rig.AddVolumeWithTable(t, n.Machine, "local", "/srv/data/local")
	n.Machine.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
		disks[1].Children = append(disks[1].Children, &blockdev.Device{
			Name: "/dev/sdb2", Type: "part", Size: 60 << 30, Signature: "LVM2_member",
			Children: []*blockdev.Device{
				{Name: "/dev/mapper/vg-ab--12", Type: "lvm", Size: 50 << 30, Signature: "xfs", UUID: "db"},
			},
		})
		return disks
	})

	require.NoError(t, n.Cluster.Kubernetes().SetObject(kube.Object{JSON: []byte(`{
			"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "db"}, "status": {"phase": "Bound"},
			"spec": {"csi": {"driver": "topolvm.io", "volumeHandle": "ab-12"},
			"claimRef": {"namespace": "shop", "name": "orders"},
			"nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [
			{"key": "topology.topolvm.io/node", "operator": "In", "values": ["worker2"]}]}]}}}}`)}))
}

func setFinalizers(n *rig.KubeadmNode, names ...string) {
	n.Cluster.Kubernetes().ChangeNode(n.Node, func(node *kube.Node) { node.Finalizers = names })
}

func TestVolumeOfTopoLVMSurvivesARebuild(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		addTopoLVMVolume(t, n)
		setFinalizers(n, "wrangler.cattle.io/node")
		require.Empty(t, n.PreviewDetails(n.Spec()).Losses, "Rancher's finalizer is known to be harmless")

		setFinalizers(n, "wrangler.cattle.io/node", topoLVMFinalizer)
		refusal := rig.RequireConsentError(t, n.RunRebuildJob(), "volume:db")
		require.Len(t, refusal.Losses, 1)
		require.ErrorContains(t, refusal, "--skip-node-finalize")
		n.RequireInService(rig.NeverReinstalled)

		// With consent, the rebuild deletes the Node, and the controllers remove their
		// finalizers.
		n.Cluster.OnCall(func(c fakes.Call) error {
			if c.Op == fakes.KubeDeleteNode {
				setFinalizers(n)
			}
			return nil
		}, nil)
		require.NoError(t, n.FollowAdvice())
		n.RequireInService(rig.ReinstalledOnce)
	})
}

func TestFinalizerOfADeadNodeNeedsConsent(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		addTopoLVMVolume(t, n)
		spec := n.PrepareDeadNode()
		require.Empty(t, n.PreviewDetails(spec).Losses)

		setFinalizers(n, "example.com/cleanup")
		rig.RequireConsentError(t, n.RunAsJob(spec), "volume:db")
	})
}

func TestFinalizerThatAppearsAfterPlanningStopsTheRebuild(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		addTopoLVMVolume(t, n)
		n.AfterStep("backup", func(lifecycle.Event) { setFinalizers(n, topoLVMFinalizer) })

		err := n.RunRebuildJob()

		rig.RequireConsentError(t, err, "volume:db")
		n.RequireOldSystem()
	})
}

func TestFinalizerIsNamedForAVolumeOnAnUnknownDisk(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		addTopoLVMVolume(t, n)
		setFinalizers(n, topoLVMFinalizer)
		n.Machine.ChangeDisks(func(disks []*blockdev.Device) []*blockdev.Device {
			disks[1].Children[1].Children = nil // the volume is newer than the last backup
			return disks
		})

		err := n.RunAsJob(n.PrepareDeadNode())

		refusal := rig.RequireConsentError(t, err, "volume:db")
		require.ErrorContains(t, refusal, "not known to be on a kept disk")
		require.ErrorContains(t, refusal, "--skip-node-finalize")
	})
}
