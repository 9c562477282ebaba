package rest_test

import (
	"context"
	"encoding/json"
	"io/fs"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"net/http/httptest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/test/labtest"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/rest"
	"github.com/ncnkit/lifecycle/sitefile"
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
	srv := newServerFixture(t, l)
	requests := regexp.MustCompile(`(?m)^api (\w+) +(\S+)\$node(\S+)`).FindAllStringSubmatch(
		readSpecificationPage(t), -1)
	require.Len(t, requests, 11)
	bodies := map[string]string{"/boot-parameters": `{"image": {"path": "ncn-images/k8s", "version": "0.2.99"}}`}

	for _, request := range requests {
		method, prefix, operation := request[1], request[2], request[3]
		response := srv.sendRequest(srv.admin, method, prefix+name+operation, bodies[operation])
		require.Equal(t, `"ok"`, response.body, request[0])
	}

	node := srv.findNode(name)
	require.Equal(t, 2, node.Generation, "it was installed again")
	require.Contains(t, node.Image, "0.2.99")
	require.False(t, node.Armed)
	kube, ok := l.Cluster().Kubernetes().Node(name)
	require.True(t, ok)
	require.False(t, kube.Unschedulable)
	require.Empty(t, l.Violations())

	runs, err := srv.site.Journal.Find(t.Context(), journal.Query{})
	require.NoError(t, err)
	require.Len(t, runs, 22, "a job and the run of its node for each request")
	for _, run := range runs {
		status, err := journal.ReadStatus(t.Context(), srv.site.Journal, run.Run)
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
	srv := newServerFixture(t, l, func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			if strings.HasSuffix(req.URL.Path, "/reboot") && requests.Add(1) == 2 {
				markRepeated()
			}
			next.ServeHTTP(w, req)
		})
	})

	req, err := http.NewRequestWithContext(ctx, http.MethodPost, srv.url+"/ncn/ncn-w001/reboot", nil)
	require.NoError(t, err)
	req.Header.Set("Authorization", "Bearer "+srv.admin)
	resp, err := http.DefaultClient.Do(req)
	if err == nil {
		resp.Body.Close()
	}
	require.ErrorIs(t, err, context.Canceled)

	again := srv.sendRequest(srv.admin, "POST", "/ncn/ncn-w001/reboot", "")
	require.Equal(t, 200, again.code, again.body)

	events, err := labtest.ReadEvents(l.EventsFile())
	require.NoError(t, err)
	boots := 0
	for _, e := range events {
		if e.Source == lab.World && e.What == lab.Booted && e.Node == "ncn-w001" {
			boots++
		}
	}
	require.Equal(t, 2, boots, "the lab's first boot, and one reboot")
}

// A request for a node that is waiting in an open job is refused, and the error names that job. A
// job that is scheduled for later does not reserve its nodes.
func TestNodeThatWaitsInARollout(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	srv := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 3}))
	later := `{"hosts":["ncn-w001"],"state":"MAINTENANCE","maintenance_at":"2999-01-01 00:00:00","workflow":"default"}`
	require.Equal(t, 200, srv.sendRequest(srv.admin, "POST", "/v1/maintenance/", later).code)
	require.Equal(t, 200, srv.sendRequest(srv.admin, "POST", "/ncn/ncn-w001/reboot", "").code)

	srv.lab.Cluster().TakeOutOfService("ops", "a broken DIMM", "ncn-w003") // the rollout waits for it
	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001"}, Policy: rollout.Policy{MaxConcurrent: 1}}
	id, err := srv.site.Jobs().Submit(t.Context(), spec)
	require.NoError(t, err)

	for _, operation := range []string{"reboot", "wipe"} {
		response := srv.sendRequest(srv.admin, "POST", "/ncn/ncn-w001/"+operation, "")
		require.Equal(t, 400, response.code, response.body)
		require.Contains(t, response.body, id)
	}

	response := srv.sendRequest(srv.admin, "POST", "/ncn/rebuild", `{"hosts":["ncn-w002","ncn-w001"]}`)
	require.Equal(t, 400, response.code, response.body)
	require.Contains(t, response.body, id)
	require.Equal(t, 200, srv.sendRequest(srv.admin, "POST", "/ncn/ncn-w002/reboot", "").code)
}

// A job that starts no node says why.
func TestJobThatWaits(t *testing.T) {
	srv := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 3}))
	srv.lab.Cluster().TakeOutOfService("ops", "a broken DIMM", "ncn-w003")
	created := srv.sendRequest(srv.admin, "POST", "/ncn/reboot", `{"hosts":["ncn-w001","ncn-w002"]}`)
	require.Equal(t, 202, created.code, created.body)
	location := created.header.Get("Location")
	waitsFor := func() string {
		var status job.Status
		response := srv.sendRequest(srv.read, "GET", location, "")
		require.Equal(t, 200, response.code, response.body)
		require.NoError(t, json.Unmarshal([]byte(response.body), &status))
		return status.WaitReason
	}

	require.Eventually(t, func() bool { return strings.Contains(waitsFor(), "ncn-w003 (cordoned by") },
		time.Minute, 50*time.Millisecond)

	controls := "/jobs/" + path.Base(location)
	require.Equal(t, 200, srv.sendRequest(srv.admin, "POST", controls+"/pause", testReason).code)
	require.Contains(t, waitsFor(), "paused by admin-client")

	require.Equal(t, 200, srv.sendRequest(srv.admin, "POST", controls+"/continue", "").code)
	require.NotContains(t, waitsFor(), "paused")

	require.Equal(t, 404, srv.sendRequest(srv.admin, "POST", controls+"/hosts/ncn-w009/skip", testReason).code)
	require.Equal(t, 200, srv.sendRequest(srv.admin, "POST", controls+"/hosts/ncn-w001/skip", testReason).code)
}

// Repeating a finished job is refused while another job has one of its nodes. Afterwards, the
// request creates a new job, which records the new caller.
func TestJobThatIsSubmittedAgain(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	srv := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 2}))
	body := `{"hosts":["ncn-w001"]}`
	first, err := srv.site.Jobs(lifecycle.WithActor("alice")).Submit(t.Context(),
		ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001"}})
	require.NoError(t, err)
	require.NoError(t, srv.site.Jobs().Watch(t.Context(), first, func(job.Status) error { return nil }))

	reboot := func() reply { return srv.sendRequest(srv.admin, "POST", "/ncn/reboot", body) }
	rebuild := srv.sendRequest(srv.admin, "POST", "/ncn/rebuild", body)
	require.Equal(t, 202, rebuild.code, rebuild.body)
	other := path.Base(rebuild.header.Get("Location"))
	refused := reboot()
	require.Equal(t, 400, refused.code, refused.body)
	require.Contains(t, refused.body, other)
	require.NoError(t, srv.site.Jobs().Watch(t.Context(), other, func(job.Status) error { return nil }))

	accepted := reboot()
	require.Equal(t, 202, accepted.code, accepted.body)
	again := path.Base(accepted.header.Get("Location"))
	require.NotEqual(t, first, again)
	require.NoError(t, srv.site.Jobs().Watch(t.Context(), again, func(job.Status) error { return nil }))
	status, err := journal.ReadStatus(t.Context(), srv.site.Journal, rollout.RunID(again, "ncn-w001"))
	require.NoError(t, err)
	require.Equal(t, "admin-client", status.Actor)
}

// A maintenance session whose request is repeated is joined, and a failed one is continued by a PUT
// without a body.
func TestRepeatedSession(t *testing.T) {
	srv := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 2}))
	const body = `{"hosts":["ncn-w001"],"state":"MAINTENANCE","maintenance_at":"2020-05-17 22:30:15",
		"workflow":"default","actions":[{"plugin":"patch_os","type":"host"}]}`
	srv.plugins.failOn("patch_os ncn-w001")
	srv.lab.Cluster().TakeOutOfService("ops", "a broken DIMM", "ncn-w002") // the session waits for it

	first := srv.sendRequest(srv.admin, "POST", "/v1/maintenance/", body)
	require.Equal(t, 200, first.code, first.body)
	var created struct {
		ID string `json:"session_id"`
	}
	require.NoError(t, json.Unmarshal([]byte(first.body), &created))

	second := srv.sendRequest(srv.admin, "POST", "/v1/maintenance/", body)
	require.Equal(t, first.body, second.body)

	other := srv.sendRequest(srv.admin, "POST", "/v1/maintenance/", strings.Replace(body, "patch_os", "flash_bios", 1))
	require.Equal(t, 409, other.code, other.body)
	require.Contains(t, other.body, created.ID)

	srv.lab.Cluster().ReturnToService("ncn-w002")
	session := &session{id: created.ID}
	srv.waitForSession(t, session)
	srv.plugins.failOn("")
	continued := srv.sendRequest(srv.admin, "PUT", "/v1/maintenance/"+created.ID+"/", "")
	require.Equal(t, 200, continued.code, continued.body)
	srv.waitForSession(t, session)
	require.Equal(t, []string{"MAINTENANCE_FAILED", "MAINTENANCE_DONE"}, session.states)
}

func TestRebuildJobInstallsTheDocumentation(t *testing.T) {
	level.SkipIfQuick(t, "waits for nodes in real time")

	l := startLab(t, lab.Config{Masters: 1, Workers: 2})
	rpm := fakes.BuildEmptyRPM("docs-csm", "1.5.0", "1", "noarch")
	require.NoError(t, os.WriteFile(filepath.Join(filepath.Dir(l.SiteFile()), "docs-csm.rpm"), rpm, 0o600))

	newServerFixture(t, l).runJob(t, "rebuild", "ncn-w001")

	_, installed := l.Cluster().Machine("ncn-w001").InstalledPackage("docs-csm")
	require.True(t, installed)
}

func TestRebootJobWithAnImageIsRefusedOrDone(t *testing.T) {
	srv := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 2}))
	const body = `{"hosts":["ncn-w002"],"imageId":"ncn-images/k8s/0.1.110"}`

	response := srv.sendRequest(srv.admin, "POST", "/ncn/reboot", body)

	require.Equal(t, 400, response.code, response.body)
	require.JSONEq(t, `{"jobs": []}`, srv.sendRequest(srv.read, "GET", "/ncn/reboot", "").body)
}

// The query of a download's URL may be a signature.
func TestSessionDetailHidesSignatures(t *testing.T) {
	srv := newServerFixture(t, startLab(t, lab.Config{Masters: 1, Workers: 2}))

	code, detail := tryFutureSession(t, srv, `{"download": ["https://example.org/a?signature=canary"]}`)

	require.Equal(t, 200, code)
	text, err := json.Marshal(detail)
	require.NoError(t, err)
	require.Contains(t, string(text), "example.org/a")
	require.NotContains(t, string(text), "canary")
}

func TestLibraryExecutesJobsOfTheServer(t *testing.T) {
	idp := newIssuer(t)
	cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 2})
	ncnSite := cluster.Site()
	server := rest.New(rest.Config{
		Site:      ncnSite,
		Jobs:      sitefile.NewJobService(ncnSite, crus.Session{}, maintenance.Config{}),
		Authorize: idp.server.Authorize,
	})
	req := httptest.NewRequest(http.MethodPost, "/ncn/ncn-w001/backup", nil)
	w := httptest.NewRecorder()
	req.Header.Set("Authorization", "Bearer "+idp.adminToken(t))
	req.Header.Set("Prefer", "respond-async")
	server.Handler().ServeHTTP(w, req)
	require.Equal(t, 202, w.Code, "%s", w.Body)

	id := path.Base(w.Header().Get("Location"))
	require.NoError(t, job.New(ncnSite.Journal, ncn.Kind(ncnSite)).Execute(t.Context(), id))

	_, err := backup.Latest(t.Context(), ncnSite.Backups, "ncn-w001")
	require.NoError(t, err)
}

func TestDamagedJobLeavesTheListsReadable(t *testing.T) {
	l := startLab(t, lab.Config{})
	srv := newServerFixture(t, l)
	require.Equal(t, 200, srv.sendRequest(srv.admin, "POST", "/ncn/ncn-w001/backup", "").code)

	// Flip a bit in the job's first record. The run of its node stays intact.
	damaged := 0
	require.NoError(t, filepath.WalkDir(filepath.Dir(l.SiteFile()), func(name string, _ fs.DirEntry, _ error) error {
		isRunFile := strings.Contains(name, "/runs/") && strings.HasSuffix(name, ".jsonl")
		if !isRunFile || strings.Contains(name, "ncn-w001") {
			return nil
		}
		data, _ := os.ReadFile(name)
		if len(data) <= 50 { // too short for a record
			return nil
		}
		data[40] ^= 1
		damaged++
		return os.WriteFile(name, data, 0o600)
	}))
	require.Equal(t, 1, damaged)

	for _, path := range []string{"/ncn/rebuild", "/ncn/reboot", "/v1/maintenance"} {
		if got := srv.sendRequest(srv.read, "GET", path, ""); got.code != 200 {
			t.Errorf("%s: %d %s", path, got.code, got.body)
		}
	}
}
