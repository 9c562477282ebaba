package reboot_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

const proxyMessage = "Token has expired: run sso login"

// tunnel fails as package sshrun does if the ProxyCommand exits before the handshake.
type tunnel struct {
	lifecycle.Runner
	hasExpired func(node string) bool
}

func (t tunnel) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if t.hasExpired(node.Name) {
		return lifecycle.Result{}, lifecycle.Unavailable.Errorf(
			"no SSH handshake (EOF), nothing was run; the proxy printed: %s", proxyMessage)
	}
	return t.Runner.Run(ctx, node, cmd)
}

func TestTokenThatExpiresDuringTheBootIsNamed(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.Site.Exec = tunnel{f.Site.Exec, func(string) bool { return f.Machine("worker2").BootCount() > 1 }}

		require.ErrorContains(t, ncn.Reboot(t.Context(), f.Site.Host("worker2")), proxyMessage)
	})
}

func TestTokenThatHasExpiredBeforeTheJobIsNamed(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.Site.Exec = tunnel{f.Site.Exec, func(string) bool { return true }}

		require.ErrorContains(t, ncn.Reboot(t.Context(), f.Site.Host("worker2")), proxyMessage)
		require.ErrorContains(t, ncn.CheckHealthy(t.Context(), f.Site.Host("worker2")), proxyMessage)
		require.Empty(t, f.Calls())
	})
}

// The job could not verify such a node afterwards, so it would stay cordoned and locked.
func TestReadyNodeWhoseTunnelFailsIsNotPowerCycledWithoutConsent(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpMaintain} {
		rig.Subtest(t, string(op), rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			f.Site.Exec = tunnel{f.Site.Exec, func(node string) bool { return node == "worker2" }}
			work := ncn.Func(func(context.Context, ncn.Task) error { return nil })
			f.Site.Actions = []ncn.Action{rig.AlwaysAction("patch", ncn.Drained, work)}

			err := f.Run(op, "worker2")

			require.ErrorContains(t, err, proxyMessage)
			require.ErrorContains(t, err, "power cycle")
			require.Empty(t, f.Calls())
		})
	}
}

func TestPowerCycleRevivesAReadyNodeWhoseSSHDHangs(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		worker := f.Machine("worker2")
		hangs := func(node string) bool { return node == "worker2" && worker.BootCount() == 1 }
		f.Site.Exec = tunnel{f.Site.Exec, hangs}

		require.NoError(t, ncn.Drain(t.Context(), f.Site.Host("worker2")))
		require.NoError(t, ncn.PowerCycle(t.Context(), f.Site.Host("worker2")))

		require.Positive(t, rig.CountCalls(f.Cluster, fakes.PowerSet, "on"))
	})
}

func TestPoolThatWaitsForAHostNamesItsProxysError(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 2, NoBMC: true}, func(t *testing.T, f *rig.Fixture) {
		f.Site.Exec = tunnel{f.Site.Exec, func(node string) bool { return node == "host2" }}
		later := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"host1", "host2"}}
		later.Policy.NotBefore = time.Now().Add(time.Minute) // only a scheduled job waits for the host

		refusal := f.Run(ncn.OpReboot, "host1", "host2")
		err := f.Jobs().Run(t.Context(), later)

		require.ErrorAs(t, refusal, new(*ncn.NodesDownError))
		require.Regexp(t, `host2 \(unreachable: .*`+proxyMessage, refusal)
		require.Regexp(t, `the limit is 1: host2 \(unreachable: .*`+proxyMessage, err)
	})
}
