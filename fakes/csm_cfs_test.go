package fakes_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/power"
)

func getCFSComponent(t *testing.T, cluster *fakes.Cluster, node string) csm.Component {
	t.Helper()
	comp, err := cluster.CFS().Component(t.Context(), cluster.Machine(node).XName())
	require.NoError(t, err)
	return comp
}

const desired = "management-23.11"

var configured = csm.Component{Status: csm.FullyConfigured, Enabled: true, Desired: desired}

// TestConfigurationAfterAnInstallation follows a component from one installation of its node to the
// end of the next.
func TestConfigurationAfterAnInstallation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fastLayout)
		pending := csm.Component{Status: csm.Configuring, Enabled: true, Desired: desired}
		require.Equal(t, configured, getCFSComponent(t, cluster, "ncn-w001"))

		reinstallNode(t, cluster, "ncn-w001")
		require.Equal(t, configured, getCFSComponent(t, cluster, "ncn-w001"), "the status of the old system stays")
		require.Equal(t, configured, getCFSComponent(t, cluster, "ncn-w002"))

		// The node reports after 5 s.
		time.Sleep(5*time.Second - time.Millisecond)
		require.Equal(t, configured, getCFSComponent(t, cluster, "ncn-w001"))
		time.Sleep(time.Millisecond)
		require.Equal(t, pending, getCFSComponent(t, cluster, "ncn-w001"))

		// The configuration takes another 60 s.
		time.Sleep(60*time.Second - time.Millisecond)
		require.Equal(t, pending, getCFSComponent(t, cluster, "ncn-w001"))
		time.Sleep(time.Millisecond)
		require.Equal(t, configured, getCFSComponent(t, cluster, "ncn-w001"))

		setPowerAndWait(t, cluster, "ncn-w001", power.ActionOff) // the reporter runs at each boot
		setPowerAndWait(t, cluster, "ncn-w001", power.ActionOn)
		time.Sleep(10*time.Second + 5*time.Second) // the boot from its disks, and the report
		require.Equal(t, pending, getCFSComponent(t, cluster, "ncn-w001"))
		time.Sleep(60 * time.Second)
		require.Equal(t, configured, getCFSComponent(t, cluster, "ncn-w001"))
	})
}

// TestConfigurationIsInterrupted cuts the power between the report and the end of the
// configuration.
func TestConfigurationIsInterrupted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fastLayout)
		reinstallNode(t, cluster, "ncn-w001")
		time.Sleep(6 * time.Second) // the node has reported

		setPowerAndWait(t, cluster, "ncn-w001", power.ActionOff)
		time.Sleep(time.Hour) // longer than any CFS session
		require.Equal(t, csm.Configuring, getCFSComponent(t, cluster, "ncn-w001").Status,
			"a node that is off is not configured")

		setPowerAndWait(t, cluster, "ncn-w001", power.ActionOn)
		time.Sleep(10*time.Second + 5*time.Second) // from its disks, and the report
		require.Equal(t, csm.Configuring, getCFSComponent(t, cluster, "ncn-w001").Status)
		time.Sleep(60 * time.Second)
		require.Equal(t, configured, getCFSComponent(t, cluster, "ncn-w001"))
	})
}

func TestSetComponent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fastLayout)
		xname := cluster.Machine("ncn-w001").XName()
		failed := csm.Component{Status: csm.FailedConfig, Enabled: true, Desired: desired, Errors: 3}
		reinstallNode(t, cluster, "ncn-w001")
		time.Sleep(6 * time.Second) // the node has reported

		cluster.SetCFSComponent(xname, failed)
		time.Sleep(time.Hour) // longer than any CFS session, as in each wait below
		require.Equal(t, failed, getCFSComponent(t, cluster, "ncn-w001"), "the running session does not overwrite it")

		reinstallNode(t, cluster, "ncn-w001")
		time.Sleep(time.Hour)
		require.Equal(t, configured, getCFSComponent(t, cluster, "ncn-w001"), "an installation does")

		cluster.SetCFSComponent(xname, csm.Component{Status: csm.Unconfigured})
		reinstallNode(t, cluster, "ncn-w001")
		time.Sleep(time.Hour)
		require.Equal(t, csm.Component{Status: csm.Unconfigured, Enabled: true},
			getCFSComponent(t, cluster, "ncn-w001"), "nothing is desired")

		_, err := cluster.CFS().Component(t.Context(), "x1000c0s0b0n0")
		require.ErrorIs(t, err, lifecycle.NotFound)
		cluster.SetCFSComponent("x1000c0s0b0n0", failed)
		comp, err := cluster.CFS().Component(t.Context(), "x1000c0s0b0n0")
		require.NoError(t, err)
		require.Equal(t, failed, comp)
	})
}

func TestConfigurationFaults(t *testing.T) {
	cluster := fakes.NewCluster(t, fastLayout)

	cluster.Fail(fakes.CFSRead.On("ncn-w001"), lifecycle.Denied)
	require.Equal(t, configured, getCFSComponent(t, cluster, "ncn-w002"))
	_, err := cluster.CFS().Component(t.Context(), cluster.Machine("ncn-w001").XName())
	require.ErrorIs(t, err, lifecycle.Denied)

	cluster.SetCFSComponent(cluster.Machine("ncn-w001").XName(), csm.Component{Status: csm.Configuring})
	cluster.ServeStale(fakes.CFSRead.On("ncn-w001"))
	require.Equal(t, configured, getCFSComponent(t, cluster, "ncn-w001"))
	require.Equal(t, csm.Configuring, getCFSComponent(t, cluster, "ncn-w001").Status)

	require.Empty(t, cluster.Calls(), "reads are not recorded")
}
