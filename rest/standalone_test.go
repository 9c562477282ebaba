package rest_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
)

type createdIDs struct {
	Job     string `json:"id"`
	Session string `json:"session_id"`
}

// sendLine sends "METHOD PATH [BODY]" as an administrator.
func (sf *serverFixture) sendLine(request string) reply {
	method, rest, _ := strings.Cut(request, " ")
	path, body, _ := strings.Cut(rest, " ")
	return sf.sendRequest(sf.admin, method, path, body)
}

func TestRoutesThatRefuseStandaloneHosts(t *testing.T) {
	l := startLab(t, lab.Config{Standalone: 1})
	srv := newServerFixture(t, l)

	tests := map[int][]string{
		400: {
			"PUT /etcd/host1/prepare",
			"POST /kubernetes/host1/pre-rebuild",
			"POST /kubernetes/host1/drain",
			"POST /kubernetes/host1/post-rebuild",
			"POST /ncn/host1/wipe",
			"POST /ncn/host1/restore",
			"POST /ncn/host1/post-rebuild",
			`PUT /ncn/host1/boot-parameters {"image": {"path": "debian", "version": "13"}}`,
			`POST /ncn/rebuild {"hosts": ["host1"]}`,
		},
		404: {"POST /ncn/kubernetes/post-upgrade", "GET /session", "POST /session {}"},
	}
	for code, requests := range tests {
		for _, request := range requests {
			t.Run(request, func(t *testing.T) {
				got := srv.sendLine(request)

				require.Equal(t, code, got.code, got.body)
				require.Empty(t, l.Cluster().Calls())
			})
		}
	}
}

func TestRoutesThatServeStandaloneHosts(t *testing.T) {
	const (
		reason = ` {"reason": "test"}`
		later  = ` {"kind": "ncn", "spec": {"op": "reboot", "role": "standalone", "hosts": ["host1", "host2"],
			"policy": {"notBefore": "2999-01-01T00:00:00Z"}}}`
	)
	l := startLab(t, lab.Config{Standalone: 4})
	srv := newServerFixture(t, l)
	done := srv.waitForJob(t, srv.sendLine(`POST /ncn/reboot {"hosts": ["host1"]}`))
	require.EqualValues(t, "done", done.State)

	var created createdIDs
	submissions := []string{
		"POST /jobs" + later,
		`POST /v1/maintenance {"hosts": ["host3"], "state": "MAINTENANCE", "maintenance_at": "2999-01-01 00:00:00",
			"workflow": "reboot", "metadata": {}}`,
	}
	for _, request := range submissions {
		got := srv.sendLine(request)
		require.Contains(t, []int{200, 202}, got.code, got.body)
		require.NoError(t, json.Unmarshal([]byte(got.body), &created))
	}
	ids := strings.NewReplacer("DONE", done.ID, "RUN", done.Hosts[0].Run, "OPEN", created.Job,
		"SESSION", created.Session)

	requests := []string{
		"GET /", "GET /healthz", "GET /readyz", "GET /tolerance", "GET /locks", "GET /jobs",
		"GET /jobs/DONE", "GET /jobs/DONE/detail", "GET /runs/RUN", "GET /operations/DONE",
		"GET /ncn/rebuild", "GET /ncn/reboot", "GET /ncn/reboot/DONE", "DELETE /ncn/reboot/DONE",
		"POST /jobs/preview" + later,
		"POST /jobs/OPEN/pause" + reason, "POST /jobs/OPEN/resume",
		"POST /jobs/OPEN/stop" + reason, "POST /jobs/OPEN/continue",
		"POST /jobs/OPEN/hosts/host1/hold" + reason, "POST /jobs/OPEN/hosts/host1/release",
		"POST /jobs/OPEN/hosts/host1/skip" + reason, "POST /jobs/OPEN/cancel" + reason, "DELETE /jobs/OPEN",
		"GET /v1/maintenance", "GET /v1/maintenance/SESSION", "GET /v1/maintenance/SESSION/detail",
		"DELETE /v1/maintenance/SESSION",
		"POST /ncn/host4/validate", "POST /ncn/host4/backup", "POST /ncn/host4/reboot",
	}
	for _, request := range requests {
		name, _, _ := strings.Cut(request, " {")
		t.Run(name, func(t *testing.T) {
			got := srv.sendLine(ids.Replace(request))

			require.Equal(t, 200, got.code, got.body)
			require.NotRegexp(t, `(?i)\bpods?\b|cordon|drain|kube`, got.body)
		})
	}
	require.Empty(t, l.Violations())
}

func TestRoutesThatRetryAStandaloneHost(t *testing.T) {
	tests := map[string]string{
		"/jobs": `{"kind": "ncn", "spec": {"op": "reboot", "hosts": ["host1"]}}`,
		"/v1/maintenance": `{"hosts": ["host1"], "state": "MAINTENANCE", "maintenance_at": "2020-01-01 00:00:00",
			"workflow": "reboot", "metadata": {}}`,
	}
	for path, body := range tests {
		t.Run(path, func(t *testing.T) {
			l := startLab(t, lab.Config{Standalone: 1})
			srv := newServerFixture(t, l)
			l.Cluster().Fail(fakes.Match{Op: fakes.PowerSet}, lifecycle.Denied)
			var created createdIDs
			require.NoError(t, json.Unmarshal([]byte(srv.sendLine("POST "+path+" "+body).body), &created))
			id := created.Job + created.Session
			detail := reply{code: 202, header: http.Header{"Location": {"/jobs/" + id + "/detail"}}}
			require.EqualValues(t, "failed", srv.waitForJob(t, detail).State)

			got := srv.sendLine("PUT " + path + "/" + id + " " + body)

			require.Equal(t, 200, got.code, got.body)
			require.EqualValues(t, "done", srv.waitForJob(t, detail).State)
		})
	}
}
