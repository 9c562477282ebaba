package api_test

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

const (
	testReason    = `{"reason": "a test"}`
	rebuildWorker = `{"op": "rebuild", "hosts": ["ncn-w002"], "role": "worker"`
)

// addDocs puts a newer package into the server's directory, which is called "canary", and returns
// the package's path.
func (e embeddedServer) addDocs(t *testing.T, version string) string {
	if e.Docs == "" {
		e.Docs = filepath.Join(t.TempDir(), "canary")
		require.NoError(t, os.Mkdir(e.Docs, 0o700))
	}
	path := filepath.Join(e.Docs, "docs-csm-"+version+".rpm")
	require.NoError(t, os.WriteFile(path, fakes.BuildEmptyRPM("docs-csm", version, "1", "noarch"), 0o600))
	time.Sleep(time.Minute)
	require.NoError(t, os.Chtimes(path, time.Now(), time.Now()))
	return path
}

func (e embeddedServer) storedSpec(t *testing.T, path string) ncn.Spec {
	return decode[ncn.Spec](t, decode[job.Status](t, e.expect(t, 200, "GET "+path+"/detail", "")).Spec)
}

func TestNoRouteRerunsAJobOrControlsItUnderNCN(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3})
		path := e.submit(t, forNodes(rebuildWorker+"}"))
		underNCN := strings.Replace(path, "/jobs", "/ncn/rebuild", 1)
		e.expect(t, 200, "GET "+underNCN, "")
		for _, control := range []string{path + "/rerun", underNCN + "/rerun", underNCN + "/pause"} {
			assert.Equal(t, 404, e.sendRequest(api.Admin, "POST", "/lifecycle"+control, "").Code, control)
		}
	})
}

func TestJobsStayControllableWhenTheServersValuesChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Release: fakes.CSM12, Masters: 1, Workers: 3})
		e.addDocs(t, "1.5.0")
		e.GlobalData = map[string]any{"a": "old"}
		post := e.submit(t, forNodes(`{"op": "post-rebuild", "hosts": ["ncn-w001"]}`))
		setImage := forNodes(`{"op": "boot-parameters", "hosts": ["ncn-w003"],
			"image": {"path": "ncn-images/k8s", "version": "0.1.110"}}`)
		boot := e.submit(t, setImage)
		rebuild := e.submit(t, forNodes(rebuildWorker+"}"))
		e.expect(t, 200, "POST "+post+"/pause", testReason)
		e.expect(t, 200, "POST "+boot+"/pause", testReason)
		e.serveJobs(t)
		require.Equal(t, "done: done", e.settle(t, rebuild))

		newer := e.addDocs(t, "1.5.1")
		e.GlobalData = map[string]any{"a": "new"}
		e.expect(t, 200, "POST "+boot+"/resume", "")
		e.expect(t, 200, "POST "+post+"/continue", "")
		require.Equal(t, "done: done", e.settle(t, boot))
		e.expect(t, 200, "DELETE "+post, "")

		// Advice repeats the package of its job.
		old := decode[job.Status](t, e.expect(t, 200, "GET "+rebuild+"/detail", "")).Spec
		assert.Equal(t, newer, e.storedSpec(t, e.submit(t, forNodes(string(old)))).Docs)
		assert.Equal(t, e.GlobalData, e.storedSpec(t, e.submit(t, setImage)).GlobalData)
	})
}

func TestUpdateKeepsTheServersValuesOfTheJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3})
		docs := e.addDocs(t, "1.5.0")
		e.serveJobs(t)
		require.NoError(t, ncn.Backup(t.Context(), e.Site.Host("ncn-w002")))
		bmc := power.BMC{Host: e.world.Machine("ncn-w002").BMC()}
		require.NoError(t, power.TurnOff(fakes.AllowUnsafe(t.Context()), e.Site.Power, bmc))
		time.Sleep(time.Hour)
		path := e.submit(t, forNodes(rebuildWorker+"}"))
		require.Equal(t, "failed: refused", e.settle(t, path))

		e.addDocs(t, "1.5.1")
		e.expect(t, 200, "PUT "+path, forNodes(rebuildWorker+`, "consent": {"ncn-w002": {"unreachable": true}}}`))
		require.Equal(t, "done: done", e.settle(t, path))
		require.Equal(t, docs, e.storedSpec(t, path).Docs)
	})
}

type emptySource struct{}

func (emptySource) Copy(context.Context, string, io.Writer, int64) error { return nil }

func TestSessionThatIsSentBackKeepsItsSignedQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3})
		e.Jobs = job.New(e.Site.Journal, maintenance.Kind(maintenance.Config{
			Site: e.Site, Source: emptySource{}, DownloadDir: t.TempDir(),
		}))
		e.serveJobs(t)
		signed := []string{"https://files.example/a?sig=1", "https://files.example/b?sig=2"}
		path := e.submit(t, `{"kind": "maintenance", "spec": {"hosts": ["ncn-w001"], "state": "MAINTENANCE",
			"maintenance_at": "2999-01-01 00:00:00", "workflow": "default",
			"download": ["`+strings.Join(signed, `", "`)+`"]}}`)
		id := strings.TrimPrefix(path, "/jobs/")
		shown := string(decode[job.Status](t, e.expect(t, 200, "GET "+path+"/detail", "")).Spec)
		require.NotContains(t, shown, "sig=")

		for route, body := range map[string]string{
			"PUT " + path: `{"kind": "maintenance", "spec": ` + shown + `}`, "PUT /v1/maintenance/" + id: shown,
		} {
			e.expect(t, 200, "POST "+path+"/cancel", testReason)
			require.Regexp(t, "^canceled:", e.settle(t, path))
			e.expect(t, 200, route, body)
			status, err := e.Jobs.Get(t.Context(), id)
			require.NoError(t, err)
			require.Equal(t, signed, decode[maintenance.Session](t, status.Spec).Download, route)
		}
	})
}

func TestBootParametersNeedMoreThanTheServersGlobalData(t *testing.T) {
	e := newEmbeddedServer(t, fakes.Layout{Release: fakes.CSM12, Workers: 3})
	e.GlobalData = map[string]any{"a": "1"}
	e.expect(t, 400, "POST /jobs", forNodes(`{"op": "boot-parameters", "hosts": ["ncn-w001"]}`))
	e.expect(t, 400, "PUT /ncn/ncn-w001/boot-parameters", `{}`)
}

func TestPreviewOfASessionNamesItsHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 2})
		p, _ := e.preview(t, `{"kind": "maintenance", "spec": {"hosts": [], "state": "MAINTENANCE",
			"maintenance_at": "1999-01-01 00:00:00", "workflow": "default"}}`)
		assert.Equal(t, []string{"ncn-w001", "ncn-w002"}, decode[maintenance.Session](t, p.Request.Spec).Hosts)
		assert.Equal(t, "maintenance", p.Job.Operation)

		p, _ = e.preview(t, forNodes(`{"op": "reboot", "hosts": ["ncn-w001"]}`))
		assert.Equal(t, "reboot", p.Job.Operation)
	})
}

func TestErrorsDoNotNameTheDirOfTheDocs(t *testing.T) {
	for name, damage := range map[string]func(path string) error{
		"removed":    os.Remove,
		"no package": func(path string) error { return os.WriteFile(path, []byte("text"), 0o600) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := newEmbeddedServer(t, fakes.Layout{Release: fakes.CSM12, Masters: 1, Workers: 3})
				docs := e.addDocs(t, "1.5.0")
				path := e.submit(t, forNodes(rebuildWorker+"}"))
				require.NoError(t, damage(docs))
				e.serveJobs(t)
				require.Regexp(t, "^failed:", e.settle(t, path))
				shown := e.sendRequest(api.Read, "GET", "/lifecycle"+path+"/detail", "").Body.String()
				require.Contains(t, shown, filepath.Base(docs))
				require.NotContains(t, shown, "canary")
			})
		})
	}
}

func TestNextNamesNoRouteThatWouldBeDenied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3})
		id, err := e.Jobs.Submit(t.Context(), ncn.Spec{Op: ncn.OpPowerOff, Hosts: []string{"ncn-w001"}, Force: "hangs"})
		require.NoError(t, err)
		e.expect(t, 200, "POST /jobs/"+id+"/pause", testReason)
		next := func() string {
			p := getJSON[api.JobProgress](t, e, "/jobs/"+id)
			return strings.Join(append(p.Next, p.Alternatives...), "\n")
		}
		require.NotContains(t, next(), "POST")
		e.Allow.Force = true
		require.Contains(t, next(), "POST /lifecycle/jobs/"+id+"/continue")
	})
}
