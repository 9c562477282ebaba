package crowdtest

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// process simulates one program. Its context identifies the caller to the cluster's hooks.
type process struct {
	sim    *simulation
	name   string
	ctx    context.Context
	cancel func()
	store  *journal.Process
	site   *ncn.Site // without a journal, if the crowd has none
	jobs   *job.Service

	cutOff      period // when the process cannot reach the Kubernetes API
	fatalWrite  int64  // the number of the write after which the process is killed, or 0
	writes, ids atomic.Int64
	isDead      atomic.Bool
}

type processKey struct{}

// start starts a process on a journal. Without journals, its jobs end with the process.
func (sim *simulation) start(name string, journalIndex int) *process {
	site := *sim.site
	memory := journal.NewMemory()
	if len(sim.journals) > 0 {
		memory = sim.journals[journalIndex]
	}
	p := &process{sim: sim, name: name, site: &site, store: memory.Process(name)}
	p.ctx, p.cancel = context.WithCancel(context.WithValue(sim.t.Context(), processKey{}, p))

	site.Actor = name
	site.Kube = &lossyAPI{API: site.Kube, sim: sim}
	site.NewID = func() string { return fmt.Sprint(name, "-", p.ids.Add(1)) }
	site.Observer = func(e lifecycle.Event) {
		p.checkRepairsTakeTurns(e)
		if *showSteps && e.Type == lifecycle.EventResult {
			sim.logf("  %s %s: %s", e.Run, e.Step, e.Outcome)
		}
	}
	if len(sim.journals) > 0 {
		site.Journal = p.store
	}

	p.jobs = job.New(p.store, ncn.Kind(p.siteOfJobs()))
	p.jobs.PollInterval = pollInterval
	return p
}

func (p *process) siteOfJobs() *ncn.Site {
	site := *p.site
	site.Journal = p.store
	return &site
}

// exit lets no further call of the process reach the cluster or the journal.
func (p *process) exit() {
	p.isDead.Store(true)
	p.store.Kill()
	p.cancel()
}

func (p *process) kill() {
	if !p.isDead.Load() {
		p.sim.logf("%s is killed", p.name)
		p.sim.count("faults: kills")
		p.exit()
	}
}

func (p *process) drawFaults(d dice) {
	switch d.IntN(10) {
	case 0:
		time.AfterFunc(d.upTo(8*time.Minute), p.kill)
	case 1:
		p.fatalWrite = 1 + d.Int64N(30)
	case 2:
		ctx, cancel := context.WithTimeout(p.ctx, d.upTo(8*time.Minute))
		p.ctx = ctx
		p.sim.t.Cleanup(cancel)
	case 3:
		p.cutOff = d.periodOneIn(1, 5*time.Minute)
		p.sim.logf("%s is cut off from %s", p.name, p.cutOff)
	case 4, 5:
		api := p.site.Kube.(*lossyAPI)
		api.every = 2 + d.Int64N(5)
		api.delay = pick(d, 0, d.upTo(time.Minute))
	}
}

func (p *process) isAPIUnreachable() bool { return p.sim.apiDown.isNow() || p.cutOff.isNow() }

var errDead = lifecycle.Denied.Errorf("the process is dead")

func (sim *simulation) beforeCall(call fakes.Call) error {
	switch p, _ := call.Context().Value(processKey{}).(*process); {
	case p == nil && call.Writes:
		sim.t.Errorf("no kill would stop %s %s, which is missing the context of its caller", call.Op, call.Name)
	case p == nil:
	case p.isDead.Load():
		return errDead
	case strings.HasPrefix(string(call.Op), "kube.") && p.isAPIUnreachable():
		sim.count("faults: calls without the API")
		return lifecycle.Unavailable.Errorf("connection refused")
	}
	return nil
}

func (sim *simulation) afterCall(call fakes.Call) error {
	p, _ := call.Context().Value(processKey{}).(*process)
	isWrite := call.Writes || call.Op == fakes.KubeUpdateObject
	if p != nil && isWrite && p.writes.Add(1) == p.fatalWrite {
		p.kill()
		return errDead
	}
	return nil
}

// lossyAPI loses the replies to some writes of the lock table. Such a write may arrive late.
type lossyAPI struct {
	kube.API
	sim    *simulation
	every  int64 // 0 means never
	delay  time.Duration
	writes atomic.Int64
}

func (a *lossyAPI) UpdateObject(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	if a.every == 0 || a.writes.Add(1)%a.every != 0 {
		return a.API.UpdateObject(ctx, q, manifest)
	}

	a.sim.count("faults: lost replies")
	if a.delay == 0 {
		_ = a.API.UpdateObject(ctx, q, manifest)
	} else {
		time.AfterFunc(a.delay, func() { _ = a.API.UpdateObject(a.sim.t.Context(), q, manifest) })
	}
	return lifecycle.Unknown.Errorf("the connection has ended")
}
