package patching_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func previewSkipped(f *rig.Fixture, spec ncn.Spec) []string {
	p, err := f.Jobs().Preview(f.T.Context(), spec, job.AllowWaiting())
	require.NoError(f.T, err)
	return ncn.PreviewDetailsOf(p).Skipped
}

func TestPreviewNamesTheNodesThatTheJobLeavesAlone(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"host1", "host2"}, If: ncn.RebootRequired}
		require.Equal(t, spec.Hosts, previewSkipped(f, spec))

		newPatchRun(f, "host1").requestReboot("host1")

		require.Equal(t, []string{"host2"}, previewSkipped(f, spec))
	})
}

func TestPreviewSaysWhetherARepairHasNothingToDo(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpPowerOn, ncn.OpUnlock, ncn.OpUncordon} {
		rig.Subtest(t, string(op), threeMasters, func(t *testing.T, f *rig.Fixture) {
			spec := ncn.Spec{Op: op, Hosts: []string{"worker1"}}
			require.Equal(t, spec.Hosts, previewSkipped(f, spec))

			require.NoError(t, f.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpDrain, Hosts: spec.Hosts}))
			if op == ncn.OpPowerOn {
				require.NoError(t, f.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpPowerOff, Hosts: spec.Hosts}))
			}

			require.Empty(t, previewSkipped(f, spec))
		})
	}
}
