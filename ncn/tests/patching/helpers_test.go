package patching_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	jobID      = "january"
	rebootFlag = "/run/reboot-required"
)

var (
	twoHosts     = fakes.Layout{Standalone: 2}
	threeMasters = fakes.Layout{Kubeadm: true, Masters: 3, Workers: 2}
	threeWorkers = fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 1, Workers: 3}
)

// patchRun is a maintenance with the action "patch" and RebootIf.
type patchRun struct {
	*rig.Fixture
	spec       ncn.Spec
	newKernel  []string // the hosts whose patch asks for a reboot
	afterPatch func(*fakes.Machine)

	mu     sync.Mutex
	log    []string // what the actions have done, as "ACTION HOST"
	broken string   // the host that fails the check of addCheck
}

// newPatchRun returns a run in which only the first host gets a new kernel.
func newPatchRun(f *rig.Fixture, hosts ...string) *patchRun {
	p := &patchRun{Fixture: f, newKernel: hosts[:1], afterPatch: func(*fakes.Machine) {}}
	p.spec = ncn.Spec{
		Op: ncn.OpMaintain, Hosts: hosts, Actions: []ncn.Use{{Name: "patch"}}, RebootIf: ncn.RebootRequired,
	}
	f.Site.Actions = []ncn.Action{
		{Name: "patch", Phase: ncn.Drained, Applies: ncn.OnRequest, Do: ncn.Script{Run: "apt-get -y upgrade"}},
	}
	p.handle("action.patch", func(m *fakes.Machine, out io.Writer) error {
		p.record("patch", m.Name())
		p.afterPatch(m)
		if slices.Contains(p.newKernel, m.Name()) {
			p.requestReboot(m.Name())
		}
		_, err := io.WriteString(out, "upgraded openssl on "+m.Name()+"\n")
		return err
	})
	return p
}

func (p *patchRun) handle(command string, do func(m *fakes.Machine, out io.Writer) error) {
	p.HandleCommand(command, func(m *fakes.Machine, _ []string, _ io.Reader, out, _ io.Writer) error {
		return do(m, out)
	})
}

func (p *patchRun) record(action, host string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.log = append(p.log, action+" "+host)
}

// addScript adds a script that always applies, and records its runs.
func (p *patchRun) addScript(name string, phase ncn.Phase) {
	p.Site.Actions = append(p.Site.Actions, rig.AlwaysAction(name, phase, ncn.Script{Run: name}))
	p.handle("action."+name, func(m *fakes.Machine, _ io.Writer) error {
		p.record(name, m.Name())
		return nil
	})
}

// addCheck adds the check "database", which fails on p.broken.
func (p *patchRun) addCheck(before ncn.CheckStage) {
	run := func(_ context.Context, task ncn.Task) error {
		if task.Node.Name == p.broken {
			return ncn.Permanent(errors.New("the database is down"))
		}
		return nil
	}
	p.Site.Checks = append(p.Site.Checks, ncn.Check{Name: "database", Before: before, Run: run})
}

// addLastingCondition makes the reboot depend on a condition that no reboot clears.
func (p *patchRun) addLastingCondition() {
	p.Site.Conditions = []ncn.Condition{{Name: "stale", Script: "true"}}
	p.handle("condition.stale", func(*fakes.Machine, io.Writer) error { return nil })
	p.spec.RebootIf = "stale"
}

func (p *patchRun) requestReboot(host string) {
	require.NoError(p.T, p.Machine(host).WriteFile(rebootFlag, fakes.File{}))
}

// run submits the request under its ID, so that a second call continues the job.
func (p *patchRun) run() error { return p.Jobs().Run(p.T.Context(), p.spec, job.WithID(jobID)) }

func (p *patchRun) status() job.Status {
	s, err := p.Jobs().Get(p.T.Context(), jobID, job.WithSteps)
	require.NoError(p.T, err)
	return s
}

func (p *patchRun) count(entry string) int {
	return len(slices.DeleteFunc(slices.Clone(p.log), func(other string) bool { return other != entry }))
}

// requireFinished requires that each host was patched once and is in service, and that exactly the
// given hosts were rebooted, once each.
func (p *patchRun) requireFinished(t *testing.T, rebooted ...string) {
	t.Helper()
	for _, host := range p.spec.Hosts {
		boots := 1
		if slices.Contains(rebooted, host) {
			boots = 2
		}
		require.Equal(t, 1, p.count("patch "+host), "patches of %s", host)
		require.Equal(t, boots, p.Machine(host).BootCount(), "boots of %s", host)
	}
	require.ElementsMatch(t, rebooted, p.status().RebootedHosts())
	p.AssertInService(t)
}
