package api_test

import (
	"context"
	"encoding/json"
	"io/fs"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"net/http/httptest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/lab"
	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

// The eleven requests of docs/specification.md rebuild a worker and a master.
func TestFlowRebuildsWorkerAndMaster(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	for _, name := range []string{"ncn-w001", "ncn-m002"} {
		t.Run(name, func(t *testing.T) { rebuildByRequests(t, name) })
	}
}

func rebuildByRequests(t *testing.T, name string) {
	l := startLab(t, lab.Config{Masters: 3, Workers: 2})
	r := newServerFixture(t, l, nil)
	requests := regexp.MustCompile(`(?m)^api (\w+) +(\S+)\$node(\S+)`).FindAllStringSubmatch(
		readSpecificationPage(t), -1)
	require.Len(t, requests, 11)
	bodies := map[string]string{"/boot-parameters": `{"image": {"path": "ncn-images/k8s", "version": "0.2.99"}}`}
	for _, request := range requests {
		method, prefix, operation := request[1], request[2], request[3]
		response := r.sendRequest(r.admin, method, prefix+name+operation, bodies[operation])
		require.Equal(t, `"ok"`, response.body, request[0])
	}
	node := l.Nodes()[slices.IndexFunc(l.Nodes(), func(n lab.Node) bool { return n.Name == name })]
	require.Equal(t, 2, node.Generation, "it was installed again")
	require.Contains(t, node.Image, "0.2.99")
	require.False(t, node.Armed)
	kube, ok := l.Cluster().Kubernetes().Node(name)
	require.True(t, ok)
	require.False(t, kube.Unschedulable)
	require.Empty(t, l.Violations())
	runs, err := r.site.Journal.Find(t.Context(), journal.Query{})
	require.NoError(t, err)
	require.Len(t, runs, 22, "a job and the run of its node for each request")
	for _, run := range runs {
		status, err := journal.ReadStatus(t.Context(), r.site.Journal, run.Run)
		require.NoError(t, err)
		require.Equal(t, "admin-client", status.Actor, "the token's subject")
	}
}

// A client that hangs up does not stop its operation, and joins it when it asks again.
func TestClientHangsUp(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	l := startLab(t, lab.Config{Masters: 1, Workers: 2})
	ctx, hangUp := context.WithCancel(t.Context())
	defer hangUp()
	repeated, markRepeated := context.WithCancel(t.Context())
	defer markRepeated()
	l.Cluster().OnCall(func(c fakes.Call) error { // the reboot waits at the BMC until the client has asked again
		if c.Op == fakes.PowerSet {
			hangUp()
			<-repeated.Done()
		}
		return nil
	}, nil)
	var requests atomic.Int32
	r := newServerFixture(t, l, func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			if strings.HasSuffix(req.URL.Path, "/reboot") && requests.Add(1) == 2 {
				markRepeated()
			}
			next.ServeHTTP(w, req)
		})
	})
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, r.url+"/ncn/ncn-w001/reboot", nil)
	require.NoError(t, err)
	req.Header.Set("Authorization", "Bearer "+r.admin)
	resp, err := http.DefaultClient.Do(req)
	if err == nil {
		resp.Body.Close()
	}
	require.ErrorIs(t, err, context.Canceled)
	again := r.sendRequest(r.admin, "POST", "/ncn/ncn-w001/reboot", "")
	require.Equal(t, 200, again.code, again.body)
	events, err := lab.ReadEvents(l.EventsFile())
	require.NoError(t, err)
	boots := 0
	for _, e := range events {
		if e.Source == lab.World && e.What == lab.Booted && e.Node == "ncn-w001" {
			boots++
		}
	}
	require.Equal(t, 2, boots, "the lab's first boot, and one reboot")
}

// A node that waits for its turn in an open rollout is refused, and the rollout is named. A rollout
// whose time has not come keeps no node.
func TestNodeThatWaitsInARollout(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	r := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 3}), nil)
	later := `{"hosts":["ncn-w001"],"state":"MAINTENANCE","maintenance_at":"2999-01-01 00:00:00","workflow":"default"}`
	require.Equal(t, 200, r.sendRequest(r.admin, "POST", "/v1/maintenance/", later).code)
	require.Equal(t, 200, r.sendRequest(r.admin, "POST", "/ncn/ncn-w001/reboot", "").code)

	r.lab.Cluster().TakeOutOfService("ops", "a broken DIMM", "ncn-w003") // the rollout waits for it
	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001"}, Policy: rollout.Policy{MaxConcurrent: 1}}
	id, err := r.site.Jobs().Submit(t.Context(), spec)
	require.NoError(t, err)
	for _, operation := range []string{"reboot", "wipe"} {
		response := r.sendRequest(r.admin, "POST", "/ncn/ncn-w001/"+operation, "")
		require.Equal(t, 400, response.code, response.body)
		require.Contains(t, response.body, id)
	}
	response := r.sendRequest(r.admin, "POST", "/ncn/rebuild", `{"hosts":["ncn-w002","ncn-w001"]}`)
	require.Equal(t, 400, response.code, response.body)
	require.Contains(t, response.body, id)
	require.Equal(t, 200, r.sendRequest(r.admin, "POST", "/ncn/ncn-w002/reboot", "").code)
}

// A job that starts no node says why.
func TestJobThatWaits(t *testing.T) {
	r := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 3}), nil)
	r.lab.Cluster().TakeOutOfService("ops", "a broken DIMM", "ncn-w003")
	created := r.sendRequest(r.admin, "POST", "/ncn/reboot", `{"hosts":["ncn-w001","ncn-w002"]}`)
	require.Equal(t, 202, created.code, created.body)
	location := created.header.Get("Location")
	waitsFor := func() string {
		var status job.Status
		response := r.sendRequest(r.read, "GET", location, "")
		require.Equal(t, 200, response.code, response.body)
		require.NoError(t, json.Unmarshal([]byte(response.body), &status))
		return status.WaitReason
	}
	require.Eventually(t, func() bool { return strings.Contains(waitsFor(), "ncn-w003 (cordoned by") },
		time.Minute, 50*time.Millisecond)
	controls := "/jobs/" + path.Base(location)
	require.Equal(t, 200, r.sendRequest(r.admin, "POST", controls+"/pause", testReason).code)
	require.Contains(t, waitsFor(), "paused by admin-client")
	require.Equal(t, 200, r.sendRequest(r.admin, "POST", controls+"/continue", "").code)
	require.NotContains(t, waitsFor(), "paused")
	require.Equal(t, 404, r.sendRequest(r.admin, "POST", controls+"/hosts/ncn-w009/skip", testReason).code)
	require.Equal(t, 200, r.sendRequest(r.admin, "POST", controls+"/hosts/ncn-w001/skip", testReason).code)
}

// A job that is submitted again is refused while another operation has one of its nodes, and its
// record names who asked for it.
func TestJobThatIsSubmittedAgain(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	r := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 2}), nil)
	body := `{"hosts":["ncn-w001"]}`
	first, err := r.site.Jobs(lifecycle.WithActor("alice")).Submit(t.Context(),
		ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001"}})
	require.NoError(t, err)
	require.NoError(t, r.site.Jobs().Watch(t.Context(), first, func(job.Status) error { return nil }))

	reboot := func() reply { return r.sendRequest(r.admin, "POST", "/ncn/reboot", body) }
	rebuild := r.sendRequest(r.admin, "POST", "/ncn/rebuild", body)
	require.Equal(t, 202, rebuild.code, rebuild.body)
	other := path.Base(rebuild.header.Get("Location"))
	refused := reboot()
	require.Equal(t, 400, refused.code, refused.body)
	require.Contains(t, refused.body, other)
	require.NoError(t, r.site.Jobs().Watch(t.Context(), other, func(job.Status) error { return nil }))

	accepted := reboot()
	require.Equal(t, 202, accepted.code, accepted.body)
	again := path.Base(accepted.header.Get("Location"))
	require.NotEqual(t, first, again)
	require.NoError(t, r.site.Jobs().Watch(t.Context(), again, func(job.Status) error { return nil }))
	status, err := journal.ReadStatus(t.Context(), r.site.Journal, rollout.RunID(again, "ncn-w001"))
	require.NoError(t, err)
	require.Equal(t, "admin-client", status.Actor)
}

// A maintenance session whose request is repeated is joined, and a failed one is continued by a PUT
// without a body.
func TestRepeatedSession(t *testing.T) {
	r := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 2}), nil)
	const body = `{"hosts":["ncn-w001"],"state":"MAINTENANCE","maintenance_at":"2020-05-17 22:30:15","workflow":"default","actions":[{"plugin":"patch_os","type":"host"}]}`
	r.notes.failOn("patch_os ncn-w001")
	r.lab.Cluster().TakeOutOfService("ops", "a broken DIMM", "ncn-w002") // the session waits for it
	first := r.sendRequest(r.admin, "POST", "/v1/maintenance/", body)
	require.Equal(t, 200, first.code, first.body)
	var s struct {
		ID string `json:"session_id"`
	}
	require.NoError(t, json.Unmarshal([]byte(first.body), &s))
	second := r.sendRequest(r.admin, "POST", "/v1/maintenance/", body)
	require.Equal(t, first.body, second.body)
	other := r.sendRequest(r.admin, "POST", "/v1/maintenance/", strings.Replace(body, "patch_os", "flash_bios", 1))
	require.Equal(t, 409, other.code, other.body)
	require.Contains(t, other.body, s.ID)

	r.lab.Cluster().ReturnToService("ncn-w002")
	session := &session{id: s.ID}
	r.waitForSession(t, session)
	r.notes.failOn("")
	continued := r.sendRequest(r.admin, "PUT", "/v1/maintenance/"+s.ID+"/", "")
	require.Equal(t, 200, continued.code, continued.body)
	r.waitForSession(t, session)
	require.Equal(t, []string{"MAINTENANCE_FAILED", "MAINTENANCE_DONE"}, session.states)
}

func TestRebuildJobInstallsTheDocumentation(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	l := startLab(t, lab.Config{Masters: 1, Workers: 2})
	rpm := fakes.BuildEmptyRPM("docs-csm", "1.5.0", "1", "noarch")
	require.NoError(t, os.WriteFile(filepath.Join(filepath.Dir(l.SiteFile()), "docs-csm.rpm"), rpm, 0o600))
	newServerFixture(t, l, nil).runJob(t, "rebuild", "ncn-w001")
	_, installed := l.Cluster().Machine("ncn-w001").InstalledPackage("docs-csm")
	require.True(t, installed)
}

func TestRebootJobWithAnImageIsRefusedOrDone(t *testing.T) {
	r := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 2}), nil)
	response := r.sendRequest(
		r.admin,
		"POST",
		"/ncn/reboot",
		`{"hosts":["ncn-w002"],"imageId":"ncn-images/k8s/0.1.110"}`,
	)
	require.Equal(t, 400, response.code, response.body)
	require.JSONEq(t, `{"jobs": []}`, r.sendRequest(r.read, "GET", "/ncn/reboot", "").body)
}

// The query of a download's URL may be a signature.
func TestSessionDetailHidesSignatures(t *testing.T) {
	r := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 2}), nil)
	code, detail := newAsyncCapableHandler(t, r, `{"download": ["https://example.org/a?signature=canary"]}`)
	require.Equal(t, 200, code)
	text, err := json.Marshal(detail)
	require.NoError(t, err)
	require.Contains(t, string(text), "example.org/a")
	require.NotContains(t, string(text), "canary")
}

func TestLibraryExecutesJobsOfTheServer(t *testing.T) {
	i := newIssuer(t)
	c := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 2})
	n := c.Site()
	server := api.New(api.Config{
		Site: n, Jobs: site.NewJobService(n, crus.Session{}, maintenance.Config{}), Authorize: i.server.Authorize,
	})
	req, w := httptest.NewRequest(http.MethodPost, "/ncn/ncn-w001/backup", nil), httptest.NewRecorder()
	req.Header.Set("Authorization", "Bearer "+i.adminToken(t))
	req.Header.Set("Prefer", "respond-async")
	server.Handler().ServeHTTP(w, req)
	require.Equal(t, 202, w.Code, "%s", w.Body)
	require.NoError(t, job.New(n.Journal, ncn.Kind(n)).Execute(t.Context(), path.Base(w.Header().Get("Location"))))
	_, err := backup.Latest(t.Context(), n.Backups, "ncn-w001")
	require.NoError(t, err)
}

func TestDamagedJobLeavesTheListsReadable(t *testing.T) {
	l := startLab(t, lab.Config{})
	r := newServerFixture(t, l, nil)
	require.Equal(t, 200, r.sendRequest(r.admin, "POST", "/ncn/ncn-w001/backup", "").code)
	damaged := 0
	require.NoError(t, filepath.WalkDir(filepath.Dir(l.SiteFile()), func(name string, _ fs.DirEntry, _ error) error {
		if strings.Contains(name, "/runs/") && strings.HasSuffix(name, ".jsonl") &&
			!strings.Contains(name, "ncn-w001") {
			if data, _ := os.ReadFile(name); len(data) > 50 {
				data[40] ^= 1
				damaged++
				return os.WriteFile(name, data, 0o600)
			}
		}
		return nil
	}))
	require.Equal(t, 1, damaged)
	for _, path := range []string{"/ncn/rebuild", "/ncn/reboot", "/v1/maintenance"} {
		if got := r.sendRequest(r.read, "GET", path, ""); got.code != 200 {
			t.Errorf("%s: %d %s", path, got.code, got.body)
		}
	}
}
