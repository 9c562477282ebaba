package patching_test

import (
	"context"
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

var openssl = fakes.Updates{Pending: []string{"openssl"}, Download: 40 * time.Second, Install: 50 * time.Second}

// withBuiltIn runs a test on hosts that have an update each, behind a load balancer.
func withBuiltIn(t *testing.T, name string, layout fakes.Layout, hosts []string, test func(*testing.T, *patchRun)) {
	rig.Subtest(t, name, layout, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, hosts...)
		f.Site.Actions = nil
		f.HandleCommand("action.patch", nil)
		p.addScript("leave", ncn.BeforeDisruption)
		p.addScript("join", ncn.Returned)
		for _, host := range hosts {
			f.Machine(host).SetUpdates(openssl)
		}
		test(t, p)
	})
}

// onFourHosts is withBuiltIn for the standalone hosts host1 to host4.
func onFourHosts(t *testing.T, name string, test func(*testing.T, *patchRun)) {
	withBuiltIn(t, name, fakes.Layout{Standalone: 4}, []string{"host1", "host2", "host3", "host4"}, test)
}

func (p *patchRun) messages() (all []string) {
	for _, h := range p.status().Hosts {
		all = append(all, h.Message)
	}
	return all
}

// packagesOf returns the packages of the job's nth host, from a status without details.
func (p *patchRun) packagesOf(n int) *journal.Packages {
	s, err := p.Jobs().Get(p.T.Context(), jobID)
	require.NoError(p.T, err)
	return s.Hosts[n-1].Packages
}

func (p *patchRun) failCommand(name, message string) {
	p.handle(name, func(*fakes.Machine, io.Writer) error { return lifecycle.Internal.Errorf("%s", message) })
}

// addOwnPatch replaces the built-in action with one that returns err, until remove is called.
func (p *patchRun) addOwnPatch(err error) (remove func()) {
	others := p.Site.Actions
	p.Site.Actions = append(slices.Clip(others), ncn.Action{
		Name: ncn.Patch, Phase: ncn.Drained, Applies: ncn.OnRequest,
		Do: ncn.Func(func(context.Context, ncn.Task) error { return err }),
	})
	return func() { p.Site.Actions = others }
}

func TestBuiltInPatch(t *testing.T) {
	onFourHosts(t, "installs, reboots and reports", func(t *testing.T, p *patchRun) {
		p.Machine("host1").SetUpdates(fakes.Updates{Pending: []string{"kernel"}, NeedsReboot: true})
		p.Machine("host2").SetUpdates(fakes.Updates{Held: []string{"nginx"}})
		p.Machine("host3").SetUpdates(fakes.Updates{})
		p.requestReboot("host3")

		require.NoError(t, p.run())

		require.Equal(t, []string{
			"packages: 1 changed (kernel); 0 held back", "packages: 0 pending; 1 held back (nginx)",
			"packages: 0 pending; 0 held back", "packages: 1 changed (openssl); 0 held back",
		}, p.messages())
		require.Equal(t, &journal.Packages{Held: []string{"nginx"}}, p.packagesOf(2))
		require.Equal(t, []string{"host1", "host3"}, p.status().RebootedHosts())
	})
	onFourHosts(t, "a current host is left alone", func(t *testing.T, p *patchRun) {
		p.Machine("host3").SetUpdates(fakes.Updates{})
		p.spec.Hosts = []string{"host3"}

		require.NoError(t, p.run())

		require.True(t, p.status().Hosts[0].Idle)
		require.False(t, slices.ContainsFunc(p.Calls(), func(c fakes.Call) bool { return c.Writes }))
	})
	onFourHosts(t, "a preview only lists", func(t *testing.T, p *patchRun) {
		details, err := rig.ReadPreviewDetails(t.Context(), p.Site, p.spec)

		require.NoError(t, err)
		require.Equal(t, &journal.Packages{Pending: []string{"openssl"}}, details.Nodes[0].Packages)
		require.Equal(t, openssl, p.Machine("host1").Updates())
	})
	onFourHosts(t, "a dead mirror is no success, and takes nothing out", func(t *testing.T, p *patchRun) {
		p.Machine("host2").SetUpdates(fakes.Updates{MirrorDown: true})

		require.ErrorContains(t, p.run(), "the mirror is down")

		require.NotContains(t, p.log, "leave host2")
		p.Machine("host2").SetUpdates(openssl)
		require.NoError(t, p.run())
	})
	onFourHosts(t, "a listing without a result is no success", func(t *testing.T, p *patchRun) {
		p.handle("action.patch.list", func(*fakes.Machine, io.Writer) error { return nil })

		require.ErrorContains(t, p.run(), "the list of updates cannot be read")
	})
	onFourHosts(t, "a failed download leaves no lock", func(t *testing.T, p *patchRun) {
		p.failCommand("action.patch.download", "the disk is full")

		require.ErrorContains(t, p.run(), "the disk is full")

		require.NotContains(t, p.log, "leave host1")
		p.AssertInService(t)
	})
	onFourHosts(t, "a reboot installs the updates first", func(t *testing.T, p *patchRun) {
		p.spec.Op, p.spec.RebootIf, p.spec.Hosts = ncn.OpReboot, "", []string{"host1", "host2"}
		p.Machine("host2").SetUpdates(fakes.Updates{Held: []string{"nginx"}})
		p.Site.Actions = nil

		require.NoError(t, p.run())

		require.Equal(t, &journal.Packages{Changed: []string{"openssl"}}, p.packagesOf(1))
		require.Equal(t, &journal.Packages{Held: []string{"nginx"}}, p.packagesOf(2))
	})
	onFourHosts(t, "a timer patches once", func(t *testing.T, p *patchRun) {
		p.Machine("host2").SetUpdates(fakes.Updates{})
		p.Machine("host3").SetUpdates(fakes.Updates{MirrorDown: true})
		timer := ncn.Timer{Site: p.Site, Spec: p.spec}

		first, err := timer.Run(t.Context())
		require.ErrorIs(t, err, lifecycle.Deferred)
		p.Machine("host3").SetUpdates(openssl)
		_, err = timer.Run(t.Context())
		require.NoError(t, err)
		last, err := timer.Run(t.Context())
		require.NoError(t, err)

		require.Equal(t, &journal.Packages{Changed: []string{"openssl"}}, first.Jobs[0].Hosts[0].Packages)
		require.Empty(t, last.Jobs)
		require.Equal(t, []string{
			"leave host1", "join host1", "leave host4", "join host4", "leave host3", "join host3",
		}, p.log)
	})

	withBuiltIn(t, "a worker keeps its minor version", threeWorkers, []string{"worker1"},
		func(t *testing.T, p *patchRun) {
			p.Machine("worker1").SetUpdates(fakes.Updates{Pending: []string{"kubelet"}, MinorUpgrade: true})
			require.ErrorContains(t, p.run(), "minor-upgrades=true")
			require.Empty(t, p.log)

			p.spec.Actions[0].Params = map[string]any{"minor-upgrades": true}
			require.NoError(t, p.Jobs().Run(t.Context(), p.spec))
		})

	groups := fakes.Layout{
		Standalone: 4, Groups: map[string]string{"host1": "a", "host2": "b", "host3": "a", "host4": "b"},
	}
	withBuiltIn(t, "each group has a canary", groups, []string{"host1", "host2", "host3", "host4"},
		func(t *testing.T, p *patchRun) {
			p.spec.RebootIf, p.spec.Policy.Canary, p.spec.Policy.MaxConcurrent = "", 1, 4
			p.Site.Limits.MaxUnavailable = 4
			p.addCheck(ncn.Return)
			p.broken = "host2"

			require.ErrorContains(t, p.run(), "the canary host2 failed")

			require.Equal(t, []string{"leave host1", "join host1", "leave host3", "join host3", "leave host2"}, p.log)
		})
}

func TestBuiltInPatchParameters(t *testing.T) {
	security := map[string]any{"security": true}
	tests := map[string]struct {
		params          map[string]any
		actions, checks []ncn.Use
		refusal         string
	}{
		"unknown":       {params: security, refusal: `no parameter "security"`},
		"not a boolean": {params: map[string]any{"minor-upgrades": "yes"}, refusal: "use true or false"},
		"shared with a built-in check": {
			params: security, checks: []ncn.Use{{Name: "services", Params: security}}, refusal: "no parameter",
		},
		"not shared with the other action": {
			params: security, actions: []ncn.Use{{Name: "leave"}}, refusal: "no parameter",
		},
		"shared with an action": {params: security, actions: []ncn.Use{{Name: "leave", Params: security}}},
	}
	for name, tt := range tests {
		withBuiltIn(t, name, twoHosts, []string{"host1"}, func(t *testing.T, p *patchRun) {
			p.spec.Actions, p.spec.Checks = append(tt.actions, ncn.Use{Name: ncn.Patch, Params: tt.params}), tt.checks

			err := p.run()

			if tt.refusal == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, tt.refusal)
			require.Empty(t, p.log)
		})
	}
}

func TestBuiltInPatchReportsAllPackages(t *testing.T) {
	// The names need more room than a step's message has.
	var many []string
	for i := range 500 {
		many = append(many, fmt.Sprintf("libexample%03d", i))
	}
	want := &journal.Packages{Changed: many[20:], Held: many[:20]}
	run := func(name string, test func(*testing.T, *patchRun)) {
		withBuiltIn(t, name, twoHosts, []string{"host1"}, func(t *testing.T, p *patchRun) {
			p.Machine("host1").SetUpdates(fakes.Updates{Pending: want.Changed, Held: want.Held, Install: time.Hour / 2})

			test(t, p)
			require.NoError(t, p.run())

			require.Equal(t, want, p.packagesOf(1))
			require.Regexp(t, `^packages: 480 changed \((\w+, ){10}\.\.\.\); 20 held back `, p.messages()[0])
		})
	}
	// The installation goes on, like a script on a node whose controller is lost.
	loseController := func(t *testing.T, p *patchRun) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		require.Error(t, p.Jobs().Run(ctx, p.spec, job.WithID(jobID)))
		p.Site.Journal = p.Journal().Process("second")
	}

	run("in one run", func(*testing.T, *patchRun) {})
	run("after a lost controller", loseController)
	run("after a lost controller and a cancellation", func(t *testing.T, p *patchRun) {
		loseController(t, p)
		require.NoError(t, p.Jobs().Cancel(t.Context(), jobID, "test"))
		require.ErrorIs(t, p.Jobs().Execute(t.Context(), jobID), lifecycle.Canceled)
		require.NoError(t, p.Jobs().Continue(t.Context(), jobID))
	})
	run("after a failed check", func(t *testing.T, p *patchRun) {
		p.addCheck(ncn.Return)
		p.broken = "host1"
		require.ErrorContains(t, p.run(), "the database is down")
		require.Equal(t, want, p.packagesOf(1))
		p.broken = ""
	})
	run("after an installation that failed halfway", func(t *testing.T, p *patchRun) {
		p.handle("action.patch.install", func(m *fakes.Machine, _ io.Writer) error {
			m.SetUpdates(fakes.Updates{Pending: many[499:], Held: want.Held})
			return lifecycle.Internal.Errorf("postinst has failed")
		})
		require.ErrorContains(t, p.run(), "postinst has failed")
		require.NotContains(t, p.log, "join host1")
		p.HandleCommand("action.patch.install", nil)
	})
}

func TestBuiltInPatchAndASitesOwnAreDifferentActions(t *testing.T) {
	failure := lifecycle.Internal.Errorf("own patch")
	run := func(name string, test func(*testing.T, *patchRun)) {
		withBuiltIn(t, name, twoHosts, []string{"host1"}, test)
	}

	run("a job is not continued with the built-in one", func(t *testing.T, p *patchRun) {
		remove := p.addOwnPatch(failure)
		require.ErrorContains(t, p.run(), "own patch")
		remove()

		require.ErrorContains(t, p.run(), "missing the action patch")

		require.Equal(t, openssl, p.Machine("host1").Updates())
	})
	run("the built-in one does not settle a pending one", func(t *testing.T, p *patchRun) {
		remove := p.addOwnPatch(failure)
		require.ErrorContains(t, p.run(), "own patch")
		remove()
		p.Machine("host1").SetUpdates(fakes.Updates{})

		err := p.Jobs().Run(t.Context(), p.spec)

		require.ErrorContains(t, err, "the action patch (drained) has not succeeded; continue job "+jobID)
		require.NotContains(t, p.log, "join host1")

		p.spec.Waive = ncn.Waivers{ncn.Patch: "the old action is gone"}
		require.NoError(t, p.Jobs().Run(t.Context(), p.spec))
		p.AssertInService(t)
	})
	run("only the built-in one settles a pending built-in one", func(t *testing.T, p *patchRun) {
		p.failCommand("action.patch.install", "postinst has failed")
		require.ErrorContains(t, p.run(), "postinst has failed")
		p.HandleCommand("action.patch.install", nil)
		remove := p.addOwnPatch(nil)

		require.ErrorContains(t, p.run(), "missing the built-in action patch")
		require.ErrorContains(t, p.Jobs().Run(t.Context(), p.spec), "the built-in action patch has not succeeded")

		remove()
		require.NoError(t, p.Jobs().Run(t.Context(), p.spec))
		p.AssertInService(t)
	})
}
