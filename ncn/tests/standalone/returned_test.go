package standalone_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// nodeOfEachRole returns one node of each role, with a cluster that contains it.
func nodeOfEachRole() map[string]fakes.Layout {
	return map[string]fakes.Layout{
		"host1": sshOnly(
			2,
		),
		"worker1":  rig.KubeadmLayout(),
		"master2":  rig.KubeadmLayout(),
		"ncn-s002": rig.SmallestCSM(),
	}
}

func TestHealthyNodeRejoins(t *testing.T) {
	for node, layout := range nodeOfEachRole() {
		rig.Subtest(t, node, layout, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			lb := addBalancer(f.Site)

			require.NoError(t, f.Reboot(node))

			require.Equal(t, 1, lb.leaves)
			requireAllInService(t, f, lb)
		})
	}
}

func TestRebuiltNodeRejoins(t *testing.T) {
	for _, node := range []string{"worker1", "ncn-w002", "ncn-s002"} {
		rig.Subtest(t, node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			lb := addBalancer(f.Site)

			require.NoError(t, f.Run(ncn.OpRebuild, node))

			require.Equal(t, 1, lb.leaves)
			requireAllInService(t, f, lb)
		})
	}
}

func TestNodeRejoinsAfterAStepByStepRebuild(t *testing.T) {
	for _, node := range []string{"ncn-w002", "ncn-m002", "ncn-s002"} {
		rig.Subtest(t, node, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			lb := addBalancer(f.Site)

			f.RunAll(node, f.RebuildOperations(node)...)

			require.Positive(t, lb.leaves)
			requireAllInService(t, f, lb)
		})
	}
}

// The first job had no Returned action, so the host's lock lists none.
func TestAbandonedRepairDoesNotReturnAHostThatFailedItsCheck(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		f.AddFailingCheck(ncn.Return, "host1")
		rig.RequireFailedCheck(t, f.Reboot("host1"), "sensor")
		lb := addBalancer(f.Site)
		lb.busy = "host1"

		err := f.Reboot("host1")

		rig.RequireFailedCheck(t, err, "connections")
		require.True(t, lb.out["host1"])
	})
}

func TestUnhealthyNodeStaysOutUntilItIsUnlocked(t *testing.T) {
	for node, layout := range nodeOfEachRole() {
		rig.Subtest(t, node, layout, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			lb := addBalancer(f.Site)
			lb.unhealthy = node

			rig.RequireFailedCheck(t, f.Reboot(node), "http")
			rig.RequireFailedCheck(t, f.Run(ncn.OpUnlock, node), "http")
			require.True(t, lb.out[node])

			lb.unhealthy = ""
			require.NoError(t, f.Run(ncn.OpUnlock, node))
			requireAllInService(t, f, lb)
		})
	}
}

func TestForcedUnlockLeavesTheNodeOutAndSaysSo(t *testing.T) {
	for node, layout := range nodeOfEachRole() {
		rig.Subtest(t, node, layout, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			lb := addBalancer(f.Site)
			lb.unhealthy = node
			rig.RequireFailedCheck(t, f.Reboot(node), "http")
			warnings := collectWarnings(f.Site)

			err := ncn.Unlock(t.Context(), f.Site.Host(node), ncn.Force("retired"))

			require.NoError(t, err)
			require.Empty(t, f.MaintenanceLocks())
			require.True(t, lb.out[node])
			require.Contains(t, strings.Join(*warnings, "\n"), "rejoin")
		})
	}
}

func TestAbandonedNodeRejoinsAndLeavesAgain(t *testing.T) {
	for node, layout := range nodeOfEachRole() {
		rig.Subtest(t, node, layout, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			lb := addBalancer(f.Site)
			lb.busy = node

			rig.RequireFailedCheck(t, f.Reboot(node, ncn.WithID("patch")), "connections")
			requireAllInService(t, f, lb)

			lb.busy = ""
			require.NoError(t, f.Reboot(node, ncn.WithID("patch")))
			require.Equal(t, 2, lb.leaves)
			requireAllInService(t, f, lb)
		})
	}
}

func TestContinuedJobTakesOutANodeThatAnUnlockHasReturned(t *testing.T) {
	for _, phase := range []ncn.Phase{ncn.Drained, ncn.Booted} {
		for _, node := range []string{"host1", "worker1"} {
			rig.Subtest(t, node+"/"+string(phase), rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
				f.PollLessOften()
				if node == "worker1" {
					f.RunAll(node, ncn.OpDrain) // This cordon outlasts the unlock.
				}
				lb := addBalancer(f.Site)
				failure := errors.New("no mirror")
				wasOut := false
				patch := f.AddAction("patch", phase, func(context.Context, ncn.Task) error {
					wasOut = lb.out[node]
					return failure
				})
				require.Error(t, f.Reboot(node, patch, ncn.WithID("j")))
				require.NoError(t, ncn.Unlock(t.Context(), f.Site.Host(node), ncn.Waive("patch", "tomorrow")))
				failure = nil
				wasOut = false

				require.NoError(t, f.Reboot(node, patch, ncn.WithID("j")))

				require.True(t, wasOut)
				require.Empty(t, lb.out)
			})
		}
	}
}

func TestNodeRejoinsIfItsJobIsCanceledBeforeTheReboot(t *testing.T) {
	for node, layout := range nodeOfEachRole() {
		rig.Subtest(t, node, layout, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			lb := addBalancer(f.Site)
			require.Error(t, f.InterruptAfter("action-leave", ncn.OpReboot, node))
			require.True(t, lb.out[node])

			require.NoError(t, f.Jobs().Cancel(t.Context(), "j", "not tonight"))
			require.ErrorIs(t, f.Jobs().Execute(t.Context(), "j"), lifecycle.Canceled)

			requireAllInService(t, f, lb)
		})
	}
}

func TestFailedRejoinIsRetriedWithoutAReboot(t *testing.T) {
	for node, layout := range nodeOfEachRole() {
		rig.Subtest(t, node, layout, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			lb := addBalancer(f.Site)
			lb.isDown = true
			require.Error(t, f.Reboot(node, ncn.WithID("patch")))
			require.Len(t, f.MaintenanceLocks(), 1)
			boot := f.Machine(node).BootID()

			lb.isDown = false
			require.NoError(t, f.Reboot(node, ncn.WithID("patch")))

			require.Equal(t, boot, f.Machine(node).BootID())
			requireAllInService(t, f, lb)
		})
	}
}

func TestProgramWithoutTheActionCannotUnlockTheNode(t *testing.T) {
	for node, layout := range nodeOfEachRole() {
		rig.Subtest(t, node, layout, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			lb := addBalancer(f.Site)
			lb.busy = node
			lb.isDown = true
			rig.RequireFailedCheck(t, f.Reboot(node), "connections")
			lb.isDown = false
			otherProgram := f.SiteWithOtherJournal()
			otherProgram.Actions = nil

			require.ErrorIs(t, ncn.Unlock(t.Context(), otherProgram.Host(node)), lifecycle.Precondition)
			require.Len(t, f.MaintenanceLocks(), 1)

			require.NoError(t, f.Run(ncn.OpUnlock, node))
			requireAllInService(t, f, lb)
		})
	}
}

func TestUnlockRunsAnActionThatOnlyTheFailedJobRequested(t *testing.T) {
	for node, layout := range nodeOfEachRole() {
		rig.Subtest(t, node, layout, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			var pools []any
			f.Site.Actions = []ncn.Action{{
				Name: "rejoin", Phase: ncn.Returned, Applies: ncn.OnRequest, Ops: []ncn.Op{ncn.OpReboot},
				Do: ncn.Func(func(_ context.Context, task ncn.Task) error {
					pools = append(pools, task.Params["pool"])
					return nil
				}),
			}}
			repair := f.AddFailingCheck(ncn.Return, node)
			rig.RequireFailedCheck(t, f.Reboot(node, ncn.WithAction("rejoin", map[string]any{"pool": "web"})), "sensor")
			repair()

			require.NoError(t, f.Run(ncn.OpUnlock, node))

			require.Equal(t, []any{"web"}, pools)
		})
	}
}

func TestAbandonedNodeStaysOutIfAnEarlierReturnedActionFails(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		start := func(context.Context, ncn.Task) error { return errors.New("the service does not start") }
		f.Site.Actions = []ncn.Action{rig.AlwaysAction("start", ncn.Returned, ncn.Func(start))}
		lb := addBalancer(f.Site)
		lb.busy = "host1"

		rig.RequireFailedCheck(t, f.Reboot("host1"), "connections")

		require.True(t, lb.out["host1"])
		require.Equal(t, []string{"start", "rejoin"}, f.MaintenanceLocks()[0].Actions)
	})
}

func TestAbandonedRepairLeavesAnUnhealthyNodeOut(t *testing.T) {
	tests := map[string]func(*balancer){
		"the first job failed a check":   func(lb *balancer) { lb.unhealthy = "host1" },
		"the first job failed to rejoin": func(lb *balancer) { lb.isDown = true },
	}

	for name, failFirstJob := range tests {
		rig.Subtest(t, name, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
			lb := addBalancer(f.Site)
			failFirstJob(lb)
			require.Error(t, f.Reboot("host1"))
			lb.unhealthy, lb.busy = "host1", "host1"
			lb.isDown = false

			rig.RequireFailedCheck(t, f.Reboot("host1"), "connections")

			require.True(t, lb.out["host1"])
			require.Len(t, f.MaintenanceLocks(), 1)
		})
	}
}

func TestWorkerIsUncordonedBeforeItRejoinsAfterAnAbandonedDrain(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.AddFailingCheck(ncn.Shutdown, "worker1")
		tookPods := false
		rejoin := f.AddAction("rejoin", ncn.Returned, func(context.Context, ncn.Task) error {
			tookPods = f.TakesPods("worker1")
			return nil
		})

		rig.RequireFailedCheck(t, f.Reboot("worker1", rejoin), "sensor")

		require.True(t, tookPods)
		require.Empty(t, f.MaintenanceLocks())
	})
}

func TestScriptRunsAlthoughItsCheckPassedAtPlanning(t *testing.T) {
	rig.Run(t, sshOnly(2), func(t *testing.T, f *rig.Fixture) {
		lb := addBalancer(f.Site)
		f.Site.Actions[1].Do = ncn.Script{Run: "lb add", Check: "lb has"}
		f.HandleCommand("action.rejoin", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			clear(lb.out)
			return nil
		})
		f.HandleCommand("action.rejoin.check", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			if lb.out["host1"] {
				return &lifecycle.ExitError{Status: 1}
			}
			return nil
		})

		lb.busy = "host1"
		rig.RequireFailedCheck(t, f.Reboot("host1", ncn.WithID("patch")), "connections")
		requireAllInService(t, f, lb)

		lb.busy = ""
		require.NoError(t, f.Reboot("host1", ncn.WithID("patch")))
		requireAllInService(t, f, lb)
	})
}

func TestOneShotStepIsRejected(t *testing.T) {
	rig.Run(t, sshOnly(1), func(t *testing.T, f *rig.Fixture) {
		oneShot := lifecycle.Step{Effect: lifecycle.OneShot, Do: func(context.Context) error { return nil }}
		work := rig.FixedSteps([]lifecycle.Step{oneShot})
		f.Site.Actions = []ncn.Action{rig.AlwaysAction("rejoin", ncn.Returned, work)}

		require.ErrorIs(t, f.Reboot("host1"), lifecycle.Invalid)

		require.Empty(t, f.Calls())
	})
}
