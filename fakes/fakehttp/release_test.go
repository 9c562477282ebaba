package fakehttp_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/ncn/csm"
	"github.com/ncnkit/lifecycle/ncn/services"
)

// portRecorder sends requests straight to a handler, and keeps the port of the last one.
type portRecorder struct {
	http.Handler
	port string
}

func (p *portRecorder) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	p.port = r.URL.Port()
	p.ServeHTTP(w, r)
	return w.Result(), nil
}

func TestHealthChecksOfCSM12(t *testing.T) {
	for release, want := range map[fakes.Release][]string{
		fakes.CSM12: {"8994", "9001", "9000"}, fakes.CSM14: {"8997", "8997", "8997"},
	} {
		w := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 1, Storage: 1, Release: release})
		servers := &portRecorder{Handler: fakehttp.NewGossHandler(w)}
		checks := csm.NewGoss(csm.Config{HTTP: &http.Client{Transport: servers}})
		nodes, err := w.Nodes(t.Context())
		require.NoError(t, err)
		for i, node := range nodes {
			_, err := checks.Check(t.Context(), node, "ncn-healthcheck-"+string(node.Role))
			require.NoError(t, err)
			require.Equal(t, want[i], servers.port, node.Name)
		}
	}
}

func TestDesiredConfigurationIsSetInEachVersion(t *testing.T) {
	for _, release := range []fakes.Release{fakes.CSM14, fakes.CSM16} {
		w := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 1, Release: release})
		server := startTestServer(t, fakehttp.Config{Cluster: w})
		cfs := csm.NewCFS(csm.Config{Gateway: server.URL, HTTP: server.Client()})
		require.ErrorIs(t, cfs.CheckConfiguration(t.Context(), "next"), lifecycle.NotFound)
		require.ErrorIs(t, cfs.CheckConfiguration(t.Context(), "../components"), lifecycle.Invalid)
		w.AddCFSConfiguration("next")
		require.NoError(t, cfs.CheckConfiguration(t.Context(), "next"))

		require.NoError(t, cfs.SetDesired(t.Context(), xname, "next", false))
		got, err := w.CFS().Component(t.Context(), xname)
		require.NoError(t, err)
		require.Equal(t, services.Component{Status: services.Configuring, Desired: "next"}, got)
	}
}
