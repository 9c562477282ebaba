package hostile_test

import (
	"context"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// relayRunner reaches the nodes through a relay, which a test can break.
type relayRunner struct {
	lifecycle.Runner
	isBroken atomic.Bool
	stalls   bool // a broken relay accepts commands, and never responds
}

func (r *relayRunner) Run(ctx context.Context, n lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	switch {
	case !r.isBroken.Load():
		return r.Runner.Run(ctx, n, cmd)
	case r.stalls:
		<-ctx.Done()
		return lifecycle.Result{}, lifecycle.Unknown.Errorf("%w", lifecycle.ErrRelayFailed)
	}
	return lifecycle.Result{}, lifecycle.Unavailable.Errorf("%w", lifecycle.ErrRelayFailed)
}

func useRelay(site *ncn.Site) *relayRunner {
	relay := &relayRunner{Runner: site.Exec}
	site.Exec = relay
	return relay
}

func TestRunningNodeBehindABrokenRelayIsLeftAlone(t *testing.T) {
	for name, stalls := range map[string]bool{"the relay refuses": false, "the relay stalls": true} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				require.NoError(t, ncn.Backup(t.Context(), n.Host()))
				n.Cluster.Kubernetes().StopKubelet(n.Node)
				time.Sleep(10 * time.Minute) // until the node is NotReady
				relay := useRelay(n.Site)
				relay.stalls = stalls
				relay.isBroken.Store(true)

				states, err := n.Site.NodeStates(t.Context(), n.Node)
				require.NoError(t, err)
				require.Empty(t, states[0].Reachability)
				for name, err := range map[string]error{
					"login":                ncn.CheckLogin(t.Context(), n.Host()),
					"reboot":               ncn.Reboot(t.Context(), n.Host()),
					"power cycle":          ncn.PowerCycle(t.Context(), n.Host()),
					"rebuild":              n.Rebuild(),
					"rebuild with consent": n.Rebuild(ncn.Unreachable()),
				} {
					require.ErrorIs(t, err, lifecycle.ErrRelayFailed, name)
					require.NotErrorIs(t, err, ncn.ErrNodeDown, name)
					require.NotErrorAs(t, err, new(*ncn.ConsentError), name)
				}
				require.False(t, slices.ContainsFunc(n.Cluster.Calls(), isPowerCommand))
			})
		})
	}
}

func isPowerCommand(c fakes.Call) bool { return c.Op == fakes.PowerSet }

func TestCleanupCyclesNoPowerBehindABrokenRelay(t *testing.T) {
	for name, breaks := range map[string]bool{"the node is silent": false, "the relay is broken": true} {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
				relay := useRelay(n.Site)
				n.Machine.BreakInstaller(fakes.InstallerHangsBeforeAsking)
				n.AfterStep("power-on", func(lifecycle.Event) { relay.isBroken.Store(breaks) })

				require.Error(t, n.Rebuild())

				wasCycled := slices.ContainsFunc(n.Cluster.Calls(), func(c fakes.Call) bool {
					return isPowerCommand(c) && c.By.Step == "final-old-system"
				})
				require.Equal(t, !breaks, wasCycled)
			})
		})
	}
}

func TestNoRebuildOfADeadNodeIsAdvisedBehindABrokenRelay(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.Machine.BreakInstaller(fakes.InstallerHangsAfterBegin)
		require.Error(t, n.Rebuild())
		needsConsent := func(p ncn.Problem) bool { return p.Unreachable }
		require.True(t, slices.ContainsFunc(rig.ProblemsOf(t, n.Site, n.Node), needsConsent))

		useRelay(n.Site).isBroken.Store(true)

		require.False(t, slices.ContainsFunc(rig.ProblemsOf(t, n.Site, n.Node), needsConsent))
	})
}

func TestRebootOutlastsABrokenRelay(t *testing.T) {
	for _, step := range []string{"boot-id", "reboot", "boot", "wait-healthy"} {
		t.Run("after "+step, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithoutBMC, func(t *testing.T, n *rig.KubeadmNode) {
				relay := useRelay(n.Site)
				n.Site.Checks = []ncn.Check{{Name: "gpu", Script: "probe"}}
				n.Cluster.HandleCommand("check.gpu", succeed)
				hasBroken := false
				n.AfterStep(step, func(lifecycle.Event) {
					hasBroken = true
					relay.isBroken.Store(true)
					time.AfterFunc(3*time.Minute, func() { relay.isBroken.Store(false) })
				})

				require.NoError(t, ncn.Reboot(t.Context(), n.Host()))

				require.True(t, hasBroken)
				require.Equal(t, 2, n.Machine.BootCount())
			})
		})
	}
}

func TestInhibitorBlocksTheRebootAlthoughTheRunnerFails(t *testing.T) {
	failures := map[string]error{
		"the relay is broken":    lifecycle.Unavailable.Errorf("%w", lifecycle.ErrRelayFailed),
		"the runner is rejected": lifecycle.Internal.Errorf("the API server refuses to run commands"),
	}
	for name, failure := range failures {
		t.Run(name, func(t *testing.T) {
			rig.RunOnKubeadmNode(t, "worker2", rig.WithoutBMC, func(t *testing.T, n *rig.KubeadmNode) {
				n.Machine.SetShutdownInhibitor("APT")
				direct := n.Site.Exec
				n.Site.Exec = rig.ExecFunc(
					func(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
						if cmd.Name == "ncn.inhibitors" {
							return lifecycle.Result{}, failure
						}
						return direct.Run(ctx, node, cmd)
					})

				err := ncn.Reboot(t.Context(), n.Host())

				require.ErrorContains(t, err, "cannot list the shutdown inhibitors")
				require.Equal(t, 1, n.Machine.BootCount())
			})
		})
	}
}

func succeed(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error { return nil }

// kubeletRunner says that it depends on the kubelet.
type kubeletRunner struct{ lifecycle.Runner }

func (kubeletRunner) JumpHostBootIDs(context.Context) []string {
	return []string{lifecycle.ThroughKubelet}
}

// deadJumpHostRunner waits for its jump host, as package sshrun does.
type deadJumpHostRunner struct {
	lifecycle.Runner
	timeouts atomic.Int64
}

func (r *deadJumpHostRunner) JumpHostBootIDs(ctx context.Context) []string {
	select {
	case <-ctx.Done():
	case <-time.After(10 * time.Second):
		r.timeouts.Add(1)
	}
	return nil
}

func TestForcedPowerOffDoesNotWaitForAJumpHost(t *testing.T) {
	rig.Subtest(t, "it is down", fakes.Layout{Kubeadm: true, Workers: 3}, func(t *testing.T, f *rig.Fixture) {
		runner := &deadJumpHostRunner{Runner: f.Site.Exec}
		f.Site.Exec = runner
		f.Spec.Force = "it overheats"

		require.NoError(t, f.Run(ncn.OpPowerOff, "worker2"))

		require.Zero(t, runner.timeouts.Load())
	})
}

const needsOtherRunner = "without its kubelet"

func TestWhatNeedsMoreThanAKubeletIsRefusedBeforeAnyChange(t *testing.T) {
	layout := fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3, Standalone: 1}
	tests := map[string]struct {
		op     ncn.Op
		node   string
		change func(*rig.Fixture)
	}{
		"rebuild":     {ncn.OpRebuild, "worker2", nil},
		"upgrade":     {ncn.OpUpgrade, "worker2", nil},
		"rollback":    {ncn.OpRollback, "worker2", nil},
		"restore":     {ncn.OpRestore, "worker2", nil},
		"power cycle": {ncn.OpPowerCycle, "worker2", nil},
		"rebuild of a dead node": {ncn.OpRebuild, "worker2", func(f *rig.Fixture) {
			f.Machine("worker2").Crash()
			f.Spec.Consent = rig.ConsentToUnreachable("worker2")
		}},
		"forced power-off":         {ncn.OpPowerOff, "worker2", func(f *rig.Fixture) { f.Spec.Force = "it overheats" }},
		"reboot by a BMC":          {ncn.OpReboot, "worker2", func(f *rig.Fixture) { f.Site.Installer = nil }},
		"reboot that may install":  {ncn.OpReboot, "worker2", func(f *rig.Fixture) { f.Site.Power = nil }},
		"reboot outside a cluster": {ncn.OpReboot, "host1", func(f *rig.Fixture) { f.Site.Power = nil }},
	}
	for name, tt := range tests {
		rig.Subtest(t, name, layout, func(t *testing.T, f *rig.Fixture) {
			f.Site.Exec = kubeletRunner{f.Site.Exec}
			useRelay(f.Site) // a wrapper does not hide it
			if tt.change != nil {
				tt.change(f)
			}

			err := f.Run(tt.op, tt.node)

			require.ErrorIs(t, err, lifecycle.Precondition)
			require.ErrorContains(t, err, needsOtherRunner)
			require.Empty(t, f.Calls())
		})
	}
}

func TestGatesOfRebuildsRefuseARunnerThatNeedsTheKubelet(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.Site.Exec = kubeletRunner{n.Site.Exec}

		require.ErrorContains(t, ncn.CheckBootable(t.Context(), n.Host()), needsOtherRunner)
		require.ErrorContains(t, ncn.CheckPrerequisites(t.Context(), n.Host()), needsOtherRunner)
		require.ErrorContains(t, ncn.CheckCanTakeOver(t.Context(), n.Host()), needsOtherRunner)
	})
}

func TestInterruptedRebuildDoesNotResumeThroughTheKubelet(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.KillJobAfter("drain", n.Spec())
		n.RestartController()
		n.Site.Exec = kubeletRunner{n.Site.Exec}
		jobs := rig.NewJobService(n.Site)

		require.ErrorContains(t, jobs.Execute(t.Context(), "job"), needsOtherRunner)

		require.NoError(t, jobs.Cancel(t.Context(), "job", "it has the wrong site"))
		require.ErrorIs(t, jobs.Execute(t.Context(), "job"), lifecycle.Canceled)
		n.RequireOldSystem()
	})
}
