package fakehttp_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

const xname, desired = "x3000c0s2b0n0", "management-23.11" // of ncn-w001 in a cluster with one master

// TestConfigurationConforms runs one scenario against the in-memory fake, and against the HTTP
// client with both API versions.
func TestConfigurationConforms(t *testing.T) {
	tests := map[string]struct {
		release  fakes.Release
		overHTTP bool
	}{
		"memory":  {release: fakes.CSM16},
		"HTTP v3": {release: fakes.CSM16, overHTTP: true},
		"HTTP v2": {release: fakes.CSM14, overHTTP: true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 1, Release: tt.release})
			cfs := cluster.CFS()
			if tt.overHTTP {
				server := startTestServer(t, fakehttp.Config{Cluster: cluster})
				cfs = csm.NewServices(csm.Config{Gateway: server.URL, HTTP: server.Client()}).CFS
			}

			states := []csm.Component{
				{Status: csm.FullyConfigured, Enabled: true, Desired: desired}, // the initial state
				{Status: csm.Configuring, Enabled: true, Desired: "a b/ü\"", Errors: 1},
				{Status: csm.FailedConfig, Enabled: false, Desired: desired, Errors: 3},
				{Status: csm.Unconfigured, Enabled: true},
			}
			for i, want := range states {
				if i > 0 {
					cluster.SetCFSComponent(xname, want)
				}
				got, err := cfs.Component(t.Context(), xname)
				require.NoError(t, err)
				require.Empty(t, cmp.Diff(want, got))
			}

			_, err := cfs.Component(t.Context(), "x1000c0s0b0n0")
			require.Equal(t, lifecycle.NotFound, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, "Component x1000c0s0b0n0 could not be found")

			cluster.Fail(fakes.CFSRead.On("ncn-w001"), lifecycle.Denied)
			_, err = cfs.Component(t.Context(), xname)
			require.Equal(t, lifecycle.Denied, lifecycle.KindOf(err), "%v", err)

			cluster.Hang(fakes.CFSRead.On("ncn-w001"))
			ctx, cancel := context.WithCancel(t.Context())
			go func() {
				for len(cluster.UnfiredFaults()) > 0 {
					time.Sleep(time.Millisecond)
				}
				cancel()
			}()
			_, err = cfs.Component(ctx, xname)
			require.Error(t, err)
		})
	}
}

// The client detects the API version once, and remembers it.
func TestCFSVersionIsQueriedOnce(t *testing.T) {
	var mu sync.Mutex
	var seen []string
	old := fakes.New(fakes.Layout{Masters: 1, Workers: 1, Release: fakes.CSM14})
	server := startTestServer(t, fakehttp.Config{Cluster: old, OnEvent: func(e fakehttp.Event) {
		mu.Lock()
		defer mu.Unlock()
		seen = append(seen, fmt.Sprint(e.Method, " ", e.Path, " ", e.Status))
	}})
	cfs := csm.NewServices(csm.Config{Gateway: server.URL + "/", HTTP: server.Client()}).CFS

	for range 2 {
		_, err := cfs.Component(t.Context(), xname)
		require.NoError(t, err)
	}

	mu.Lock()
	got := slices.Clone(seen)
	mu.Unlock()
	require.Equal(t, []string{
		"GET /apis/cfs/v3/components/" + xname + " 404",
		"GET /apis/cfs/v2/components/" + xname + " 200",
		"GET /apis/cfs/v2/components/" + xname + " 200",
	}, got)
}

// TestCFSBodies checks the response bodies against the API document (api/openapi.yaml).
func TestCFSBodies(t *testing.T) {
	cluster := fakes.New(fakes.Layout{Masters: 1, Workers: 3, Release: fakes.CSM16})
	cluster.SetCFSComponent("x3000c0s3b0n0", csm.Component{
		Status: csm.Configuring, Enabled: true, Desired: "other", Errors: 1,
	})
	cluster.SetCFSComponent("x3000c0s4b0n0", csm.Component{Status: csm.FailedConfig, Desired: desired, Errors: 3})
	h := fakehttp.New(fakehttp.Config{Cluster: cluster})

	pending2 := `{"id":"x3000c0s3b0n0","configurationStatus":"pending","desiredConfig":"other","enabled":true,"errorCount":1,"state":[],"tags":{}}`
	pending3 := `{"id":"x3000c0s3b0n0","configuration_status":"pending","desired_config":"other","enabled":true,"error_count":1,"tags":{}}`
	failed3 := `{"id":"x3000c0s4b0n0","configuration_status":"failed","desired_config":"` + desired +
		`","enabled":false,"error_count":3,"tags":{}}`
	notFound := `{"type":"about:blank","title":"Component not found.","detail":"Component x1 could not be found","status":404}`
	noRoute := `{"type":"about:blank","title":"Not Found","detail":"The requested URL was not found on the server. If you entered the URL manually please check your spelling and try again.","status":404}`

	tests := map[string]struct {
		status int
		body   string
	}{
		"/v2/components/x3000c0s3b0n0":                    {200, pending2},
		"/v3/components/x3000c0s3b0n0":                    {200, pending3},
		"/v3/components/x3000c0s3b0n0?state_details=true": {200, pending3[:len(pending3)-1] + `,"state":[]}`},
		"/v2/components/x1":                               {404, notFound},
		"/v3/components/x1":                               {404, notFound},
		"/v4/components/x1":                               {404, noRoute},
		"/v3/components/x3000c0s4b0n0":                    {200, failed3},
	}
	for path, want := range tests {
		t.Run(path, func(t *testing.T) {
			status, body := sendRequest(h, http.MethodGet, "/apis/cfs"+path, "")

			require.Equal(t, want.status, status, body)
			require.JSONEq(t, want.body, body)
		})
	}

	t.Run("unsupported methods", func(t *testing.T) {
		for _, path := range []string{"/v3/components/x3000c0s3b0n0", "/v2/components/x3000c0s3b0n0"} {
			for _, method := range []string{http.MethodDelete, http.MethodPut} {
				status, _ := sendRequest(h, method, "/apis/cfs"+path, "{}")
				require.Equal(t, http.StatusMethodNotAllowed, status)
			}
		}
	})

	t.Run("missing token", func(t *testing.T) {
		protected := fakehttp.New(fakehttp.Config{Cluster: cluster, RequireToken: true})
		status, _ := sendRequest(protected, http.MethodGet, "/apis/cfs/v3/components/x3000c0s3b0n0", "")
		require.Equal(t, http.StatusUnauthorized, status)
	})
}

func ExampleNew_configuration() {
	cluster := fakes.New(fakes.Layout{Masters: 1, Workers: 1, Release: fakes.CSM16})
	server := httptest.NewServer(fakehttp.New(fakehttp.Config{Cluster: cluster}))
	defer server.Close()

	cfs := csm.NewServices(csm.Config{Gateway: server.URL, HTTP: server.Client()}).CFS
	comp, err := cfs.Component(context.Background(), xname)
	fmt.Println(comp.Desired, comp.Status, comp.Enabled, err)
	// Output: management-23.11 configured true <nil>
}
