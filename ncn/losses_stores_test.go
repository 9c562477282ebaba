package ncn_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

func (n *kubeadmNode) addVolumeOfDriver(driver string) {
	require.NoError(n, n.w.Kubernetes().SetObject(kube.Object{JSON: fmt.Appendf(nil, `{
		"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pvc-1"},
		"spec": {"csi": {"driver": %q}}}`, driver)}))
}

func TestReplicasOfLonghornAreALossInAnyDirectory(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		n.addVolumeOfDriver("driver.longhorn.io")
		for node, disk := range map[string]string{n.name: "/opt/disk/", "worker1": "/opt/other/"} {
			require.NoError(n, n.w.Kubernetes().SetObject(kube.Object{JSON: fmt.Appendf(nil, `{
				"apiVersion": "longhorn.io/v1beta2", "kind": "Replica", "spec": {"diskPath": %q},
				"metadata": {"namespace": "longhorn-system", "name": %q, "labels": {"longhornnode": %[2]q}}}`,
				disk, node)}))
		}
		writeTable(n, n.m, "/opt/disk/replicas/pvc-1", "rows")
		const loss = "volume:/opt/disk/replicas"
		requireAsks(n, n.rebuild(), loss)
		require.Len(n, requireAsks(n, n.runAsJob(n.prepareDeadNode()), loss).Losses, 1)
	})
}

func TestDataOfAStorageSystemOnTheRootAreALoss(t *testing.T) {
	for loss, c := range map[string]struct{ driver, file string }{
		"volume:/var/lib/longhorn/replicas": {"driver.longhorn.io", "/var/lib/longhorn/replicas/pvc-1/volume.meta"},
		"volume:/var/lib/rook":              {"rook-ceph.rbd.csi.ceph.com", "/var/lib/rook/mon-a/data/keyring"},
	} {
		runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
			n.addVolumeOfDriver(c.driver)
			require.Empty(n, n.forecast(n.spec()).Losses)
			require.NoError(n, n.m.PutFile(c.file, fakes.File{Mode: 0o600, Data: []byte("data")}))
			requireAsks(n, n.rebuild(), loss)
			require.NoError(n, n.rebuild(ncn.Accept(loss, testReason)))
		})
	}
}

func TestStepsThatReadABackupOfVolumesHaveItsTime(t *testing.T) {
	runOnKubeadmNode(t, "worker2", true, func(n *kubeadmNode) {
		plan, err := n.host().Plan(n.Context(), ncn.OpRebuild, ncn.Worker, ncn.Spec{Paths: []string{"opt/volumes"}})
		require.NoError(n, err)
		timeouts := map[string]time.Duration{}
		for _, s := range plan.Steps {
			timeouts[s.ID] = s.Timeout
		}
		for _, id := range []string{"power-off", "arm", "power-on", "admit"} {
			require.Greater(n, timeouts[id], step.BackupTimeout, id)
		}
	})
}
