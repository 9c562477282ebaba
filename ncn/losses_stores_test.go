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

func TestDataOfAStorageSystemOnTheRootAreALoss(t *testing.T) {
	for loss, c := range map[string]struct{ driver, file string }{
		"volume:Longhorn": {"driver.longhorn.io", "/var/lib/longhorn/replicas/pvc-1/volume.meta"},
		"volume:Rook":     {"rook-ceph.rbd.csi.ceph.com", "/var/lib/rook/mon-a/data/keyring"},
	} {
		runOnStockNode(t, "worker2", true, func(n *stockNode) {
			require.NoError(n, n.w.Kubernetes().SetObject(kube.Object{JSON: fmt.Appendf(nil, `{
				"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pvc-1"},
				"spec": {"csi": {"driver": %q}}}`, c.driver)}))
			require.Empty(n, n.forecast(n.spec()).Losses)
			require.NoError(n, n.m.PutFile(c.file, fakes.File{Mode: 0o600, Data: []byte("data")}))
			requireAsks(n, n.rebuild(), loss)
			require.NoError(n, n.rebuild(ncn.Accept(loss, testReason)))
		})
	}
}

func TestStepsThatReadABackupOfVolumesHaveItsTime(t *testing.T) {
	runOnStockNode(t, "worker2", true, func(n *stockNode) {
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
