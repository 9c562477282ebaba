package disruptions_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

// The record holds when calls fail, callers give up, or somebody tampers with it.

func TestNothingHealsBetweenTheOperationsOfARebuild(t *testing.T) {
	for _, node := range []string{rig.Worker, rig.Master, rig.StorageNode} {
		rig.PlayDisruptions(t, node, rig.SmallestCSM(), func(t *testing.T, w *rig.Fixture) {
			for _, op := range w.FlowOf(node) {
				w.RunAll(node, op)
				if len(w.Disruptions()) > 0 {
					require.Error(t, ncn.Reboot(t.Context(), w.Elsewhere().Host("ncn-w003")), "after %s", op)
					require.NotEmpty(t, w.Disruptions(), op)
				}
			}
		})
	}
}

func TestPowerCycleDoesNotReplaceALostLock(t *testing.T) {
	rig.PlayDisruptions(t, "drained", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.RunAll("worker1", ncn.OpDrain)
		w.BreakFirmware("worker1")
		w.DeleteLockTable()
		require.Error(t, w.Run(ncn.OpPowerCycle, "worker1"))
		w.Wait(15 * time.Minute)
		require.Error(t, w.Run(ncn.OpUncordon, "worker1"))
		require.False(t, w.TakesPods("worker1"))
	})
}

func TestDamagedLockTableReturnsNoFailedNode(t *testing.T) {
	for _, op := range []string{"uncordoned", "rebuild"} {
		rig.PlayDisruptions(t, op, rig.SmallestCSM(), func(t *testing.T, w *rig.Fixture) {
			w.RunAll(rig.Worker, ncn.OpBackup)
			w.BreakFirmware(rig.Worker)
			w.CorruptLockTable()
			w.Machine(rig.Worker).PowerOff()
			w.Wait(2 * time.Minute)
			if op == "rebuild" {
				require.Error(t, ncn.Rebuild(t.Context(), w.Site.Host(rig.Worker), ncn.Worker, ncn.Unreachable()))
			} else {
				w.Kubernetes().Uncordon(rig.Worker)
				require.Error(t, w.Reboot(rig.Worker))
			}
			require.False(t, w.TakesPods(rig.Worker))
		})
	}
}

func TestNewerLockTableRefusesEvenARepair(t *testing.T) {
	rig.PlayDisruptions(t, "down", rig.SmallestCSM(), func(t *testing.T, w *rig.Fixture) {
		w.RunAll(rig.Worker, ncn.OpReboot, ncn.OpBackup)
		w.ReplaceLockTable(`{"version":2}`)
		w.Machine(rig.Worker).PowerOff()
		w.Wait(2 * time.Minute)

		err := ncn.Rebuild(t.Context(), w.Site.Host(rig.Worker), ncn.Worker, ncn.Unreachable())
		require.ErrorContains(t, err, "upgrade this program")
		require.ErrorContains(t, w.Reboot(rig.Worker), "upgrade this program")
		require.False(t, w.Machine(rig.Worker).IsUp())
	})
}

func TestNewerLockTableStopsARunningJob(t *testing.T) {
	rig.PlayDisruptions(t, "drained", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		first := w.AddAction("first", ncn.Drained, func(context.Context, ncn.Task) error {
			w.ReplaceLockTable(`{"version":2}`)
			time.Sleep(5 * time.Minute)
			return nil
		})
		second := w.AddAction("second", ncn.Drained, func(context.Context, ncn.Task) error {
			t.Error("the job has changed the node without a reservation")
			return nil
		})
		err := ncn.Maintain(t.Context(), w.Site.Host("worker1"), first, second)
		require.ErrorContains(t, err, "upgrade this program")
		require.False(t, w.TakesPods("worker1"))
	})
}

func TestDeletedLockTableAdmitsNoWaiterBesideALiveOwner(t *testing.T) {
	rig.PlayEachRole(t, func(t *testing.T, w *rig.Fixture, node, peer string) {
		var now atomic.Int32
		var overlap atomic.Bool
		flash := w.AddAction("flash", ncn.Drained, func(_ context.Context, task ncn.Task) error {
			if now.Add(1) > 1 {
				overlap.Store(true)
			}
			defer now.Add(-1)
			time.Sleep(65 * time.Second)
			if task.Node.Name == node {
				w.DeleteLockTable()
			}
			time.Sleep(8 * time.Minute)
			return nil
		})
		require.NoError(t, callEach([]string{node, peer}, time.Second, func(n string) error {
			return ncn.Maintain(t.Context(), w.Site.Host(n), flash)
		}))
		require.False(t, overlap.Load())
	})
}

func TestPendingCheckKeepsItsParams(t *testing.T) {
	rig.PlayDisruptions(t, "heal", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.Site.Checks = []ncn.Check{{Name: "firmware", Before: ncn.Return, Timeout: time.Minute,
			Run: func(_ context.Context, task ncn.Task) error {
				if task.Params["min"] == "2" {
					return errors.New("the node has version 1")
				}
				return nil
			}}}
		w.Spec.Checks = []ncn.Use{{Name: "firmware", Params: map[string]any{"min": "2"}}}
		rig.RequireFailedCheck(t, w.Run(ncn.OpReboot, "worker1"), "firmware")
		require.Error(t, w.Reboot("worker2"))
		require.False(t, w.TakesPods("worker1"))
	})
}

func TestPowerStaysAsItIsWhileAnActionMayRun(t *testing.T) {
	rig.PlayDisruptions(t, "booted", rig.SmallestCSM(), func(t *testing.T, w *rig.Fixture) {
		other := w.Elsewhere()
		w.Site.Exec = detachedRunner{w.Site.Exec}
		w.Site.Actions = []ncn.Action{{Name: "patch", Phase: ncn.Booted, Applies: ncn.Always,
			Do: ncn.Script{Run: "flash", Timeout: time.Minute}}}
		w.HandleCommand("action.patch", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			<-t.Context().Done()
			return nil
		})
		require.Error(t, w.Reboot(rig.Worker))
		require.Error(t, ncn.PowerCycle(t.Context(), other.Host(rig.Worker)))
	})
	for name, call := range map[string]rig.Operation{"off-cycle": ncn.PowerCycle, "off-on": ncn.PowerOn} {
		rig.PlayDisruptions(t, name, rig.SmallestCSM(), func(t *testing.T, w *rig.Fixture) {
			other := w.Elsewhere()
			flash := w.AddAction("flash", ncn.Off, func(context.Context, ncn.Task) error {
				return lifecycle.Unknown.Errorf("the BMC still writes")
			})
			require.Error(t, w.Reboot(rig.Worker, flash))
			require.Error(t, call(t.Context(), other.Host(rig.Worker)))
		})
	}
}

func TestInterruptedVerificationPutsTheTaintBack(t *testing.T) {
	rig.PlayDisruptions(t, "reboot", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.AddFailingCheck(ncn.Return, "worker1")
		require.Error(t, w.InterruptAfter("untaint", ncn.OpReboot, "worker1"))
		w.Wait(time.Hour)
		w.Kubernetes().Uncordon("worker1")
		require.False(t, w.TakesPods("worker1"))
	})
	rig.PlayDisruptions(t, "unlock of a failed node", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.AddFailingCheck(ncn.Return, "worker1")
		require.Error(t, w.Reboot("worker1"))
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		require.Error(t, ncn.Unlock(ctx, w.Site.Host("worker1")))
		w.Kubernetes().Uncordon("worker1")
		require.False(t, w.TakesPods("worker1"))
	})
}

func TestSkipIsSeenByOtherJournals(t *testing.T) {
	rig.PlayDisruptions(t, "operations", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.BreakFirmware("worker1")
		require.NoError(t, w.Jobs().Skip(t.Context(), "flash", "worker1", "broken"))
		require.NoError(t, ncn.Reboot(t.Context(), w.Elsewhere().Host("worker2")))
	})
}

func TestJobsOfOneIDInTwoJournalsTakeTurns(t *testing.T) {
	for _, gap := range []time.Duration{0, 100 * time.Millisecond, time.Minute} {
		rig.PlayDisruptions(t, gap.String(), rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
			w.OnCall(func(fakes.Call) error { time.Sleep(20 * time.Millisecond); return nil }, nil)
			require.NoError(t, callEach([]string{"worker1", "worker1"}, gap, func(n string) error {
				return ncn.Reboot(t.Context(), w.Elsewhere().Host(n), ncn.WithID("nightly"))
			}))
			require.Empty(t, w.Disruptions())
			require.True(t, w.TakesPods("worker1"))
		})
	}
}

func TestSeveralCallersHealOneLock(t *testing.T) {
	layout, workers := withWorkers(5)
	for _, shared := range []bool{true, false} {
		rig.PlayDisruptions(t, fmt.Sprint(shared), layout, func(t *testing.T, w *rig.Fixture) {
			repair := w.AddFailingCheck(ncn.Return, "worker1")
			require.Error(t, w.Reboot("worker1"))
			repair()
			w.OnCall(func(fakes.Call) error { time.Sleep(20 * time.Millisecond); return nil }, nil)
			require.NoError(t, callEach(workers[1:], 7*time.Millisecond, func(n string) error {
				if shared {
					return w.Reboot(n)
				}
				return ncn.Reboot(t.Context(), w.Elsewhere().Host(n))
			}))
			require.Empty(t, w.Disruptions())
		})
	}
}

func TestServingNodeWithALockKeepsTheLimit(t *testing.T) {
	layout, _ := withWorkers(4)
	rig.PlayDisruptions(t, "failed uncordon", layout, func(t *testing.T, w *rig.Fixture) {
		w.RunAll("worker1", ncn.OpDrain)
		repair := w.AddFailingCheck(ncn.NextNode, "worker1")
		w.Site.Limits.MaxUnavailable = 2
		w.RunAll("worker2", ncn.OpDrain, ncn.OpPowerOff)
		require.Error(t, w.Run(ncn.OpUncordon, "worker1"))
		repair()
		require.True(t, w.TakesPods("worker1"))
		policy := oneAtATime()
		policy.DisruptionDeadline = lifecycle.Duration(5 * time.Minute)
		require.Equal(
			t,
			1,
			w.MostDown([]string{"worker1", "worker2"}, func() { require.Error(t, w.RebootWith(policy, "worker1")) }),
		)
	})
}

func TestOneLostReadHidesNoPendingItem(t *testing.T) {
	for n := int32(1); n < 8; n++ {
		rig.PlayDisruptions(t, fmt.Sprint(n), rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
			other := w.Elsewhere()
			flash := w.AddAction("flash", ncn.Off, func(context.Context, ncn.Task) error {
				return lifecycle.Unknown.Errorf("the BMC still writes")
			})
			require.Error(t, w.Reboot("worker1", flash))
			api := &blipKube{API: other.Kube}
			api.left.Store(n)
			other.Kube = api
			err := ncn.Reboot(t.Context(), other.Host("worker1"))
			require.False(t, w.Machine("worker1").IsUp(), "%v", err)
			require.Equal(t, ncn.LockFailed, w.Disruptions()[0].State)
		})
	}
}

func TestPendingValidationKeepsItsSuites(t *testing.T) {
	rig.PlayDisruptions(t, "heal", rig.SmallestCSM(), func(t *testing.T, w *rig.Fixture) {
		w.After("power-on", func() { w.FailGossTest(rig.Worker, "spire-healthcheck") })
		all := w.Site.Platform.Tests
		w.Site.Platform.Tests = fewSuites{all}
		w.Spec.Validate = &ncn.ValidateArgs{Suites: []string{"ncn-healthcheck-worker"}}
		err := w.Run(ncn.OpReboot, rig.Worker)
		require.ErrorAs(t, err, new(*ncn.ValidationError))
		require.False(t, w.TakesPods(rig.Worker))
		require.Error(t, w.Reboot("ncn-w003"))
		require.False(t, w.TakesPods(rig.Worker))
	})
}

func TestLockStaysUntilTheFinalStepsOfAnActionHaveRun(t *testing.T) {
	for _, how := range []string{"interrupted", "failed"} {
		rig.PlayDisruptions(t, how, rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
			isSet := false
			w.Site.Actions = []ncn.Action{
				{Name: "noout", Phase: ncn.BeforeDisruption, Applies: ncn.OnRequest, Do: rig.OwnFixedSteps(
					[]lifecycle.Step{
						{
							ID:     "set",
							Effect: lifecycle.Idempotent,
							Do:     func(context.Context) error { isSet = true; return nil },
						},
					},
					lifecycle.Step{
						ID:     "unset",
						Effect: lifecycle.Idempotent,
						Do:     func(context.Context) error { return errors.New("refused") },
					},
				)},
			}
			w.Spec.Actions = []ncn.Use{{Name: "noout"}}
			if how == "failed" {
				require.Error(t, w.Run(ncn.OpReboot, "worker1"))
			} else {
				require.Error(t, w.InterruptAfter("untaint", ncn.OpReboot, "worker1"))
				w.Wait(10 * time.Minute)
				require.Error(t, ncn.Reboot(t.Context(), w.Elsewhere().Host("worker2")))
			}
			require.True(t, isSet)
			require.NotEmpty(t, w.Disruptions())
		})
	}
}

func TestCycledStorageNodeStaysUpBesideAFailedOne(t *testing.T) {
	rig.PlayDisruptions(t, "operations", rig.SmallestCSM(), func(t *testing.T, w *rig.Fixture) {
		w.RunAll("ncn-s002", ncn.OpPowerCycle) // healthy again; its lock waits to heal
		w.AddFailingCheck(ncn.Return, "ncn-s003")
		w.Machine("ncn-s003").PowerOff()
		w.Wait(2 * time.Minute)
		require.Error(t, w.Reboot("ncn-s003"))
		require.Error(t, w.Reboot("ncn-s002"))
	})
}

func TestHealingKeepsTheDeadline(t *testing.T) {
	rig.PlayDisruptions(t, "operations", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.AddFailingCheck(ncn.NextNode, "worker1")
		w.Site.Checks[0].Name, w.Site.Checks[0].Timeout = "rebalanced", time.Hour
		repair := w.AddFailingCheck(ncn.Return, "worker1")
		require.Error(t, w.Reboot("worker1"))
		repair()
		w.Site.Limits.DisruptionDeadline = time.Minute
		began := time.Now()
		require.Error(t, w.Reboot("worker2"))
		require.Less(t, time.Since(began), 5*time.Minute)
	})
}

func TestInterruptedHealingLocksNoNode(t *testing.T) {
	rig.PlayDisruptions(t, "operations", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		repair := w.AddFailingCheck(ncn.Return, "worker1")
		require.Error(t, w.Reboot("worker1", ncn.WithID("first")))
		repair()
		require.Error(t, w.InterruptAfter("untaint", ncn.OpReboot, "worker2"))
		w.Wait(time.Hour)
		require.NoError(t, w.Reboot("worker1", ncn.WithID("first")))
		require.NoError(t, ncn.Unlock(t.Context(), w.Site.Host("worker1"), ncn.Force("ticket 7")))
		require.NoError(t, w.Reboot("worker3"))
	})
}

func TestCutOffOwnerDoesNotTurnOnTheNodeOfItsHeir(t *testing.T) {
	for _, node := range []string{"ncn-s002", "worker1"} {
		rig.PlayDisruptions(t, node, rig.LayoutWith(node), func(t *testing.T, w *rig.Fixture) {
			isOn, second, flashing := false, make(chan error, 1), make(chan struct{})
			flash := w.AddAction("flash", ncn.Off, func(context.Context, ncn.Task) error {
				close(flashing)
				w.Wait(8 * time.Minute)
				isOn = w.Machine(node).IsUp()
				return nil
			})
			other, api := w.Elsewhere(), &cutOffKube{API: w.Site.Kube}
			w.Site.Kube = api
			w.After("power-off", func() {
				api.isCut.Store(true)
				go func() { second <- ncn.Reboot(t.Context(), other.Host(node), flash); api.isCut.Store(false) }()
				<-flashing
			})
			require.ErrorIs(t, w.Reboot(node), lifecycle.Conflict)
			require.NoError(t, <-second)
			require.False(t, isOn)
		})
	}
}

func TestPowerCycleHasPendingTheChecksOfTheSite(t *testing.T) {
	rig.PlayDisruptions(t, "operations", rig.SmallestCSM(), func(t *testing.T, w *rig.Fixture) {
		other := w.Elsewhere()
		w.AddFailingCheck(ncn.NextNode, "ncn-s002")
		w.RunAll("ncn-s002", ncn.OpPowerCycle)
		require.Error(t, w.Reboot("ncn-s003"))
		require.Error(t, ncn.Reboot(t.Context(), other.Host("ncn-s003")))
	})
}

func TestPendingActionIsNotDoneWithDefaultParams(t *testing.T) {
	rig.PlayDisruptions(t, "reboot", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.AddAction("flash", ncn.Drained, func(_ context.Context, task ncn.Task) error {
			if task.Params["version"] == "2" {
				return errors.New("half written")
			}
			return nil
		})
		w.Site.Actions[0].Applies = ncn.Always
		require.Error(t, w.Reboot("worker1", ncn.WithAction("flash", map[string]any{"version": "2"})))
		require.ErrorIs(t, w.Reboot("worker1"), lifecycle.Precondition)
		require.NoError(t, w.Reboot("worker1", ncn.WithAction("flash", map[string]any{"version": "3"})))
	})
}
