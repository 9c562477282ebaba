package patching_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// CFS keeps the status from before the boot until the node reports, which needs spire-agent.
func TestConditionalRebootDoesNotTrustTheOldCFSStatus(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		p := newPatchRun(f, "ncn-w002")
		f.After("action-patch", func() { f.Machine("ncn-w002").SetServiceEnabled("spire-agent.service", false) })

		for range 2 { // the second call continues the job
			require.ErrorContains(t, p.run(), "has not enabled it yet")

			require.Equal(t, 2, f.Machine("ncn-w002").BootCount())
			require.True(t, f.IsCordoned("ncn-w002"))
		}
	})
}

func TestNodeThatNeedsNoRebootKeepsItsCFSState(t *testing.T) {
	for name, isEnabled := range map[string]bool{"enabled": true, "disabled": false} {
		rig.Subtest(t, name, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			p := newPatchRun(f, "ncn-w002")
			p.newKernel = nil
			xname := f.Machine("ncn-w002").XName()
			before := csm.Component{Status: csm.FullyConfigured, Desired: "management-23.11", Enabled: isEnabled}
			f.SetCFSComponent(xname, before)

			require.NoError(t, p.run())

			after, err := f.CFS().Component(t.Context(), xname)
			require.NoError(t, err)
			require.Equal(t, before, after)
		})
	}
}
