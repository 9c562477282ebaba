package patching_test

import (
	"context"
	"io"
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

func TestContinueStillRebootsAfterTheRebootWasBlocked(t *testing.T) {
	rig.Run(t, threeWorkers, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "worker1", "worker2")
		f.After("action-patch", func() { f.Machine("worker1").SetShutdownInhibitor("backup") })
		require.ErrorContains(t, p.run(), "backup")
		require.Equal(t, 1, f.Machine("worker1").BootCount())

		f.Machine("worker1").SetShutdownInhibitor("")
		require.NoError(t, p.run())

		p.requireFinished(t, "worker1")
	})
}

func TestContinueAfterAFailedCheckRepeatsNothing(t *testing.T) {
	for _, broken := range []string{"host1", "host2"} {
		rig.Subtest(t, broken, twoHosts, func(t *testing.T, f *rig.Fixture) {
			p := newPatchRun(f, "host1", "host2")
			p.addScript("leave", ncn.BeforeDisruption)
			p.addScript("warm", ncn.Booted)
			p.addCheck(ncn.Return)
			p.broken = broken
			rig.RequireFailedCheck(t, p.run(), "database")

			p.broken = ""
			require.NoError(t, p.run())

			p.requireFinished(t, "host1")
			want := []string{"leave host1", "patch host1", "warm host1", "leave host2", "patch host2", "warm host2"}
			require.Equal(t, want, p.log)
		})
	}
}

func TestContinueRebootsANodeWhoseRepairNeedsIt(t *testing.T) {
	tests := map[ncn.CheckStage][]string{
		ncn.Return: {"leave host1", "patch host1", "warm host1", "leave host1", "warm host1", "rejoin host1"},
		// The host is back in the load balancer, so it must leave again before the reboot.
		ncn.NextNode: {
			"leave host1", "patch host1", "warm host1", "rejoin host1", "leave host1", "warm host1", "rejoin host1",
		},
	}
	for stage, want := range tests {
		rig.Subtest(t, string(stage), twoHosts, func(t *testing.T, f *rig.Fixture) {
			p := newPatchRun(f, "host1")
			p.newKernel = nil
			p.addScript("leave", ncn.BeforeDisruption)
			p.addScript("warm", ncn.Booted)
			p.addScript("rejoin", ncn.Returned)
			p.addCheck(stage)
			p.broken = "host1"
			rig.RequireFailedCheck(t, p.run(), "database")

			p.broken = ""
			p.requestReboot("host1")
			require.NoError(t, p.run())

			p.requireFinished(t, "host1")
			require.Equal(t, want, p.log)
		})
	}
}

func TestContinueDoesNotDrainAgainAfterARebootWithoutActions(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 1, Masters: 1, Workers: 2}, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1", "worker1")
		f.Site.Actions[0].Roles = []lifecycle.Role{ncn.Standalone}
		p.requestReboot("worker1")
		p.addCheck(ncn.Return)
		p.broken = "worker1"
		rig.RequireFailedCheck(t, p.run(), "database")

		p.broken = ""
		require.NoError(t, p.run())

		require.Equal(t, []string{"host1", "worker1"}, p.status().RebootedHosts())
		require.NotContains(t, stepsByID(p.status().Hosts[1].Steps), "drain")
	})
}

func stepsByID(steps []journal.StepStatus) map[string]journal.StepStatus {
	byID := map[string]journal.StepStatus{}
	for _, s := range steps {
		byID[s.ID] = s
	}
	return byID
}

func TestConditionThatOutlivesTheRebootFailsWithoutASecondReboot(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1", "host2")
		p.addLastingCondition()

		for range 2 {
			require.ErrorContains(t, p.run(), "still holds")
			require.Equal(t, 2, f.Machine("host1").BootCount())
		}
	})
}

func TestContinueAfterASlowBootDoesNotRebootAgain(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		p.addLastingCondition()
		p.spec.BootTimeout = lifecycle.Duration(time.Second)
		require.ErrorContains(t, p.run(), "has not restarted yet")
		time.Sleep(time.Hour) // long enough for a boot

		require.Error(t, p.run())

		require.Equal(t, 1, rig.CountCalls(f.Cluster, fakes.Exec, "ncn.reboot"))
	})
}

func TestResumedRunDoesNotRebootANodeThatSomebodyHasRebooted(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		f.After("reboot-if", interrupt)
		require.Error(t, f.Jobs().Run(ctx, p.spec, job.WithID(jobID)))
		f.Machine("host1").Reboot()
		time.Sleep(time.Hour) // long enough for a boot

		require.NoError(t, p.run())

		require.Equal(t, 2, f.Machine("host1").BootCount())
	})
}

func TestStatusKeepsTheOutputOfAnActionAfterAContinue(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1", "host2")
		p.spec.Op, p.spec.RebootIf = ncn.OpReboot, ""
		p.addCheck(ncn.Return)
		p.broken = "host1"
		require.Error(t, p.run())

		p.broken = ""
		require.NoError(t, p.run())

		continued, other := p.status().Hosts[0], p.status().Hosts[1]
		require.Contains(t, stepsByID(continued.EarlierSteps)["action-patch"].Message, "upgraded openssl on host1")
		require.Contains(t, stepsByID(other.Steps)["action-patch"].Message, "upgraded openssl on host2")
		require.Empty(t, other.EarlierSteps)
	})
}

func TestContinueAfterAFailedPatchStillReboots(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		p.handle("action.patch", func(*fakes.Machine, io.Writer) error { return &lifecycle.ExitError{Status: 100} })
		require.Error(t, p.run())

		p = newPatchRun(f, "host1")
		require.NoError(t, p.run())

		p.requireFinished(t, "host1")
	})
}

// The controller is killed after the patch, and somebody puts the host back into its load balancer.
func TestResumedPatchRunDoesNotRebootAHostThatServesAgain(t *testing.T) {
	rig.Run(t, twoHosts, func(t *testing.T, f *rig.Fixture) {
		p := newPatchRun(f, "host1")
		p.addCheck(ncn.Shutdown)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		first := f.Journal().Process("first")
		f.Site.Journal = first
		f.After("reboot-if", func() {
			first.Kill()
			cancel()
		})
		require.Error(t, f.Jobs().Run(ctx, p.spec, job.WithID(jobID)))
		p.broken = "host1"
		f.Site.Journal = f.Journal().Process("second")

		err := p.run()

		require.ErrorContains(t, err, "the database is down")
		require.Equal(t, 1, f.Machine("host1").BootCount())
	})
}
