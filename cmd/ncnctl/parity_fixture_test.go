package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/rest"
	"github.com/ncnkit/lifecycle/sitefile"
)

// entryPoint is one way to start and continue a job, such as the CLI or the REST API.
type entryPoint struct {
	name   string
	offers func(request) bool
	start  func(*trial, request) (succeeded bool)
	resume func(tr *trial, r request, id string) (succeeded bool)
}

func listEntryPoints() []entryPoint {
	always := func(request) bool { return true }
	hasWorkflow := func(r request) bool { return r.workflow != "" }
	continueOverHTTP := func(tr *trial, _ request, id string) bool { return tr.send("POST /jobs/" + id + "/continue") }

	return []entryPoint{
		{
			name: "job", offers: always, resume: continueJob,
			start: func(tr *trial, r request) bool { return tr.succeeds(tr.runJob(r.host, r.spec)) },
		},
		{name: "operation", offers: always, start: callOperation, resume: continueJob},
		{
			name: "session", offers: hasWorkflow, start: postSession,
			resume: func(tr *trial, _ request, id string) bool { return tr.send("PUT /v1/maintenance/" + id) },
		},
		{
			name: "REST", offers: func(r request) bool { return r.route != "" }, resume: continueOverHTTP,
			start: func(tr *trial, r request) bool { return tr.send(strings.ReplaceAll(r.route, "HOST", r.host)) },
		},
		{name: "jobs", offers: always, start: postJob, resume: continueOverHTTP},
		{
			name: "CLI", offers: always,
			start: func(tr *trial, r request) bool {
				return tr.typeCommand(r.command + " " + r.host + " --confirm " + r.host)
			},
			resume: func(tr *trial, r request, id string) bool {
				return tr.typeCommand("continue " + id + " --confirm " + r.host)
			},
		},
	}
}

func callOperation(tr *trial, r request) bool {
	if r.operation == nil {
		return tr.succeeds(ncn.Upgrade(tr.t.Context(), tr.site, []string{r.host}, r.options...))
	}
	return tr.succeeds(r.operation(tr.t.Context(), tr.site.Host(r.host), r.options...))
}

func postSession(tr *trial, r request) bool {
	session, err := json.Marshal(maintenance.Session{
		Hosts: []string{r.host}, State: maintenance.StateWaiting, StartAt: maintenance.Time{Time: time.Now()},
		Workflow: r.workflow,
		Actions:  []maintenance.Action{{Plugin: "flash", Type: "host", Metadata: flashTwo[0].Params}},
	})
	require.NoError(tr.t, err)
	return tr.send("POST /v1/maintenance " + string(session))
}

func postJob(tr *trial, r request) bool {
	r.spec.Hosts = []string{r.host}
	spec, err := json.Marshal(r.spec)
	require.NoError(tr.t, err)
	return tr.send(`POST /jobs {"kind": "ncn", "spec": ` + string(spec) + "}")
}

func continueJob(tr *trial, _ request, id string) bool {
	require.NoError(tr.t, tr.jobs.Continue(tr.t.Context(), id))
	return tr.succeeds(tr.jobs.Execute(tr.t.Context(), id))
}

// trial is a cluster whose site has the action "flash" and the check "fabric".
type trial struct {
	operator
	jobs *job.Service
	// response is the result of the last request: an error kind, an exit code or an HTTP status.
	response any

	mu      sync.Mutex
	flashes []string
	checked bool // since the last flash
}

func newTrial(o operator) *trial {
	tr := &trial{operator: o}
	callCluster := func(ctx context.Context) error { // a fault in the step hits this call
		_, err := o.site.Kube.Nodes(ctx)
		return err
	}

	flash := func(ctx context.Context, task ncn.Task) error {
		if err := callCluster(ctx); err != nil {
			return err
		}
		version, isNamed := task.Params["version"].(string)
		if !isNamed {
			version = "any"
		}
		tr.mu.Lock()
		defer tr.mu.Unlock()
		tr.flashes = append(tr.flashes, version)
		tr.checked = false
		return nil
	}

	checkFabric := func(ctx context.Context, _ ncn.Task) error {
		err := callCluster(ctx)
		tr.mu.Lock()
		defer tr.mu.Unlock()
		tr.checked = err == nil
		return err
	}

	o.site.Actions = []ncn.Action{{Name: "flash", Phase: ncn.Drained, Applies: ncn.Always, Do: ncn.Func(flash)}}
	o.site.Checks = []ncn.Check{{Name: "fabric", Timeout: time.Minute, Run: checkFabric}}
	tr.jobs = sitefile.NewJobService(o.site, crus.Session{}, maintenance.Config{})
	return tr
}

func (tr *trial) succeeds(err error) bool {
	tr.t.Log(err)
	tr.response = lifecycle.KindOf(err)
	return err == nil
}

func (tr *trial) runJob(host string, spec ncn.Spec) error {
	spec.Hosts = []string{host}
	return tr.jobs.Run(tr.t.Context(), spec)
}

func (tr *trial) typeCommand(line string) bool {
	code, _, _ := tr.run(append(strings.Fields(line), "--quiet")...)
	tr.response = code
	return code == exitOK
}

// send sends "METHOD PATH BODY" to a server, and waits for the job.
func (tr *trial) send(route string) bool {
	server := rest.New(rest.Config{Site: tr.site, Jobs: tr.jobs, Authorize: func(*http.Request) (rest.Caller, error) {
		return rest.Caller{Name: "alice", Scopes: []string{rest.Admin}}, nil
	}})
	ctx, stop := context.WithCancel(tr.t.Context())
	var serving sync.WaitGroup
	defer serving.Wait()
	defer stop()
	serving.Go(func() { assert.NoError(tr.t, server.Serve(ctx)) })

	parts := append(strings.SplitN(route, " ", 3), "")
	reply := httptest.NewRecorder()
	server.Handler().ServeHTTP(reply, httptest.NewRequestWithContext(ctx, parts[0], parts[1],
		strings.NewReader(parts[2])))
	if reply.Code >= http.StatusMultipleChoices {
		tr.t.Log(reply.Code, reply.Body)
		tr.response = reply.Code
		return false
	}

	all := tr.listJobs()
	named := slices.IndexFunc(all, func(j job.Status) bool { return strings.Contains(parts[1], j.ID) })
	status, err := tr.jobs.Wait(ctx, all[max(0, named)].ID) // else the job is new
	require.NoError(tr.t, err)
	return tr.succeeds(status.Err())
}

func (tr *trial) listJobs() []job.Status {
	all, err := tr.jobs.List(tr.t.Context(), job.Filter{})
	require.NoError(tr.t, err)
	return all
}

// effects are the results of a request that must not depend on the entry point.
type effects struct {
	WasContinued bool
	Repair       ncn.Op // the advised job, if continuing was not enough
	StateBetween string // of the node, before the job was continued
	State        string
	NextImage    string
	Installs     int
	Flashes      string
	Checked      bool
	Backups      int
	Writes       map[string]bool // the kinds of calls that changed something
}

// perform prepares the node, sends the request while faultyStep fails, and continues the job if it
// failed. It also returns the steps in which a fault can be injected.
func (tr *trial) perform(entry entryPoint, r request, faultyStep string) (got effects, steps []string) {
	for _, spec := range r.before {
		require.NoError(tr.t, tr.runJob(r.host, spec))
	}
	time.Sleep(time.Minute) // the new job gets the latest time
	tr.flashes = nil
	tr.checked = false
	generation := tr.Machine(r.host).Generation()
	calls := len(tr.Calls())
	jobs := len(tr.listJobs())

	tr.OnCall(func(c fakes.Call) error {
		tr.mu.Lock()
		defer tr.mu.Unlock()
		// Final steps tolerate an unreadable backup store, and checks an unreadable lock table.
		readsStore := c.Op == fakes.StoreGet || c.Op == fakes.StoreList
		isBeforeCheck := c.Name == "configmaps" && strings.HasPrefix(c.By.Step, "settle-")
		if c.By.Step != "" && !readsStore && !isBeforeCheck && !slices.Contains(steps, c.By.Step) {
			steps = append(steps, c.By.Step)
		}
		if c.By.Step != "" && c.By.Step == faultyStep {
			return lifecycle.Internal.Errorf("injected")
		}
		return nil
	}, nil)
	succeeded := entry.start(tr, r)
	tr.clearFault()

	if !succeeded {
		all := tr.listJobs()
		require.Len(tr.t, all, jobs+1, "the request was refused")
		got.WasContinued = true
		time.Sleep(time.Hour) // the node finishes what it has begun
		got.StateBetween, _ = tr.describeNode(r.host)
		if !entry.resume(tr, r, all[0].ID) {
			got.Repair = tr.runFirstAdvisedJob(all[0].ID)
			require.True(tr.t, entry.resume(tr, r, all[0].ID), "the continued job has failed again")
		}
		continued, err := tr.jobs.Get(tr.t.Context(), all[0].ID)
		require.NoError(tr.t, err)
		require.Equal(tr.t, lifecycle.StateDone, continued.State)
	}

	time.Sleep(time.Hour) // a power command does not wait for the boot
	require.Empty(tr.t, tr.Check())

	got.State, got.NextImage = tr.describeNode(r.host)
	got.Installs = tr.Machine(r.host).Generation() - generation
	got.Flashes = strings.Join(tr.flashes, " ")
	got.Checked = tr.checked
	backups, err := backup.List(tr.t.Context(), tr.site.Backups, r.host)
	require.NoError(tr.t, err)
	got.Backups = len(backups)
	got.Writes = listKindsOfWrites(tr.Calls()[calls:])
	return got, steps
}

func (tr *trial) runFirstAdvisedJob(id string) ncn.Op {
	status, err := tr.jobs.Get(tr.t.Context(), id, job.WithSteps)
	require.NoError(tr.t, err)
	at := slices.IndexFunc(status.Advice, func(a job.Advice) bool { return a.Remedy == job.RemedySubmit })
	require.GreaterOrEqual(tr.t, at, 0, "the continued job has failed, and advises no other job")

	spec, err := job.SpecOf[ncn.Spec](job.Status{Kind: status.Advice[at].Kind, Spec: status.Advice[at].Spec})
	require.NoError(tr.t, err)
	require.NoError(tr.t, tr.jobs.Run(tr.t.Context(), spec))
	return spec.Op
}

// describeNode summarizes a node's image, power and Kubernetes state, such as "old on armed
// cordoned".
func (tr *trial) describeNode(host string) (state, nextImage string) {
	states, err := tr.site.NodeStates(tr.t.Context(), host)
	require.NoError(tr.t, err)
	node := states[0]

	var image, armed string
	if strings.Contains(node.RunningImage, newImage.Version) {
		image = "new"
	} else if node.RunningImage != "" {
		image = "old"
	}
	if node.Armed {
		armed = "armed"
	}
	kubernetes := summarizeKubernetes(node)
	if node.CordonedBy != "" {
		kubernetes = "cordoned"
	}
	return joinNonEmpty(" ", image, string(node.Power), armed, kubernetes), node.NextImage
}

func listKindsOfWrites(calls []fakes.Call) map[string]bool {
	kinds := map[string]bool{}
	for _, call := range calls {
		if call.Op == fakes.KubeDeleteObject && strings.HasSuffix(call.Detail, "-failover") {
			continue // a switchover is requested again if Patroni responds between two reads
		}
		if call.Op != fakes.Exec {
			call.Name = "" // the names of pods and backups differ from run to run
		}
		kinds[fmt.Sprintf("%s %s %s", call.Host, call.Op, call.Name)] = true
	}
	return kinds
}
