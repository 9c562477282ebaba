package api_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

func forNodes(spec string) string { return `{"kind": "ncn", "spec": ` + spec + `}` }

// expect sends "METHOD PATH" as administrator, and returns the body of the reply.
func (e embeddedServer) expect(t *testing.T, code int, route, body string) []byte {
	t.Helper()
	method, path, _ := strings.Cut(route, " ")
	reply := e.sendRequest(api.Admin, method, "/lifecycle"+path, body)
	require.Equal(t, code, reply.Code, "%s: %s", route, reply.Body)
	return reply.Body.Bytes()
}

func decode[T any](t *testing.T, text []byte) (v T) {
	require.NoError(t, json.Unmarshal(text, &v))
	return v
}

// submit returns the path of a new job.
func (e embeddedServer) submit(t *testing.T, request string) string {
	t.Helper()
	return "/jobs/" + decode[job.Status](t, e.expect(t, 202, "POST /jobs", request)).ID
}

func (e embeddedServer) preview(t *testing.T, request string) (p api.JobPreview, pinned string) {
	p = decode[api.JobPreview](t, e.expect(t, 200, "POST /jobs/preview", request))
	text, err := json.Marshal(p.Request)
	require.NoError(t, err)
	return p, string(text)
}

// settle lets the jobs go as far as they can, and returns the job's activity and its hosts' states.
func (e embeddedServer) settle(t *testing.T, path string) string {
	time.Sleep(3 * time.Hour)
	status := getJSON[api.JobProgress](t, e, path).Job
	words := []string{status.Activity + ":"}
	for _, h := range status.Hosts {
		words = append(words, string(h.State))
	}
	return strings.Join(words, " ")
}

func TestUpgradeIsPreviewedSubmittedAndContinued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Release: fakes.CSM12, Masters: 3, Workers: 3})
		e.Cluster = "lab"
		e.serveJobs(t)
		p, request := e.preview(t, forNodes(`{"op": "upgrade", "hosts": ["ncn-w001", "ncn-w002"], "role": "worker",
			"image": {"path": "ncn-images/k8s", "version": "0.1.110"}}`))
		require.Empty(t, p.Refusal)
		require.NotEmpty(t, p.Details.Nodes[0].Erases)
		require.NotEmpty(t, p.Job.Hosts[0].Steps)
		require.Len(t, p.Schedule.Hosts, 2)
		require.Empty(t, e.world.Calls())
		require.Empty(t, getJSON[api.JobSummaries](t, e, "/jobs").Jobs)

		e.world.OnCall(func(c fakes.Call) error {
			if c.By.Target == "ncn-w002" && c.By.Step == "backup" {
				return lifecycle.Internal.Errorf("injected")
			}
			return nil
		}, nil)
		path := e.submit(t, request)
		require.Regexp(t, "^failed: done failed", e.settle(t, path))
		e.world.OnCall(nil, nil)
		e.expect(t, 200, "POST "+path+"/continue", "")
		require.Regexp(t, "^done: done done", e.settle(t, path))
		require.Equal(t, 2, e.world.Machine("ncn-w002").Generation())

		shown := getJSON[api.JobProgress](t, e, path)
		require.Equal(t, "lab", shown.Cluster)
		require.Contains(t, shown.Job.Image, "0.1.110")
	})
}

func TestPreviewedRequestErasesOnlyThePreviewedDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3})
		e.serveJobs(t)
		p, request := e.preview(t, forNodes(`{"op": "rebuild", "hosts": ["ncn-w001"], "role": "worker"}`))
		other := strings.Replace(request, p.Details.Nodes[0].Erases[0].ID, "wwn-0x1", 1)
		require.Equal(t, "failed: refused", e.settle(t, e.submit(t, other)))
		require.Empty(t, e.world.Calls())

		p, _ = e.preview(t, other)
		require.NotEmpty(t, p.Refusal)
	})
}

func TestEveryKindOfJobIsPreviewedAndSubmitted(t *testing.T) {
	for kind, spec := range map[string]string{
		"ncn": `{"op": "reboot", "hosts": ["ncn-w001"], "policy": {"maxUnavailable": "1", "canary": 1}}`,
		"maintenance": `{"hosts": ["ncn-w001"], "state": "MAINTENANCE", "maintenance_at": "1999-01-01 00:00:00",
			"workflow": "default"}`,
		"crus": `{"starting_label": "starting", "upgrading_label": "upgrading", "failed_label": "failed",
			"upgrade_step_size": 1, "upgrade_template_id": "cos", "workload_manager_type": "slurm"}`,
	} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3, Compute: 1})
				e.createComputeGroups()
				e.serveJobs(t)
				p, request := e.preview(t, fmt.Sprintf(`{"kind": %q, "spec": %s, "labels": {"a": "b"}}`, kind, spec))
				require.Empty(t, p.Refusal)
				path := e.submit(t, request)
				require.Equal(t, "done: done", e.settle(t, path))
				detail := getJSON[job.Status](t, e, path+"/detail")
				require.Equal(t, map[string]string{"a": "b"}, detail.Labels)
				require.NotEmpty(t, detail.Spec)
				require.NotEmpty(t, detail.Hosts[0].Steps)

				again := decode[job.Status](t, e.expect(t, 202, "POST /jobs", request))
				require.NotEqual(t, detail.ID, again.ID)
				require.Equal(t, "done: done", e.settle(t, "/jobs/"+again.ID))
			})
		})
	}
}

func TestUnknownKeyOfAPolicyIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3})
		for policy, code := range map[string]int{
			`{"stagger": 1}`: 400, `{"hostDeadline": 1}`: 400, `{"budget": {"perWave": "1"}}`: 400,
			`{"budget": {"total": "1"}}`: 202,
		} {
			e.expect(t, code, "POST /jobs", forNodes(rebuildWorker+`, "policy": `+policy+"}"))
		}
	})
}

func TestEveryControlWorksUnderJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const why = `{"reason": "a storm"}`
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 5})
		path := e.submit(t, forNodes(`{"op": "reboot", "hosts": ["ncn-w001", "ncn-w002", "ncn-w003", "ncn-w004"]}`))
		control := func(name, body string) { e.expect(t, 200, "POST "+path+"/"+name, body) }
		require.Equal(t, "waiting: waiting waiting waiting waiting", e.settle(t, path))
		e.expect(t, 400, "POST "+path+"/pause", `{"reason": ""}`)
		e.expect(t, 404, "POST "+path+"/hosts/ncn-w005/hold", why)
		e.expect(t, 409, "POST /jobs", forNodes(`{"op": "drain", "hosts": ["ncn-w001"]}`))
		control("pause", why)
		control("hosts/ncn-w002/skip", why)
		control("hosts/ncn-w003/hold", why)
		control("hosts/ncn-w004/hold", why)
		e.serveJobs(t)
		require.Equal(t, "paused: waiting skipped held held", e.settle(t, path))
		require.Regexp(t, "alice.*a storm", getJSON[api.JobProgress](t, e, path).Job.Paused)

		control("resume", "")
		require.Equal(t, "waiting: done skipped held held", e.settle(t, path))
		control("hosts/ncn-w003/release", "")
		time.Sleep(time.Minute)
		require.Equal(t, "running", getJSON[api.JobSummaries](t, e, "/jobs").Jobs[0].Activity)
		control("stop", why)
		require.Equal(t, "paused: done skipped done held", e.settle(t, path), "a node that is off is finished")
		control("resume", "")
		require.Equal(t, "waiting: done skipped done held", e.settle(t, path))
		control("cancel", why)
		require.Regexp(t, "^canceled:", e.settle(t, path))
		e.expect(t, 422, "POST "+path+"/pause", why)
		control("continue", "")
		require.Equal(t, "done: done skipped done done", e.settle(t, path))
		e.expect(t, 200, "DELETE "+path, "")
		e.expect(t, 404, "GET "+path, "")
	})
}

func TestSpecNeedsARoleAndConsentToErase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3})
		e.serveJobs(t)
		node := e.world.Machine("ncn-w002")
		require.NoError(t, ncn.Backup(t.Context(), e.Site.Host("ncn-w002")))
		require.NoError(t, power.TurnOff(fakes.AllowUnsafe(t.Context()), e.Site.Power, power.BMC{Host: node.BMC()}))
		time.Sleep(time.Hour)
		for _, bad := range []string{
			forNodes(`{"op": "rebuild", "hosts": ["ncn-w002"]}`), forNodes(`{"op": "rebuild", "role": "any"}`),
			forNodes(`{"op": "reboot", "hosts": ["ncn-w001"], "dryRun": true}`), forNodes(`null`), `{"kind": "x"}`,
		} {
			e.expect(t, 400, "POST /jobs", bad)
		}

		path := e.submit(t, forNodes(`{"op": "rebuild", "hosts": ["ncn-w002"], "role": "worker"}`))
		e.settle(t, path)
		e.expect(t, 200, "POST "+path+"/continue", "")
		require.Equal(t, "failed: refused", e.settle(t, path))
		require.Equal(t, 1, node.Generation())

		for _, a := range getJSON[job.Status](t, e, path+"/detail").Advice {
			if a.Remedy == job.RemedyUpdate {
				e.expect(t, 200, "PUT "+path, forNodes(string(a.Spec)))
			}
		}
		require.Equal(t, "done: done", e.settle(t, path))
		require.Equal(t, 2, node.Generation())
	})
}

func TestSpecCannotNameFilesOrOverrideSafeguards(t *testing.T) {
	const rebuild = `{"op": "rebuild", "hosts": ["ncn-w001"], "role": "worker", `
	for _, c := range []struct {
		spec  string
		allow api.Allow // that permits the spec
	}{
		{spec: rebuild + `"docs": "/tmp/any.rpm"}`},
		{spec: rebuild + `"DOCS": "/tmp/any.rpm"}`},
		{spec: `{"op": "boot-parameters", "hosts": ["ncn-w001"], "globalData": {"runcmd": "any"}}`},
		{rebuild + `"paths": ["etc/shadow"]}`, api.Allow{Paths: true}},
		{rebuild + `"validate": {"once": true}}`, api.Allow{Validate: true}},
		{rebuild + `"drain": {"default": {"action": "delete", "reason": "haste"}}}`, api.Allow{Drain: true}},
		{`{"op": "power-off", "hosts": ["ncn-w001"], "force": "haste"}`, api.Allow{Force: true}},
	} {
		synctest.Test(t, func(t *testing.T) {
			e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3})
			canceled := e.submit(t, forNodes(`{"op": "reboot", "hosts": ["ncn-w002"]}`))
			e.expect(t, 200, "POST "+canceled+"/cancel", `{"reason": "a test"}`)
			e.Allow = api.Allow{
				Force: !c.allow.Force, Drain: !c.allow.Drain, Paths: !c.allow.Paths, Validate: !c.allow.Validate,
			}
			for _, route := range []string{"POST /jobs", "POST /jobs/preview", "PUT " + canceled} {
				e.expect(t, 403, route, forNodes(c.spec))
			}
			if e.Allow = c.allow; c.allow != (api.Allow{}) {
				e.submit(t, forNodes(c.spec))
			}
		})
	}
}

func TestForcedJobOfAnotherProgramCanOnlyBeHalted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3})
		id, err := e.Jobs.Submit(t.Context(), ncn.Spec{Op: ncn.OpPowerOff, Hosts: []string{"ncn-w001"}, Force: "hangs"})
		require.NoError(t, err)
		e.requireOnlyHalts(t, "/jobs/"+id, "ncn-w001")
		require.True(t, e.world.Machine("ncn-w001").IsUp())
	})
}

func (e embeddedServer) requireOnlyHalts(t *testing.T, path, host string) {
	for _, control := range []string{"hosts/" + host + "/hold", "pause", "stop", "cancel"} {
		e.expect(t, 200, "POST "+path+"/"+control, `{"reason": "a test"}`)
	}
	e.serveJobs(t)
	require.Regexp(t, "^canceled:", e.settle(t, path))
	for _, control := range []string{"hosts/" + host + "/release", "resume", "continue"} {
		e.expect(t, 403, "POST "+path+"/"+control, "")
	}
	require.Regexp(t, "^canceled:", e.settle(t, path))
}

type scriptSpec struct {
	Script string `json:"script"`
}

func (scriptSpec) JobKind() string { return "script" }

// newScriptKind returns a kind that only notes the scripts of its jobs.
func newScriptKind(ran *[]string) job.Kind {
	return job.Define(job.Definition[scriptSpec, struct{}]{
		Rollout: func(_ string, spec scriptSpec, _ struct{}) (*rollout.Rollout, error) {
			plan := func(context.Context, string) (*lifecycle.Plan, error) {
				run := lifecycle.Step{ID: "run", Effect: lifecycle.Idempotent, Do: func(context.Context) error {
					*ran = append(*ran, spec.Script)
					return nil
				}}
				return &lifecycle.Plan{Kind: "script", Target: "pdu1", Steps: []lifecycle.Step{run}}, nil
			}
			restore := func(ctx context.Context, _ string, _, _ json.RawMessage) (*lifecycle.Plan, error) {
				return plan(ctx, "")
			}
			return &rollout.Rollout{Hosts: []string{"pdu1"}, Plan: plan, Planner: restore}, nil
		},
	})
}

func TestOwnKindIsAcceptedOnlyIfListed(t *testing.T) {
	const request = `{"kind": "script", "spec": {"script": "canary"}}`
	var ran []string
	embed := func(t *testing.T, own ...job.Spec) embeddedServer {
		site := fakes.NewCluster(t, fakes.Layout{Workers: 1}).Site()
		jobs := job.New(site.Journal, ncn.Kind(site), newScriptKind(&ran))
		s := api.New(api.Config{Site: site, Jobs: jobs, Authorize: tokenIsScope, OwnKinds: own})
		return embeddedServer{Server: s, handler: http.StripPrefix("/lifecycle", checkAgainstOpenAPI(t, s.Handler()))}
	}
	synctest.Test(t, func(t *testing.T) {
		e := embed(t)
		e.expect(t, 400, "POST /jobs", request)
		id, err := e.Jobs.Submit(t.Context(), scriptSpec{"of the service"})
		require.NoError(t, err)
		e.requireOnlyHalts(t, "/jobs/"+id, "pdu1")
		require.Empty(t, ran)
	})
	synctest.Test(t, func(t *testing.T) {
		e := embed(t, scriptSpec{})
		e.serveJobs(t)
		path := e.submit(t, request)
		require.Equal(t, "done: done", e.settle(t, path))
		require.Equal(t, []string{"canary"}, ran)
		require.NotContains(t, string(getJSON[json.RawMessage](t, e, path+"/detail")), "canary")
	})
}

func TestReadyzTellsStrangersNothing(t *testing.T) {
	e := newEmbeddedServer(t, fakes.Layout{Workers: 3})
	var log strings.Builder
	e.Log = slog.New(slog.NewTextHandler(&log, nil))
	e.world.OnCall(func(fakes.Call) error {
		return lifecycle.Denied.Errorf("GET https://gateway.example/apis/sls: the client admin-client is disabled")
	}, nil)
	reply := e.sendRequest("", "GET", "/lifecycle/readyz", "")
	require.Equal(t, http.StatusServiceUnavailable, reply.Code)
	require.NotContains(t, reply.Body.String(), "admin-client")
	require.Contains(t, log.String(), "admin-client")
}

func TestReaderDoesNotSeeTheServersGlobalData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Release: fakes.CSM12, Masters: 1, Workers: 3})
		e.GlobalData = map[string]any{"join-token": "canary"}
		e.Docs = filepath.Join(t.TempDir(), "canary")
		require.NoError(t, os.Mkdir(e.Docs, 0o700))
		rpm := fakes.BuildEmptyRPM("docs-csm", "1.5.0", "1", "noarch")
		require.NoError(t, os.WriteFile(filepath.Join(e.Docs, "docs-csm.rpm"), rpm, 0o600))
		e.serveJobs(t)
		const image = `"image": {"path": "ncn-images/k8s", "version": "0.1.110"}`
		e.world.Fail(fakes.Exec.Command("ncn.wipe-start").On("ncn-w003"), lifecycle.Denied) // advice repeats the spec
		for _, status := range []job.Status{
			e.sendAndWait(t, "PUT", "/ncn/ncn-w001/boot-parameters", "{"+image+"}"),
			e.sendAndWait(t, "POST", "/jobs", forNodes(`{"op": "boot-parameters", "hosts": ["ncn-w002"], `+image+"}")),
			e.sendAndWait(t, "POST", "/jobs", forNodes(`{"op": "rebuild", "hosts": ["ncn-w003"], "role": "any"}`)),
		} {
			require.Contains(t, string(status.Spec), "canary")
			for _, c := range e.Contracts() {
				for _, r := range c.Routes {
					for _, id := range []string{status.ID, status.Hosts[0].Run} {
						path := "/lifecycle" + pathValue.ReplaceAllString(r.Path, id)
						assert.NotContains(t, e.sendRequest(api.Read, r.Method, path, "").Body.String(), "canary", r.ID)
					}
				}
			}
		}
	})
}

func TestPreviewOfAComputeUpgradeNamesItsNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Compute: 2})
		e.createComputeGroups()
		const request = `{"kind": "crus", "spec": {"starting_label": "starting", "upgrading_label": "upgrading",
			"failed_label": "failed", "upgrade_step_size": 1, "upgrade_template_id": "cos",
			"workload_manager_type": "slurm"`
		p, _ := e.preview(t, request+`}}`)
		require.Len(t, decode[api.Session](t, p.Request.Spec).ExpectedNodes, 2)
		e.expect(t, 409, "POST /jobs", request+`, "expected_nodes": []}}`)
		e.expect(t, 202, "POST /jobs", `{"kind": "crus", "spec": `+string(p.Request.Spec)+`}`)
	})
}

func TestBackupDefersTheNodeOfAPausedJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEmbeddedServer(t, fakes.Layout{Masters: 1, Workers: 3})
		reboot, err := e.Jobs.Submit(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w001"}})
		require.NoError(t, err)
		require.NoError(t, e.Jobs.Pause(t.Context(), reboot, "not today"))
		e.serveJobs(t)

		path := e.submit(t, forNodes(`{"op": "backup", "hosts": ["ncn-w001", "ncn-w002"]}`))

		require.Equal(t, "deferred: deferred done", e.settle(t, path))
		require.Contains(t, getJSON[api.JobProgress](t, e, path).Job.Hosts[0].Message, reboot)
		e.expect(t, 409, "POST /jobs", forNodes(`{"op": "backup", "hosts": ["ncn-w001"]}`))
	})
}
