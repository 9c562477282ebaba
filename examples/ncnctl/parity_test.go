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
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/server/api"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

type operation = func(context.Context, ncn.Host, ...ncn.Option) error

// request is one operation on one node, written down for each entry that offers it.
type request struct {
	host   string
	before []ncn.Spec // prepare the node; without Hosts

	operation operation // nil for ncn.Upgrade, which takes a site
	options   []ncn.Option
	spec      ncn.Spec // without Hosts
	workflow  string   // of a session
	route     string   // method, path and body; HOST stands for the host
	command   string   // without the host

	installs int    // how often the operation installs the node
	flashes  string // the versions with which the site's action has run
	state    string // of the node afterwards
	// detours has, by the step that fails, the results that differ from those without a fault.
	detours map[string]detour
}

// detour is the result of a request whose continued job does more than the first run has left.
type detour struct {
	repair  ncn.Op // the advised job without which the job cannot be continued
	flashes string
	state   string
}

var (
	newImage, _ = fakes.CSM16.NextImages()
	flashTwo    = []ncn.Use{{Name: "flash", Params: map[string]any{"version": "v2"}}}
	askToFlash  = ncn.WithAction("flash", flashTwo[0].Params)
)

func listRequests() []request {
	const (
		worker, master, storage = "ncn-w002", "ncn-m002", "ncn-s002"
		flashFlags              = " --action flash --set version=v2"
		flashBody               = ` {"hosts": ["HOST"], "actions": [{"name": "flash", "params": {"version": "v2"}}]}`
		ready, cordoned         = "old on ready", "old on cordoned"
	)
	step := func(op ncn.Op) ncn.Spec { return ncn.Spec{Op: op} }
	wiped := []ncn.Spec{step(ncn.OpDrain), {Op: ncn.OpWipe, Role: ncn.Worker}}
	installed := append(slices.Clip(wiped), step(ncn.OpReboot))
	restored := append(slices.Clip(installed), step(ncn.OpRestore))
	withImage := ncn.Image(newImage.Path, newImage.Version)
	rebuild := func(host, workflow, state string) request {
		return request{
			host: host, operation: ncn.Rebuild, options: []ncn.Option{ncn.AnyRole, askToFlash},
			spec: ncn.Spec{Op: ncn.OpRebuild, Role: ncn.AnyRole, Actions: flashTwo}, workflow: workflow,
			route: "POST /ncn/rebuild" + flashBody, command: "rebuild" + flashFlags,
			installs: 1, flashes: "v2", state: state,
		}
	}
	reboot := func(host, workflow, state string) request {
		return request{
			host: host, operation: ncn.Reboot, options: []ncn.Option{askToFlash},
			spec: ncn.Spec{Op: ncn.OpReboot, Actions: flashTwo}, workflow: workflow,
			route: "POST /ncn/reboot" + flashBody, command: "reboot" + flashFlags, flashes: "v2", state: state,
		}
	}
	return []request{
		rebuild(worker, "rebuild", ready),
		rebuild(master, "rebuild", ready),
		rebuild(storage, "", "old on"),
		reboot(worker, "reboot", ready),
		reboot(master, "reboot", ready),
		reboot(storage, "", "old on"),
		{
			host: worker, operation: ncn.Maintain, options: []ncn.Option{askToFlash},
			spec: ncn.Spec{Op: ncn.OpMaintain, Actions: flashTwo}, workflow: "default",
			command: "maintain" + flashFlags, flashes: "v2", state: ready,
		},
		{
			host: worker, options: []ncn.Option{withImage},
			spec:    ncn.Spec{Op: ncn.OpUpgrade, Role: ncn.AnyRole, Image: &newImage},
			command: "upgrade --image " + newImage.String(), installs: 1, flashes: "any", state: "new on ready",
		},
		{
			host:      worker,
			before:    []ncn.Spec{{Op: ncn.OpRebuild, Role: ncn.Worker, Image: &newImage}},
			operation: ncn.Rollback,
			options:   []ncn.Option{ncn.Worker},
			spec:      ncn.Spec{Op: ncn.OpRollback, Role: ncn.Worker},
			command:   "rollback",
			installs:  1,
			flashes:   "any",
			state:     ready,
		},
		{
			host: worker, operation: ncn.PreRebuild, spec: step(ncn.OpPreRebuild),
			route: "POST /kubernetes/HOST/pre-rebuild", command: "step pre-rebuild", state: ready,
		},
		{
			host: worker, operation: ncn.Drain, spec: step(ncn.OpDrain),
			route: "POST /kubernetes/HOST/drain", command: "drain", state: cordoned,
		},
		{
			host: worker, before: wiped[:1], operation: ncn.Uncordon, spec: step(ncn.OpUncordon),
			command: "uncordon", state: ready,
		},
		{
			host: worker, before: wiped[:1], operation: ncn.Unlock, spec: step(ncn.OpUnlock),
			command: "unlock", state: cordoned,
		},
		{
			host: master, operation: ncn.Backup, spec: step(ncn.OpBackup),
			route: "POST /ncn/HOST/backup", command: "step backup", state: ready,
		},
		{
			host: master, before: wiped[:1], operation: ncn.PrepareEtcd, spec: step(ncn.OpPrepareEtcd),
			route: "PUT /etcd/HOST/prepare", command: "step etcd-prepare", state: cordoned,
		},
		{
			host: worker, before: wiped[:1], operation: ncn.Wipe, options: []ncn.Option{ncn.Worker}, spec: wiped[1],
			route: "POST /ncn/HOST/wipe", command: "step wipe", flashes: "any", state: "old on armed cordoned",
		},
		{
			host: worker, before: wiped, operation: ncn.Disarm, spec: step(ncn.OpDisarm),
			command: "step disarm", state: cordoned,
		},
		{
			host: worker, operation: ncn.SetBootParameters, options: []ncn.Option{withImage},
			spec: ncn.Spec{Op: ncn.OpSetBootParameters, Image: &newImage},
			route: `PUT /ncn/HOST/boot-parameters {"image": {"path": "boot-images", "version": "` +
				newImage.Version + `"}}`,
			command: "step boot-parameters --image " + newImage.String(), state: ready,
		},
		{
			host: worker, before: wiped, operation: ncn.Reboot, spec: step(ncn.OpReboot),
			route: "POST /ncn/HOST/reboot", command: "reboot", installs: 1, state: cordoned,
			// A failed run disarms the node, and only a rebuild arms it again.
			detours: map[string]detour{
				"power-on": {ncn.OpRebuild, "any", ready}, "boot-script": {ncn.OpRebuild, "any", ready},
			},
		},
		{
			host: worker, before: installed, operation: ncn.Restore, spec: step(ncn.OpRestore),
			route: "POST /ncn/HOST/restore", command: "step restore", state: cordoned,
		},
		{
			host: worker, before: restored, operation: ncn.PostRebuild, spec: step(ncn.OpPostRebuild),
			route: "POST /ncn/HOST/post-rebuild", command: "step post-rebuild", state: cordoned,
		},
		{
			host: worker, before: append(slices.Clip(restored), step(ncn.OpPostRebuild)),
			operation: ncn.PostRebuildKube, spec: step(ncn.OpPostRebuildKube),
			route: "POST /kubernetes/HOST/post-rebuild", command: "step post-rebuild-kube", state: ready,
		},
		{
			host: worker, operation: ncn.Validate, spec: step(ncn.OpValidate),
			route: "POST /ncn/HOST/validate", command: "step validate", state: ready,
		},
		{
			host: "ncn-m001", operation: ncn.PostUpgrade, spec: step(ncn.OpPostUpgrade),
			route: "POST /ncn/kubernetes/post-upgrade", command: "step post-upgrade", state: ready,
		},
		{
			host: worker, before: wiped[:1], operation: ncn.PowerOff, spec: step(ncn.OpPowerOff),
			command: "power off", flashes: "any", state: "off cordoned",
		},
		{
			host: worker, before: []ncn.Spec{step(ncn.OpDrain), step(ncn.OpPowerOff)},
			operation: ncn.PowerOn, spec: step(ncn.OpPowerOn), command: "power on", state: cordoned,
		},
		{
			host: worker, before: wiped[:1], operation: ncn.PowerCycle, spec: step(ncn.OpPowerCycle),
			command: "power cycle", flashes: "any", state: cordoned,
		},
	}
}

// entry is one way into the library.
type entry struct {
	name   string
	offers func(request) bool
	start  func(*trial, request) (succeeded bool)
	goOn   func(t *trial, r request, id string) (succeeded bool)
}

func listEntries() []entry {
	always := func(request) bool { return true }
	hasWorkflow := func(r request) bool { return r.workflow != "" }
	continueOverHTTP := func(t *trial, _ request, id string) bool { return t.send("POST /jobs/" + id + "/continue") }
	return []entry{
		{"job", always, func(t *trial, r request) bool { return t.succeeds(t.runJob(r.host, r.spec)) }, continueJob},
		{"operation", always, func(t *trial, r request) bool {
			if r.operation == nil {
				return t.succeeds(ncn.Upgrade(t.t.Context(), t.site, []string{r.host}, r.options...))
			}
			return t.succeeds(r.operation(t.t.Context(), t.site.Host(r.host), r.options...))
		}, continueJob},
		{"session", hasWorkflow, func(t *trial, r request) bool {
			session, err := json.Marshal(maintenance.Session{
				Hosts: []string{r.host}, State: maintenance.StateWaiting, StartAt: maintenance.Time{Time: time.Now()},
				Workflow: r.workflow,
				Actions:  []maintenance.Action{{Plugin: "flash", Type: "host", Metadata: flashTwo[0].Params}},
			})
			require.NoError(t.t, err)
			return t.send("POST /v1/maintenance " + string(session))
		}, func(t *trial, _ request, id string) bool { return t.send("PUT /v1/maintenance/" + id) }},
		{"REST", func(r request) bool { return r.route != "" }, func(t *trial, r request) bool {
			return t.send(strings.ReplaceAll(r.route, "HOST", r.host))
		}, continueOverHTTP},
		{"jobs", always, func(t *trial, r request) bool {
			r.spec.Hosts = []string{r.host}
			spec, err := json.Marshal(r.spec)
			require.NoError(t.t, err)
			return t.send(`POST /jobs {"kind": "ncn", "spec": ` + string(spec) + "}")
		}, continueOverHTTP},
		{"CLI", always, func(t *trial, r request) bool {
			return t.typeCommand(r.command + " " + r.host + " --confirm " + r.host)
		}, func(t *trial, r request, id string) bool {
			return t.typeCommand("continue " + id + " --confirm " + r.host)
		}},
	}
}

func continueJob(t *trial, _ request, id string) bool {
	require.NoError(t.t, t.jobs.Continue(t.t.Context(), id))
	return t.succeeds(t.jobs.Execute(t.t.Context(), id))
}

// trial is a cluster whose site has the action "flash" and the check "fabric".
type trial struct {
	operator
	jobs *job.Service
	// response is the end of the last request: the kind of its error, an exit code or an HTTP
	// status.
	response any

	mu      sync.Mutex
	flashes []string
	checked bool // since the last flash
}

func newTrial(o operator) *trial {
	t := &trial{operator: o}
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
		t.mu.Lock()
		defer t.mu.Unlock()
		t.flashes = append(t.flashes, version)
		t.checked = false
		return nil
	}
	checkFabric := func(ctx context.Context, _ ncn.Task) error {
		err := callCluster(ctx)
		t.mu.Lock()
		defer t.mu.Unlock()
		t.checked = err == nil
		return err
	}
	o.site.Actions = []ncn.Action{{Name: "flash", Phase: ncn.Drained, Applies: ncn.Always, Do: ncn.Func(flash)}}
	o.site.Checks = []ncn.Check{{Name: "fabric", Timeout: time.Minute, Run: checkFabric}}
	t.jobs = site.NewJobService(o.site, crus.Session{}, maintenance.Config{})
	return t
}

func (t *trial) succeeds(err error) bool {
	t.t.Log(err)
	t.response = lifecycle.KindOf(err)
	return err == nil
}

func (t *trial) runJob(host string, spec ncn.Spec) error {
	spec.Hosts = []string{host}
	return t.jobs.Run(t.t.Context(), spec)
}

func (t *trial) typeCommand(line string) bool {
	code, _, _ := t.run(append(strings.Fields(line), "--quiet")...)
	t.response = code
	return code == exitOK
}

// send sends "METHOD PATH BODY" to a server, and waits for the job.
func (t *trial) send(route string) bool {
	server := api.New(api.Config{Site: t.site, Jobs: t.jobs, Authorize: func(*http.Request) (api.Caller, error) {
		return api.Caller{Name: "alice", Scopes: []string{api.Admin}}, nil
	}})
	ctx, stop := context.WithCancel(t.t.Context())
	var serving sync.WaitGroup
	defer serving.Wait()
	defer stop()
	serving.Go(func() { assert.NoError(t.t, server.Serve(ctx)) })

	parts := append(strings.SplitN(route, " ", 3), "")
	reply := httptest.NewRecorder()
	server.Handler().ServeHTTP(reply, httptest.NewRequestWithContext(ctx, parts[0], parts[1],
		strings.NewReader(parts[2])))
	if reply.Code >= http.StatusMultipleChoices {
		t.t.Log(reply.Code, reply.Body)
		t.response = reply.Code
		return false
	}
	all := t.listJobs()
	named := slices.IndexFunc(all, func(j job.Status) bool { return strings.Contains(parts[1], j.ID) })
	status, err := t.jobs.Wait(ctx, all[max(0, named)].ID) // else the job is new
	require.NoError(t.t, err)
	return t.succeeds(status.Err())
}

func (t *trial) listJobs() []job.Status {
	all, err := t.jobs.List(t.t.Context(), job.Filter{})
	require.NoError(t.t, err)
	return all
}

// effects are the results of a request that must not depend on the entry.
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

// perform prepares the node, and makes the request while the step faultyStep fails. perform then
// continues a job that has failed. steps are those that have called the cluster.
func (t *trial) perform(e entry, r request, faultyStep string) (got effects, steps []string) {
	for _, spec := range r.before {
		require.NoError(t.t, t.runJob(r.host, spec))
	}
	time.Sleep(time.Minute) // the new job gets the latest time
	t.flashes = nil
	t.checked = false
	generation, calls, jobs := t.Machine(r.host).Generation(), len(t.Calls()), len(t.listJobs())
	t.OnCall(func(c fakes.Call) error {
		t.mu.Lock()
		defer t.mu.Unlock()
		readsStore := c.Op == fakes.StoreGet || c.Op == fakes.StoreList // a final step does without the permit
		// A check does without the lock table.
		isBeforeCheck := c.Name == "configmaps" && strings.HasPrefix(c.By.Step, "settle-")
		if c.By.Step != "" && !readsStore && !isBeforeCheck && !slices.Contains(steps, c.By.Step) {
			steps = append(steps, c.By.Step)
		}
		if c.By.Step != "" && c.By.Step == faultyStep {
			return lifecycle.Internal.Errorf("injected")
		}
		return nil
	}, nil)
	succeeded := e.start(t, r)
	t.OnCall(nil, nil)

	if !succeeded {
		all := t.listJobs()
		require.Len(t.t, all, jobs+1, "the request was refused")
		got.WasContinued = true
		time.Sleep(time.Hour) // the node finishes what it has begun
		got.StateBetween, _ = t.describeNode(r.host)
		if !e.goOn(t, r, all[0].ID) {
			got.Repair = t.runFirstAdvisedJob(all[0].ID)
			require.True(t.t, e.goOn(t, r, all[0].ID), "the continued job has failed again")
		}
		continued, err := t.jobs.Get(t.t.Context(), all[0].ID)
		require.NoError(t.t, err)
		require.Equal(t.t, lifecycle.StateDone, continued.State)
	}
	time.Sleep(time.Hour) // a power command does not wait for the boot
	require.Empty(t.t, t.Check())
	got.State, got.NextImage = t.describeNode(r.host)
	got.Installs = t.Machine(r.host).Generation() - generation
	got.Flashes, got.Checked = strings.Join(t.flashes, " "), t.checked
	backups, err := backup.List(t.t.Context(), t.site.Backups, r.host)
	require.NoError(t.t, err)
	got.Backups = len(backups)
	got.Writes = listKindsOfWrites(t.Calls()[calls:])
	return got, steps
}

func (t *trial) runFirstAdvisedJob(id string) ncn.Op {
	status, err := t.jobs.Get(t.t.Context(), id, job.WithSteps)
	require.NoError(t.t, err)
	at := slices.IndexFunc(status.Advice, func(a job.Advice) bool { return a.Remedy == job.RemedySubmit })
	require.GreaterOrEqual(t.t, at, 0, "the continued job has failed, and advises no other job")
	spec, err := job.SpecOf[ncn.Spec](job.Status{Kind: status.Advice[at].Kind, Spec: status.Advice[at].Spec})
	require.NoError(t.t, err)
	require.NoError(t.t, t.jobs.Run(t.t.Context(), spec))
	return spec.Op
}

func (t *trial) describeNode(host string) (state, nextImage string) {
	states, err := t.site.NodeStates(t.t.Context(), host)
	require.NoError(t.t, err)
	n := states[0]
	parts := []string{"", string(n.Power), "", summarizeKubernetes(n)}
	if strings.Contains(n.RunningImage, newImage.Version) {
		parts[0] = "new"
	} else if n.RunningImage != "" {
		parts[0] = "old"
	}
	if n.Armed {
		parts[2] = "armed"
	}
	if n.CordonedBy != "" {
		parts[3] = "cordoned"
	}
	return joinNonEmpty(" ", parts...), n.NextImage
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

// compareEntries makes a request through each entry that offers it, and requires equal effects.
func compareEntries(t *testing.T, r request, faultyStep string) (want effects, steps []string) {
	for i, e := range listEntries() {
		if !e.offers(r) {
			continue
		}
		t.Run(e.name, func(t *testing.T) {
			asOperator(t, fakes.CSM16, func(o operator) {
				got, called := newTrial(o).perform(e, r, faultyStep)
				if i == 0 {
					want, steps = got, called
				}
				require.Equal(o.t, want, got)
			})
		})
	}
	return want, steps
}

// Every operation runs through each entry: once without a fault, and then with a failure at each
// step that calls the cluster, followed by a continue.
func TestAllEntriesHaveEqualEffects(t *testing.T) {
	untested, stride := ncn.Ops(), level.Size(18, 6, 1)
	for n, r := range listRequests() {
		untested = slices.DeleteFunc(untested, func(op ncn.Op) bool { return op == r.spec.Op })
		if level.IsQuick() && r.spec.Op != ncn.OpReboot {
			continue
		}
		t.Run(fmt.Sprint(r.spec.Op, " ", r.host), func(t *testing.T) {
			t.Parallel()
			clean, steps := compareEntries(t, r, "")
			requireResult := func(t *testing.T, got effects, faultyStep string) {
				want, isDetour := r.detours[faultyStep]
				if !isDetour {
					want = detour{flashes: r.flashes, state: r.state}
				}
				assert.Equal(t, want, detour{got.Repair, got.Flashes, got.State})
				failsJob := faultyStep != "" && faultyStep != "final-probe" // a leftover probe pod only warns
				assert.Equal(t, failsJob, got.WasContinued)
				assert.Equal(t, r.installs, got.Installs)
				assert.Equal(t, isDetour || slices.Contains(steps, "check-fabric"), got.Checked)
				assert.Equal(t, clean.NextImage, got.NextImage)
			}
			requireResult(t, clean, "")
			for i, step := range steps {
				if (n+i)%stride != 0 {
					continue
				}
				t.Run(step, func(t *testing.T) {
					got, _ := compareEntries(t, r, step)
					requireResult(t, got, step)
				})
			}
		})
	}
	require.Empty(t, untested)
}

func TestAllEntriesRefuseAlike(t *testing.T) {
	const host = "ncn-w001"
	submitOtherJob := func(t *trial) {
		id, err := t.jobs.Submit(t.t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"ncn-w002", host}})
		require.NoError(t.t, err)
		require.NoError(t.t, t.jobs.Pause(t.t.Context(), id, "the server must not begin it"))
	}
	for name, c := range map[string]struct {
		request
		setUp func(*trial)
		kind  lifecycle.Kind
		code  int
	}{
		"waiver of a quorum check": {kind: lifecycle.Invalid, code: exitRefused, request: request{
			operation: ncn.Reboot, options: []ncn.Option{ncn.Waive("quorum", "haste")},
			spec:    ncn.Spec{Op: ncn.OpReboot, Waive: ncn.Waivers{"quorum": "haste"}},
			route:   `POST /ncn/reboot {"hosts": ["HOST"], "waive": {"quorum": "haste"}}`,
			command: "reboot --waive quorum=haste",
		}},
		"unknown check": {kind: lifecycle.Invalid, code: exitRefused, request: request{
			operation: ncn.Reboot, options: []ncn.Option{ncn.Spec{Checks: []ncn.Use{{Name: "x"}}}},
			spec:  ncn.Spec{Op: ncn.OpReboot, Checks: []ncn.Use{{Name: "x"}}},
			route: `POST /ncn/reboot {"hosts": ["HOST"], "checks": [{"name": "x"}]}`, command: "reboot --check x",
		}},
		"unknown configuration": {kind: lifecycle.Precondition, code: exitRefused, request: request{
			operation: ncn.Rebuild, options: []ncn.Option{ncn.Worker, ncn.Spec{Configuration: "x"}},
			spec:    ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Configuration: "x"},
			route:   `POST /ncn/rebuild {"hosts": ["HOST"], "desiredCfsConfig": "x"}`,
			command: "rebuild --configuration x",
		}},
		"reboot with an image": {kind: lifecycle.Invalid, code: exitUsage, request: request{
			operation: ncn.Reboot, options: []ncn.Option{ncn.Image(newImage.Path, newImage.Version)},
			spec:    ncn.Spec{Op: ncn.OpReboot, Image: &newImage},
			route:   `POST /ncn/reboot {"hosts": ["HOST"], "imageId": "` + newImage.String() + `"}`,
			command: "reboot --image " + newImage.String(),
		}},
		"wipe of a worker with pods": {kind: lifecycle.Precondition, code: exitRefused, request: request{
			operation: ncn.Wipe, options: []ncn.Option{ncn.Worker}, spec: ncn.Spec{Op: ncn.OpWipe, Role: ncn.Worker},
			route: "POST /ncn/HOST/wipe", command: "step wipe",
		}},
		"node of an open job": {kind: lifecycle.Conflict, code: exitLocked, setUp: submitOtherJob, request: request{
			operation: ncn.Rebuild, options: []ncn.Option{ncn.Worker}, spec: ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker},
			workflow: "rebuild", route: `POST /ncn/rebuild {"hosts": ["HOST"]}`, command: "rebuild",
		}},
	} {
		c.host = host
		for _, e := range listEntries() {
			if !e.offers(c.request) {
				continue
			}
			t.Run(name+"/"+e.name, func(t *testing.T) {
				asOperator(t, fakes.CSM16, func(o operator) {
					trial := newTrial(o)
					if c.setUp != nil {
						c.setUp(trial)
					}
					time.Sleep(time.Minute)
					require.False(o.t, e.start(trial, c.request))
					want := map[string][]any{
						"job": {c.kind}, "operation": {c.kind}, "CLI": {c.code}, "session": {http.StatusConflict},
						"REST": {http.StatusBadRequest, c.kind}, // a job may be accepted, and then refuse its node
						"jobs": {c.kind.HTTPStatus(), c.kind},
					}
					require.Contains(o.t, want[e.name], trial.response)
					require.Empty(o.t, o.Calls())
					require.Empty(o.t, trial.flashes)
				})
			})
		}
	}
}
