package patching_test

import (
	"context"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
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

func (p *patchRun) messages() (all []string) {
	for _, h := range p.status().Hosts {
		all = append(all, h.Message)
	}
	return all
}

func TestBuiltInPatch(t *testing.T) {
	run := func(name string, test func(*testing.T, *patchRun)) {
		withBuiltIn(t, name, fakes.Layout{Standalone: 4}, []string{"host1", "host2", "host3", "host4"}, test)
	}

	run("installs, reboots and reports", func(t *testing.T, p *patchRun) {
		p.Machine("host1").SetUpdates(fakes.Updates{Pending: []string{"kernel"}, NeedsReboot: true})
		p.Machine("host2").SetUpdates(fakes.Updates{Held: []string{"nginx"}})
		p.Machine("host3").SetUpdates(fakes.Updates{})
		p.requestReboot("host3")

		require.NoError(t, p.run())

		require.Equal(t, []string{
			"packages: 1 changed (kernel); 0 held back", "packages: 0 pending; 1 held back (nginx)",
			"packages: 0 changed; 0 held back", "packages: 1 changed (openssl); 0 held back",
		}, p.messages())
		require.Equal(t, []string{"host1", "host3"}, p.status().RebootedHosts())
		require.NotContains(t, p.log, "leave host2")
	})
	run("downloads in service, and ahead", func(t *testing.T, p *patchRun) {
		p.handle("action.leave", func(m *fakes.Machine, _ io.Writer) error {
			require.Zero(t, m.Updates().Download, m.Name())
			return nil
		})
		p.handle("action.join", func(m *fakes.Machine, _ io.Writer) error {
			if m.Name() == "host2" {
				require.Zero(t, p.Machine("host3").Updates().Download)
			}
			return nil
		})
		require.NoError(t, p.run())
	})
	run("a dead mirror is no success, and takes nothing out", func(t *testing.T, p *patchRun) {
		p.Machine("host2").SetUpdates(fakes.Updates{MirrorDown: true})

		require.ErrorContains(t, p.run(), "the mirror is down")

		require.NotContains(t, p.log, "leave host2")
		p.Machine("host2").SetUpdates(openssl)
		require.NoError(t, p.run())
	})
	run("a failed download leaves no lock", func(t *testing.T, p *patchRun) {
		p.handle("action.patch.download", func(*fakes.Machine, io.Writer) error {
			return lifecycle.Internal.Errorf("the disk is full")
		})

		require.ErrorContains(t, p.run(), "the disk is full")

		require.NotContains(t, p.log, "leave host1")
		p.AssertInService(t)
	})
	run("a failed installation is repeated by continue", func(t *testing.T, p *patchRun) {
		p.handle("action.patch.install", func(*fakes.Machine, io.Writer) error {
			return lifecycle.Internal.Errorf("postinst has failed")
		})
		require.ErrorContains(t, p.run(), "postinst has failed")
		require.NotContains(t, p.log, "join host1")
		p.HandleCommand("action.patch.install", nil)

		require.NoError(t, p.run())

		require.Empty(t, p.Machine("host1").Updates().Pending)
	})
	run("the controller is killed", func(t *testing.T, p *patchRun) {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Second)
		defer cancel()
		require.Error(t, p.Jobs().Run(ctx, p.spec, job.WithID(jobID)))

		require.NoError(t, p.run())

		require.Equal(t, slices.Repeat([]string{"packages: 1 changed (openssl); 0 held back"}, 4), p.messages())
	})
	run("it does not stand in for another program's action", func(t *testing.T, p *patchRun) {
		own := p.Site.Actions
		p.Site.Actions = append(slices.Clip(own), ncn.Action{
			Name: ncn.Patch, Phase: ncn.Drained, Applies: ncn.OnRequest,
			Do: ncn.Func(func(context.Context, ncn.Task) error { return lifecycle.Internal.Errorf("own patch") }),
		})
		require.ErrorContains(t, p.run(), "own patch")
		p.Site.Actions = own

		require.ErrorContains(t, p.run(), "missing the action patch")

		require.NotEmpty(t, p.Machine("host1").Updates().Pending)
	})
	run("an unknown parameter", func(t *testing.T, p *patchRun) {
		p.spec.Actions[0].Params = map[string]any{"security": true}
		require.ErrorContains(t, p.run(), `no parameter "security"`)
	})

	withBuiltIn(t, "a worker keeps its minor version", threeWorkers, []string{"worker1"}, func(t *testing.T, p *patchRun) {
		p.Machine("worker1").SetUpdates(fakes.Updates{Pending: []string{"kubelet"}, MinorUpgrade: true})
		require.ErrorContains(t, p.run(), "minor-upgrades=true")
		require.Empty(t, p.log)

		p.spec.Actions[0].Params = map[string]any{"minor-upgrades": true}
		require.NoError(t, p.Jobs().Run(t.Context(), p.spec))
	})

	groups := fakes.Layout{Standalone: 4, Groups: map[string]string{"host1": "a", "host2": "b", "host3": "a", "host4": "b"}}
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
