package fakehttp_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakehttp"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/ncn/csm"
)

// handlerTransport calls a handler directly, without sockets, so that the synctest clock can
// advance.
type handlerTransport struct{ h http.Handler }

func (ht handlerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body == nil {
		r.Body = http.NoBody
	}
	rec := httptest.NewRecorder()
	ht.h.ServeHTTP(rec, r)
	return rec.Result(), nil
}

// TestProjectionConforms runs one scenario against the in-memory fake and the HTTP client.
func TestProjectionConforms(t *testing.T) {
	clients := map[string]func(cluster *fakes.Cluster) csm.Projection{
		"memory": func(cluster *fakes.Cluster) csm.Projection { return cluster.CPS() },
		"HTTP": func(cluster *fakes.Cluster) csm.Projection {
			return csm.NewServices(csm.Config{
				Gateway: "http://gw.test",
				HTTP:    newInProcessClient(fakehttp.Config{Cluster: cluster}),
			}).CPS
		},
	}
	for name, newClient := range clients {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
				cps := newClient(cluster)
				states := func(nodes ...string) string {
					all, err := cps.Projectors(t.Context(), nodes...)
					require.NoError(t, err)
					text := ""
					for _, p := range all {
						require.Contains(t, p.Pod, "cray-cps-cm-pm-")
						text += p.Node + " " + p.State + "\n"
					}
					return text
				}

				require.Equal(t, "ncn-w001 running\n", states())
				require.Empty(t, states("ncn-w002", "ncn-w003"))

				require.NoError(t, cps.Project(t.Context(), "ncn-w003"))
				require.Equal(t, "ncn-w001 running\nncn-w003 waiting\n", states())
				time.Sleep(10 * time.Second)
				require.Equal(t, "ncn-w003 running\n", states("ncn-w003", "ncn-w002"))

				cluster.SetCPSPodState("ncn-w002", "terminated")
				require.Equal(t, "ncn-w002 terminated\n", states("ncn-w002"))

				for _, node := range []string{"ncn-m001", "ncn-w009"} {
					require.Equal(t, lifecycle.NotFound, lifecycle.KindOf(cps.Project(t.Context(), node)), node)
				}

				cluster.LoseReply(fakes.CPSDeploy.On("ncn-w001"))
				err := cps.Project(t.Context(), "ncn-w001")
				require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)

				cluster.Fail(fakes.CPSRead.On(""), lifecycle.Denied)
				_, err = cps.Projectors(t.Context())
				require.Equal(t, lifecycle.Denied, lifecycle.KindOf(err), "%v", err)

				fakeaccess.ClusterOf(cluster).RemoveCPS()
				_, err = cps.Projectors(t.Context())
				require.Equal(t, lifecycle.NotFound, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, lifecycle.NotFound, lifecycle.KindOf(cps.Project(t.Context(), "ncn-w002")))
			})
		})
	}
}

// Over a real socket, a lost response closes the connection.
func TestCPSLosesResponsesOnTheWire(t *testing.T) {
	cluster := fakes.NewCluster(t, fakes.Layout{Workers: 2})
	server := startTestServer(t, fakehttp.Config{Cluster: cluster})
	cps := csm.NewServices(csm.Config{Gateway: server.URL, HTTP: server.Client()}).CPS
	cluster.LoseReply(fakes.CPSDeploy.On("ncn-w002"))

	err := cps.Project(t.Context(), "ncn-w002")

	require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
	require.Len(t, cluster.Calls(), 1, "it is not sent again")
	found, err := cps.Projectors(t.Context(), "ncn-w002")
	require.NoError(t, err)
	require.Len(t, found, 1)
}

func TestCPSBodies(t *testing.T) {
	cluster := fakes.New(fakes.Layout{Masters: 1, Workers: 2})
	found, err := cluster.CPS().Projectors(t.Context())
	require.NoError(t, err)
	h := fakehttp.New(fakehttp.Config{Cluster: cluster})

	const path = "/apis/v2/cps/deployment"
	container := func(name string) string {
		return `{"name":"` + name + `","readiness":true,"restartcount":0,"state":"running"}`
	}
	one := `{"node":"ncn-w001","podname":"` + found[0].Pod + `","cpspods":[` + container("cray-cps-cm") + "," +
		container("cray-cps-pm") + "," + container("istio-proxy") + `]}`
	two := `{"node":"ncn-w002","podname":"NA","cpspods":[]}`
	unknown := func(node string) string {
		return `{"type":"about:blank","title":"Not Found","detail":"` + node + `: there is no worker node ` + node +
			`","status":404}`
	}

	tests := []struct {
		method, query, body string
		status              int
		want                string
	}{
		{method: "GET", status: 200, want: "[" + one + "," + two + "]"},
		{method: "GET", query: "?nodes=ncn-w002", status: 200, want: "[" + two + "]"},
		{method: "GET", query: "?nodes=ncn-w002,ncn-w001", status: 200, want: "[" + one + "," + two + "]"},
		{method: "GET", query: "?nodes=ncn-w002&nodes=ncn-w001", status: 200, want: "[" + one + "," + two + "]"},
		{method: "GET", query: "?nodes=ncn-w009", status: 200, want: "[]"},
		{method: "PUT", body: `{"nodes":[]}`, status: 200},
		{method: "PUT", body: `{"nodes":["ncn-w001"]}`, status: 200},
		{method: "PUT", body: `{"nodes":["ncn-w009","ncn-w002"]}`, status: 404, want: unknown("ncn-w009")},
		{
			method: "PUT",
			body:   `nodes`,
			status: 400,
			want:   `{"type":"about:blank","title":"Bad Request","detail":"Request body is not valid JSON","status":400}`,
		},
		{
			method: "PUT",
			body:   `{"numpods":3}`,
			status: 400,
			want:   `{"type":"about:blank","title":"Bad Request","detail":"fakehttp does not imitate numpods","status":400}`,
		},
		{
			method: "DELETE",
			query:  "?nodes=ncn-w001",
			status: 405,
			want:   `{"type":"about:blank","title":"Method Not Allowed","detail":"fakehttp does not imitate this method","status":405}`,
		},
	}
	for _, tt := range tests {
		t.Run(tt.method+tt.query+tt.body, func(t *testing.T) {
			status, body := sendRequest(h, tt.method, path+tt.query, tt.body)

			require.Equal(t, tt.status, status, body)
			if tt.want == "" {
				require.Empty(t, body)
				return
			}
			require.JSONEq(t, tt.want, body)
		})
	}

	found, err = cluster.CPS().Projectors(t.Context())
	require.NoError(t, err)
	require.Len(t, found, 2, "of several nodes, those that are known are served")

	protected := fakehttp.New(fakehttp.Config{Cluster: cluster, RequireToken: true})
	status, _ := sendRequest(protected, http.MethodGet, path, "")
	require.Equal(t, http.StatusUnauthorized, status)

	fakeaccess.ClusterOf(cluster).RemoveCPS()
	for _, method := range []string{http.MethodGet, http.MethodPut} {
		status, body := sendRequest(h, method, path, `{"nodes":["ncn-w001"]}`)
		require.Equal(t, http.StatusNotFound, status)
		require.Empty(t, body, "the gateway has no such route")
	}
}

func ExampleNew_projection() {
	cluster := fakes.New(fakes.Layout{Workers: 2})
	server := httptest.NewServer(fakehttp.New(fakehttp.Config{Cluster: cluster}))
	defer server.Close()

	cps := csm.NewServices(csm.Config{Gateway: server.URL, HTTP: server.Client()}).CPS
	all, err := cps.Projectors(context.Background())
	fmt.Println(len(all), all[0].Node, all[0].State, err)
	// Output: 1 ncn-w001 running <nil>
}
