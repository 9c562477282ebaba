package actions_test

import (
	"context"
	"encoding/json"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

const (
	worker      = "ncn-w001"
	master      = "ncn-m002"
	storageNode = "ncn-s002"
	jobID       = "j"
)

// program is a controller program whose site has its own actions and checks. They record their
// calls, and fail on demand. It runs one job, named jobID.
type program struct {
	*rig.Fixture

	mu       sync.Mutex
	recorded []string // the calls since the last takeRecorded
	failing  []string // the calls that return an error
}

// newProgram returns a program that uses the fixture's site, and has no actions or checks yet.
func newProgram(f *rig.Fixture) *program {
	f.Site.PollInterval = 20 * time.Second
	return &program{Fixture: f}
}

func threeWorkers() fakes.Layout { return fakes.Layout{Workers: 3} }

// layoutFor returns a small cluster that can tolerate the loss of the node.
func layoutFor(node string) fakes.Layout {
	if node == worker {
		return threeWorkers()
	}
	return rig.SmallestCSM()
}

// record records a call, and returns an error if setFailing has named it.
func (p *program) record(name string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.recorded = append(p.recorded, name)
	if slices.Contains(p.failing, name) {
		return lifecycle.Denied.Errorf("%s is broken", name)
	}
	return nil
}

// setFailing makes the named action, check or step fail with Denied until stopFailing is called.
func (p *program) setFailing(names ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.failing = names
}

func (p *program) stopFailing() { p.setFailing() }

// takeRecorded returns the calls since the last takeRecorded.
func (p *program) takeRecorded() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	recorded := p.recorded
	p.recorded = nil
	return recorded
}

func (p *program) recordTask(_ context.Context, task ncn.Task) error { return p.record(task.Name) }

// addAction registers an action that always applies. The result is valid until the next addAction.
func (p *program) addAction(name string, phase ncn.Phase) *ncn.Action {
	p.Site.Actions = append(p.Site.Actions,
		ncn.Action{Name: name, Phase: phase, Applies: ncn.Always, Do: ncn.Func(p.recordTask)})
	return &p.Site.Actions[len(p.Site.Actions)-1]
}

// addCheck registers a check with a one-minute timeout. The result is valid until the next
// addCheck.
func (p *program) addCheck(name string, before ncn.CheckStage) *ncn.Check {
	check := ncn.Check{Name: name, Before: before, Timeout: time.Minute, Run: p.recordTask}
	p.Site.Checks = append(p.Site.Checks, check)
	return &p.Site.Checks[len(p.Site.Checks)-1]
}

// rebuildPhases returns the phases of a rebuild.
func rebuildPhases() []ncn.Phase {
	return []ncn.Phase{
		ncn.BeforeJob, ncn.BeforeDisruption, ncn.Drained, ncn.Off, ncn.Restored, ncn.Join, ncn.Booted, ncn.AfterJob,
	}
}

// phasesOf returns the phases that an operation has on the node.
func phasesOf(op ncn.Op, node string) []ncn.Phase {
	var omitted []ncn.Phase
	switch {
	case op == ncn.OpMaintain:
		omitted = []ncn.Phase{ncn.Off, ncn.Restored, ncn.Join}
	case op == ncn.OpReboot:
		omitted = []ncn.Phase{ncn.Restored, ncn.Join}
	case node == storageNode:
		omitted = []ncn.Phase{ncn.Join}
	}
	return slices.DeleteFunc(rebuildPhases(), func(p ncn.Phase) bool { return slices.Contains(omitted, p) })
}

// step returns a step that records its ID.
func (p *program) step(id string, effect lifecycle.Effect) lifecycle.Step {
	return lifecycle.Step{ID: id, Effect: effect, Do: func(context.Context) error { return p.record(id) }}
}

// workWithPlan returns work that calls plan during planning, and records its action's name when
// run.
func (p *program) workWithPlan(plan func(ncn.Task) error) rig.CustomWork {
	return rig.CustomWork{
		OnPlan:  func(task ncn.Task) (json.RawMessage, error) { return nil, plan(task) },
		OnSteps: ncn.Func(p.recordTask).Steps,
	}
}

func newSpec(op ncn.Op, hosts ...string) ncn.Spec {
	spec := ncn.Spec{Op: op, Hosts: hosts, Role: ncn.AnyRole}
	if op == ncn.OpUpgrade {
		image, _ := fakes.CSM16.NextImages()
		spec.Image = &image
	}
	return spec
}

// withoutHooks returns a second program that shares the cluster and journal, but has no
// actions or checks.
func (p *program) withoutHooks() *program {
	site := *p.Site
	site.Actions, site.Checks = nil, nil
	fixture := *p.Fixture
	fixture.Site = &site
	return &program{Fixture: &fixture}
}

// runJob submits and executes the job.
func (p *program) runJob(spec ncn.Spec) error {
	return p.Jobs().Run(p.T.Context(), spec, job.WithID(jobID))
}

func (p *program) submit(spec ncn.Spec) {
	p.T.Helper()
	_, err := p.Jobs().Submit(p.T.Context(), spec, job.WithID(jobID))
	require.NoError(p.T, err)
}

func (p *program) execute() error { return p.Jobs().Execute(p.T.Context(), jobID) }

// continueJob does the same as "ncnctl continue".
func (p *program) continueJob() error {
	if err := p.Jobs().Continue(p.T.Context(), jobID); err != nil {
		return err
	}
	return p.execute()
}

// executeUntil executes the job, and interrupts its owner at an event of a step.
func (p *program) executeUntil(event lifecycle.EventType, step string) {
	p.T.Helper()
	ctx, interrupt := context.WithCancel(p.T.Context())
	defer interrupt()
	err := p.Jobs().With(lifecycle.WithObserver(func(e lifecycle.Event) {
		if e.Type == event && e.Step == step {
			interrupt()
		}
	})).Execute(ctx, jobID)
	require.Equal(p.T, lifecycle.StateOpen, lifecycle.StateOf(err), "%v", err)
}

func (p *program) isOn(name string) bool {
	state, err := p.Power().State(p.T.Context(), power.BMC{Host: p.Machine(name).BMC()})
	return err == nil && state == power.On
}

// crash turns a node off, and waits until Kubernetes has removed its pods.
func (p *program) crash(name string) {
	p.T.Helper()
	rig.TurnOff(p.T, p.Cluster, name)
	time.Sleep(10 * time.Minute)
}

// requireRefused requires an error of that kind, and that nothing in the cluster was changed.
func (p *program) requireRefused(err error, kind lifecycle.Kind) {
	p.T.Helper()
	require.ErrorIs(p.T, err, kind)
	require.Empty(p.T, p.Calls())
}

// addHooksEverywhere registers an action for each phase and a check for each stage, named after it.
func (p *program) addHooksEverywhere() {
	for _, phase := range rebuildPhases() {
		p.addAction(string(phase), phase)
	}
	for _, stage := range ncn.OpRebuild.CheckStages() {
		p.addCheck(string(stage), stage)
	}
}

func (p *program) countPowerOns() (n int) {
	for _, c := range p.Calls() {
		if c.Op == fakes.PowerSet && c.Detail == string(power.ActionOn) {
			n++
		}
	}
	return n
}

func policyWithFailureBudget(failures int) rollout.Policy {
	return rollout.Policy{Budget: rollout.Budget{Total: rollout.IntOrPercent{Count: failures}}}
}

// Exit statuses of scripts.
const (
	exitOK       = 0
	exitFailure  = 1
	exitNotFound = 127
)

// handleScript fakes a script: it records its machine and arguments, and exits with the status.
func (p *program) handleScript(command string, status int) {
	p.HandleCommand(command, func(m *fakes.Machine, args []string, _ io.Reader, _, _ io.Writer) error {
		_ = p.record(command + " on " + m.Name() + ": " + strings.Join(args, " "))
		if status != 0 {
			return &lifecycle.ExitError{Status: status}
		}
		return nil
	})
}

// removeCSM replaces the site with one that has no Cray services.
func (p *program) removeCSM() {
	p.Site = rig.PlainSite(p.Cluster)
	p.Site.Power = p.Power()
}
