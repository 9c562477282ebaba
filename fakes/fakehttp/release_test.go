package fakehttp_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

func TestDesiredConfigurationIsSetInEachVersion(t *testing.T) {
	for _, release := range []fakes.Release{fakes.CSM14, fakes.CSM16} {
		t.Run(string(release), func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 1, Release: release})
			server := startTestServer(t, fakehttp.Config{Cluster: cluster})
			cfs := csm.NewServices(csm.Config{Gateway: server.URL, HTTP: server.Client()}).CFS

			require.ErrorIs(t, cfs.CheckConfiguration(t.Context(), "next"), lifecycle.NotFound)
			require.ErrorIs(t, cfs.CheckConfiguration(t.Context(), "../components"), lifecycle.Invalid)
			cluster.AddCFSConfiguration("next")
			require.NoError(t, cfs.CheckConfiguration(t.Context(), "next"))

			require.NoError(t, cfs.SetDesired(t.Context(), xname, "next", false))
			got, err := cluster.CFS().Component(t.Context(), xname)
			require.NoError(t, err)
			require.Equal(t, csm.Component{Status: csm.Configuring, Desired: "next"}, got)
		})
	}
}
