package crowdtest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/rest"
)

var operations = map[ncn.Op]func(context.Context, ncn.Host, ...ncn.Option) error{
	ncn.OpReboot: ncn.Reboot, ncn.OpMaintain: ncn.Maintain, ncn.OpRebuild: ncn.Rebuild, ncn.OpDrain: ncn.Drain,
	ncn.OpUncordon: ncn.Uncordon, ncn.OpUnlock: ncn.Unlock, ncn.OpPowerCycle: ncn.PowerCycle,
	ncn.OpPrepareEtcd: ncn.PrepareEtcd, ncn.OpPreRebuild: ncn.PreRebuild, ncn.OpBackup: ncn.Backup,
	ncn.OpWipe: ncn.Wipe, ncn.OpRestore: ncn.Restore, ncn.OpPostRebuild: ncn.PostRebuild,
	ncn.OpPostRebuildKube: ncn.PostRebuildKube, ncn.OpValidate: ncn.Validate,
}

type route struct {
	op           ncn.Op
	method, path string
}

// flow is the specification's rebuild, with the image that the node has.
var flow = []route{
	{ncn.OpPrepareEtcd, "PUT", "/etcd/%s/prepare"},
	{ncn.OpPreRebuild, "POST", "/kubernetes/%s/pre-rebuild"},
	{ncn.OpDrain, "POST", "/kubernetes/%s/drain"},
	{ncn.OpBackup, "POST", "/ncn/%s/backup"},
	{ncn.OpWipe, "POST", "/ncn/%s/wipe"},
	{ncn.OpReboot, "POST", "/ncn/%s/reboot"},
	{ncn.OpRestore, "POST", "/ncn/%s/restore"},
	{ncn.OpPostRebuild, "POST", "/ncn/%s/post-rebuild"},
	{ncn.OpPostRebuildKube, "POST", "/kubernetes/%s/post-rebuild"},
	{ncn.OpValidate, "POST", "/ncn/%s/validate"},
}

// call runs one caller, which sends random requests and gives up at the first error.
func (sim *simulation) call(name string, d dice) {
	journalIndex := d.IntN(max(len(sim.journals), 1))
	p := sim.start(name, journalIndex)
	defer p.exit()
	p.drawFaults(d)

	entryPoint := pick(d, "operation", "job", "REST")
	send := map[string]func(ncn.Spec) error{
		"operation": p.callOperation, "job": p.runJob, "REST": p.sendRequest,
	}[entryPoint]
	hasFirstJournal := journalIndex == 0 && len(sim.journals) > 0 // netboot serves only that one
	mayRebuild := !sim.isKubeadm || hasFirstJournal
	specs := sim.drawRequests(d, mayRebuild)
	if entryPoint != "operation" && len(specs) == 1 && specs[0].Op != ncn.OpDrain && d.oneIn(2) {
		sim.widen(d, name, &specs[0])
	}

	for _, spec := range specs {
		err := p.runLogged(entryPoint+" "+describe(spec), func() error { return send(spec) })
		if errors.Is(p.ctx.Err(), context.DeadlineExceeded) {
			sim.count("faults: deadlines")
		}
		if err != nil {
			sim.count("requests that failed or were refused")
			return
		}

		if spec.Op == ncn.OpPowerCycle { // which does not wait for the boot
			time.Sleep(2 * time.Minute)
		}
		sim.count("done by " + entryPoint)
		sim.count("done for the role " + string(spec.Role))
		sim.count("done: " + string(spec.Op))
	}
}

// drawRequests returns a random sequence of requests for one node.
func (sim *simulation) drawRequests(d dice, mayRebuild bool) (specs []ncn.Spec) {
	node := pick(d, pick(d, sim.nodes...), pick(d, sim.nodes...), sim.favorite)
	add := func(ops ...ncn.Op) {
		for _, op := range ops {
			specs = append(specs, ncn.Spec{Op: op, Hosts: []string{node.Name}, Role: node.Role})
		}
	}

	switch n := d.IntN(12); {
	case n < 2 && !sim.isKubeadm:
		for _, r := range flow {
			if node.Role != lifecycle.Storage || strings.HasPrefix(r.path, "/ncn") {
				add(r.op)
			}
		}
	case n < 3 && mayRebuild:
		add(ncn.OpRebuild)
	case n == 3 && node.Role != lifecycle.Storage:
		add(ncn.OpDrain, pick(d, ncn.OpReboot, ncn.OpPowerCycle), ncn.OpUncordon)
	case n == 4:
		add(ncn.OpUnlock)
		return specs
	case n == 5 && node.Role != lifecycle.Storage:
		add(ncn.OpDrain) // which only the operator undoes
		return specs
	default:
		add(pick(d, ncn.OpReboot, ncn.OpReboot, ncn.OpMaintain))
	}

	if len(specs) > 1 {
		return specs
	}
	if spec := &specs[0]; spec.Op == ncn.OpMaintain || d.oneIn(2) {
		actions := []ncn.Use{{Name: "flash"}, {Name: "tune"}}
		spec.Actions = pick(d, actions, actions[:1], actions[1:])
		spec.Checks = pick(d, nil, []ncn.Use{{Name: "burn-in"}})
	}
	return specs
}

// widen adds a node of the same role, and sometimes a policy.
func (sim *simulation) widen(d dice, caller string, spec *ncn.Spec) {
	peers := slices.DeleteFunc(slices.Clone(sim.nodes), func(n lifecycle.Node) bool {
		return n.Role != spec.Role || n.Name == spec.Hosts[0]
	})
	spec.Hosts = append(spec.Hosts, pick(d, peers...).Name)
	if spec.Role == lifecycle.Worker && d.oneIn(2) {
		spec.Policy.MaxConcurrent = 2
	}

	sim.mu.Lock()
	defer sim.mu.Unlock()
	sim.limits[caller] = spec.Policy.MaxConcurrent
}

func describe(spec ncn.Spec) string {
	text, _ := json.Marshal(spec)
	return strings.ReplaceAll(string(text), `"`, "")
}

// runLogged runs a command, and adds it and its result to the log.
func (p *process) runLogged(what string, do func() error) error {
	p.sim.logf("%s: %s", p.name, what)
	err := do()
	p.sim.logf("%s gets %v", p.name, err)
	return err
}

func (p *process) callOperation(spec ncn.Spec) error {
	own := ncn.Spec{Actions: spec.Actions, Checks: spec.Checks}
	return operations[spec.Op](p.ctx, p.site.Host(spec.Hosts[0]), spec.Role, own)
}

func (p *process) runJob(spec ncn.Spec) error {
	return p.jobs.Run(p.ctx, spec, job.WithID(p.site.NewID()))
}

// sendRequest runs a server for one request. That server also picks up the jobs that others have
// left in its journal, and may be shut down while they are running.
func (p *process) sendRequest(spec ncn.Spec) error {
	authorize := func(*http.Request) (rest.Caller, error) {
		return rest.Caller{Name: p.name, Scopes: []string{rest.Admin}}, nil
	}
	server := rest.New(rest.Config{Site: p.siteOfJobs(), Jobs: p.jobs, Authorize: authorize})
	var serving sync.WaitGroup
	defer serving.Wait()
	ctx, stop := context.WithCancel(p.ctx)
	defer stop()
	serving.Go(func() { _ = server.Serve(ctx) })

	body, _ := json.Marshal(map[string]any{"kind": spec.JobKind(), "spec": spec})
	request := httptest.NewRequestWithContext(ctx, "POST", "/jobs", bytes.NewReader(body))
	for _, r := range flow {
		if r.op == spec.Op && len(spec.Hosts) == 1 && spec.Actions == nil {
			request = httptest.NewRequestWithContext(ctx, r.method, fmt.Sprintf(r.path, spec.Hosts[0]), nil)
		}
	}

	reply := httptest.NewRecorder()
	server.Handler().ServeHTTP(reply, request)
	switch reply.Code {
	case http.StatusOK:
		return ctx.Err()
	case http.StatusAccepted:
		status, err := p.jobs.Wait(ctx, path.Base(reply.Header().Get("Location")))
		return cmp.Or(err, status.Err())
	}
	return fmt.Errorf("%d %s", reply.Code, bytes.TrimSpace(reply.Body.Bytes()))
}
