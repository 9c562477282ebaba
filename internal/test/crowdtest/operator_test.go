package crowdtest

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// operator knows nothing but what the library shows: jobs, their advice, and the states of nodes.
type operator struct {
	*simulation
	programs  []*process // by journal
	continued map[string]int
}

// followAdvice repairs nodes as the library advises, until none has a problem.
func (sim *simulation) followAdvice() {
	o := operator{simulation: sim, continued: map[string]int{}}
	for at := range max(len(sim.journals), 1) {
		p := sim.start(fmt.Sprint("operator", at), at)
		defer p.exit()
		o.programs = append(o.programs, p)
	}
	o.endOpenJobs()

	const maxRounds = 8
	for range maxRounds {
		o.rebootNotReadyWorkers()
		states, err := o.programs[0].site.NodeStates(sim.t.Context())
		require.NoError(sim.t, err)
		states = slices.DeleteFunc(states, func(n ncn.NodeState) bool { return len(n.Problems) == 0 })
		if len(states) == 0 {
			return
		}

		for _, n := range states {
			o.repair(n.Node)
		}
		time.Sleep(5 * time.Minute) // let the repaired nodes boot
	}
	sim.t.Error("the advice has no end")
}

// endOpenJobs continues or cancels the interrupted jobs, all at once.
func (o operator) endOpenJobs() {
	var owners sync.WaitGroup
	defer owners.Wait()
	for _, p := range o.programs {
		open, err := p.jobs.List(p.ctx, job.Filter{Open: true})
		require.NoError(o.t, err)
		for _, s := range open {
			if o.dice.oneIn(3) {
				_ = p.runLogged("cancel "+s.ID, func() error { return p.jobs.Cancel(p.ctx, s.ID, "test") })
			}
			owners.Go(func() { _ = p.runLogged("run "+s.ID, func() error { return p.jobs.Execute(p.ctx, s.ID) }) })
			time.Sleep(o.dice.upTo(time.Second))
		}
	}
}

// rebootNotReadyWorkers repairs the workers whose kubelets are still stopped.
func (o operator) rebootNotReadyWorkers() {
	for _, node := range o.nodes {
		if !o.hasStoppedKubelet(node.Name) {
			continue
		}

		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{node.Name}, Role: node.Role}
		states, err := o.programs[0].site.NodeStates(o.t.Context(), node.Name)
		require.NoError(o.t, err)
		if states[0].Lock != nil { // the actions may be pending again after another boot
			spec = withPendingActions(spec, []string{"flash", "tune"})
		}
		if id, err := o.submit(spec); err != nil {
			o.followAdviceOfJob(id, spec)
		}
	}
}

// repair works on the first problem of a node.
func (o operator) repair(node string) {
	p := o.programs[0]
	states, err := p.site.NodeStates(p.ctx, node)
	require.NoError(o.t, err)
	state := states[0]
	if len(state.Problems) == 0 {
		return
	}
	o.logf("%s: %+v", node, state.Problems)

	problem := state.Problems[0]
	if o.continueJob(problem.Job) {
		return
	}
	if state.Lock != nil && o.dice.oneIn(2) && o.continueJob(state.Lock.Job) {
		return
	}

	spec := ncn.Spec{Op: problem.Repair, Hosts: []string{node}, Role: state.Role}
	if problem.Unreachable {
		spec.Consent = map[string]ncn.Consent{state.Node: {Unreachable: true}}
	}
	if problem.Force {
		spec.Force = "as advised"
	}
	if state.Lock != nil && len(state.Lock.Actions) > 0 {
		spec = withPendingActions(spec, state.Lock.Actions)
	}

	id, err := o.submit(spec)
	if err != nil && strings.Contains(err.Error(), "(tune can be waived)") && spec.Op == ncn.OpRebuild {
		id, err = o.submit(withPendingActions(spec, []string{"tune"})) // it is due again after the boot
	}
	if err != nil {
		o.followAdviceOfJob(id, spec)
	}
}

// withPendingActions adds a lock's pending actions to a repair, as docs/concepts.md
// recommends if the original job is lost.
func withPendingActions(spec ncn.Spec, names []string) ncn.Spec {
	if spec.Op == ncn.OpUncordon || spec.Op == ncn.OpUnlock {
		spec.Op = ncn.OpMaintain
	}
	for _, name := range names {
		if spec.Op.UsesField("actions") && spec.Op != ncn.OpRestore {
			spec.Actions = append(spec.Actions, ncn.Use{Name: name})
		}
	}
	return spec
}

func (o operator) submit(spec ncn.Spec) (id string, err error) {
	o.count("repairs: " + string(spec.Op))
	if spec.Force != "" {
		o.count("forced requests")
		o.count("forced requests: " + string(spec.Op))
	}
	if spec.Consent[spec.Hosts[0]].Unreachable {
		o.count("repairs with consent for an unreachable node")
	}

	p := o.programs[0]
	id = p.site.NewID()
	return id, p.runLogged(id+" "+describe(spec), func() error { return p.jobs.Run(p.ctx, spec, job.WithID(id)) })
}

// followAdviceOfJob takes the first advice that differs from the failed request.
func (o operator) followAdviceOfJob(id string, failed ncn.Spec) {
	p := o.programs[0]
	status, _ := p.jobs.Get(p.ctx, id, job.WithSteps) // a refused request may have no job
	for _, a := range status.Advice {
		var spec ncn.Spec
		if o.continueJob(a.Job) {
			return
		}
		if json.Unmarshal(a.Spec, &spec) == nil && describe(spec) != describe(failed) {
			_, _ = o.submit(spec)
			return
		}
	}
}

// continueJob reports whether a journal has the job, and the job is worth another attempt.
func (o operator) continueJob(id string) bool {
	for _, p := range o.programs {
		if id == "" || o.continued[id] >= 2 || p.jobs.Continue(p.ctx, id) != nil {
			continue
		}
		o.continued[id]++
		o.count("repairs: continued jobs")
		_ = p.runLogged("continue "+id, func() error { return p.jobs.Execute(p.ctx, id) })
		return true
	}
	return false
}
