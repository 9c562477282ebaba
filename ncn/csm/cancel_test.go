package csm_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// cancelRebuild cancels a rebuild of ncn-w002 during its drain. The fault hits the step cfs-enable.
func cancelRebuild(t *testing.T, cluster *fakes.Cluster, site *ncn.Site, op fakes.Op, fault error) error {
	cluster.OnCall(func(call fakes.Call) error {
		if call.By.Step == "cfs-enable" && call.Op == op {
			return fault
		}
		return nil
	}, nil)
	site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventStep && e.Step == "drain" {
			require.NoError(t, job.New(site.Journal).Cancel(t.Context(), "j", "wrong node"))
		}
	}
	return ncn.Rebuild(t.Context(), site.Host("ncn-w002"), ncn.Worker, ncn.WithID("j"))
}

func TestCanceledJobEnablesCFSOrSaysSo(t *testing.T) {
	onRelease(t, "CFS fails", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		err := cancelRebuild(t, cluster, site, fakes.CFSPatch, lifecycle.Denied)

		require.ErrorContains(t, err, "cfs-enable")
		require.False(t, readComponent(t, cluster, "ncn-w002").Enabled)
	})

	onRelease(t, "the login fails", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		err := cancelRebuild(t, cluster, site, fakes.Exec, lifecycle.Unavailable)

		require.ErrorIs(t, err, lifecycle.Canceled)
		require.True(t, readComponent(t, cluster, "ncn-w002").Enabled, "no boot will enable it")
	})
}

func TestNodeThatDoesNotBootStaysDisabledInCFS(t *testing.T) {
	onRelease(t, "1.6", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		site.Power = nil
		site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventStep && e.Step == "boot" {
				cluster.Fail(fakes.Exec.On("ncn-w002").Times(100000), lifecycle.Unavailable)
				require.NoError(t, job.New(site.Journal).Cancel(t.Context(), "j", "too slow"))
			}
		}

		require.Error(t, ncn.Reboot(t.Context(), site.Host("ncn-w002"), ncn.WithID("j")))

		status, err := job.New(site.Journal).Get(t.Context(), "j", job.WithSteps)
		require.NoError(t, err)
		var warnings string
		for _, s := range status.Hosts[0].Steps {
			if s.Warning {
				warnings += s.Message
			}
		}
		require.Contains(t, warnings, "stays disabled in CFS")
	})
}
