package ncn_test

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
	"github.com/ncnkit/lifecycle/ncn"
)

// The record holds when calls fail, callers give up, or somebody tampers with it.

func TestNothingHealsBetweenTheVerbsOfARebuild(t *testing.T) {
	for _, node := range []string{aWorker, aMaster, aStorage} {
		playOutages(t, node, smallestCSM(), func(t *testing.T, w *outageWorld) {
			for _, op := range w.flowOf(node) {
				w.runAll(node, op)
				if len(w.outages()) > 0 {
					require.Error(t, ncn.Reboot(t.Context(), w.elsewhere().Host("ncn-w003")), "after %s", op)
					require.NotEmpty(t, w.outages(), op)
				}
			}
		})
	}
}

func TestPowerCycleDoesNotReplaceALostEntry(t *testing.T) {
	playOutages(t, "drained", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.runAll("worker1", ncn.OpDrain)
		w.breakFirmware("worker1")
		w.deleteRecord()
		require.Error(t, w.run(ncn.OpPowerCycle, "worker1"))
		w.wait(15 * time.Minute)
		require.Error(t, w.run(ncn.OpUncordon, "worker1"))
		require.False(t, w.takesPods("worker1"))
	})
}

func TestDamagedRecordReturnsNoFailedNode(t *testing.T) {
	for _, op := range []string{"uncordoned", "rebuild"} {
		playOutages(t, op, smallestCSM(), func(t *testing.T, w *outageWorld) {
			w.runAll(aWorker, ncn.OpBackup)
			w.breakFirmware(aWorker)
			w.damageRecord()
			w.Machine(aWorker).PowerOff()
			w.wait(2 * time.Minute)
			if op == "rebuild" {
				require.Error(t, ncn.Rebuild(t.Context(), w.site.Host(aWorker), ncn.Worker, ncn.Unreachable()))
			} else {
				w.Kubernetes().Uncordon(aWorker)
				require.Error(t, w.reboot(aWorker))
			}
			require.False(t, w.takesPods(aWorker))
		})
	}
}

func TestDeletedRecordAdmitsNoWaiterBesideALiveDriver(t *testing.T) {
	playEachRole(t, func(t *testing.T, w *outageWorld, node, peer string) {
		var now atomic.Int32
		var overlap atomic.Bool
		flash := w.addAction("flash", ncn.Drained, func(_ context.Context, task ncn.Task) error {
			if now.Add(1) > 1 {
				overlap.Store(true)
			}
			defer now.Add(-1)
			time.Sleep(65 * time.Second)
			if task.Node.Name == node {
				w.deleteRecord()
			}
			time.Sleep(8 * time.Minute)
			return nil
		})
		require.NoError(t, callEach([]string{node, peer}, time.Second, func(n string) error {
			return ncn.Maintain(t.Context(), w.site.Host(n), flash)
		}))
		require.False(t, overlap.Load())
	})
}

func TestOwedCheckKeepsItsParams(t *testing.T) {
	playOutages(t, "heal", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.site.Checks = []ncn.Check{{Name: "firmware", Before: ncn.Return, Timeout: time.Minute,
			Run: func(_ context.Context, task ncn.Task) error {
				if task.Params["min"] == "2" {
					return errors.New("the node has version 1")
				}
				return nil
			}}}
		w.spec.Checks = []ncn.Use{{Name: "firmware", Params: map[string]any{"min": "2"}}}
		requireFailedCheck(t, w.run(ncn.OpReboot, "worker1"), "firmware")
		require.Error(t, w.reboot("worker2"))
		require.False(t, w.takesPods("worker1"))
	})
}

func TestPowerStaysAsItIsWhileAnActionMayRun(t *testing.T) {
	playOutages(t, "booted", smallestCSM(), func(t *testing.T, w *outageWorld) {
		other := w.elsewhere()
		w.site.Exec = detachedRunner{w.site.Exec}
		w.site.Actions = []ncn.Action{{Name: "patch", Phase: ncn.Booted, Applies: ncn.Always,
			Do: ncn.Script{Run: "flash", Timeout: time.Minute}}}
		w.HandleCommand("action.patch", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			<-t.Context().Done()
			return nil
		})
		require.Error(t, w.reboot(aWorker))
		require.Error(t, ncn.PowerCycle(t.Context(), other.Host(aWorker)))
	})
	for name, call := range map[string]verb{"off-cycle": ncn.PowerCycle, "off-on": ncn.PowerOn} {
		playOutages(t, name, smallestCSM(), func(t *testing.T, w *outageWorld) {
			other := w.elsewhere()
			flash := w.addAction("flash", ncn.Off, func(context.Context, ncn.Task) error {
				return lifecycle.Unknown.Errorf("the BMC still writes")
			})
			require.Error(t, w.reboot(aWorker, flash))
			require.Error(t, call(t.Context(), other.Host(aWorker)))
		})
	}
}

func TestInterruptedProofPutsTheTaintBack(t *testing.T) {
	playOutages(t, "reboot", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.addFailingCheck(ncn.Return, "worker1")
		require.Error(t, w.interruptAfter("untaint", ncn.OpReboot, "worker1"))
		w.wait(time.Hour)
		w.Kubernetes().Uncordon("worker1")
		require.False(t, w.takesPods("worker1"))
	})
	playOutages(t, "release of a failed node", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.addFailingCheck(ncn.Return, "worker1")
		require.Error(t, w.reboot("worker1"))
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		require.Error(t, ncn.Release(ctx, w.site.Host("worker1")))
		w.Kubernetes().Uncordon("worker1")
		require.False(t, w.takesPods("worker1"))
	})
}

func TestSkipIsSeenByOtherJournals(t *testing.T) {
	playOutages(t, "verbs", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.breakFirmware("worker1")
		require.NoError(t, w.jobs().Skip(t.Context(), "flash", "worker1", "broken"))
		require.NoError(t, ncn.Reboot(t.Context(), w.elsewhere().Host("worker2")))
	})
}

func TestJobsOfOneIDInTwoJournalsTakeTurns(t *testing.T) {
	for _, gap := range []time.Duration{0, 100 * time.Millisecond, time.Minute} {
		playOutages(t, gap.String(), plainLayout(), func(t *testing.T, w *outageWorld) {
			w.OnCall(func(fakes.Call) error { time.Sleep(20 * time.Millisecond); return nil }, nil)
			require.NoError(t, callEach([]string{"worker1", "worker1"}, gap, func(n string) error {
				return ncn.Reboot(t.Context(), w.elsewhere().Host(n), ncn.WithID("nightly"))
			}))
			require.Empty(t, w.outages())
			require.True(t, w.takesPods("worker1"))
		})
	}
}

func TestSeveralCallersHealOneEntry(t *testing.T) {
	layout, workers := withWorkers(5)
	for _, shared := range []bool{true, false} {
		playOutages(t, fmt.Sprint(shared), layout, func(t *testing.T, w *outageWorld) {
			repair := w.addFailingCheck(ncn.Return, "worker1")
			require.Error(t, w.reboot("worker1"))
			repair()
			w.OnCall(func(fakes.Call) error { time.Sleep(20 * time.Millisecond); return nil }, nil)
			require.NoError(t, callEach(workers[1:], 7*time.Millisecond, func(n string) error {
				if shared {
					return w.reboot(n)
				}
				return ncn.Reboot(t.Context(), w.elsewhere().Host(n))
			}))
			require.Empty(t, w.outages())
		})
	}
}

func TestServingNodeWithAnEntryKeepsTheLimit(t *testing.T) {
	layout, _ := withWorkers(4)
	playOutages(t, "failed uncordon", layout, func(t *testing.T, w *outageWorld) {
		w.runAll("worker1", ncn.OpDrain)
		repair := w.addFailingCheck(ncn.NextNode, "worker1")
		w.runAll("worker2", ncn.OpDrain, ncn.OpPowerOff)
		require.Error(t, w.run(ncn.OpUncordon, "worker1"))
		repair()
		require.True(t, w.takesPods("worker1"))
		policy := oneAtATime()
		policy.OutageDeadline = 5 * time.Minute
		require.Equal(
			t,
			1,
			w.mostDown([]string{"worker1", "worker2"}, func() { require.Error(t, w.rebootWith(policy, "worker1")) }),
		)
	})
}

func TestOneLostReadHidesNoDebt(t *testing.T) {
	for n := int32(1); n < 8; n++ {
		playOutages(t, fmt.Sprint(n), plainLayout(), func(t *testing.T, w *outageWorld) {
			other := w.elsewhere()
			flash := w.addAction("flash", ncn.Off, func(context.Context, ncn.Task) error {
				return lifecycle.Unknown.Errorf("the BMC still writes")
			})
			require.Error(t, w.reboot("worker1", flash))
			api := &blipKube{API: other.Kube}
			api.left.Store(n)
			other.Kube = api
			err := ncn.Reboot(t.Context(), other.Host("worker1"))
			require.False(t, w.Machine("worker1").IsUp(), "%v", err)
			require.Equal(t, ncn.OutageFailed, w.outages()[0].State)
		})
	}
}

func TestOwedValidationKeepsItsSuites(t *testing.T) {
	playOutages(t, "heal", smallestCSM(), func(t *testing.T, w *outageWorld) {
		w.after("power-on", func() { w.FailGossTest(aWorker, "spire-healthcheck") })
		all := w.site.Platform.Tests
		w.site.Platform.Tests = fewSuites{all}
		w.spec.Validate = &ncn.ValidateArgs{Suites: []string{"ncn-healthcheck-worker"}}
		err := w.run(ncn.OpReboot, aWorker)
		require.ErrorAs(t, err, new(*ncn.ValidationError))
		require.False(t, w.takesPods(aWorker))
		require.Error(t, w.reboot("ncn-w003"))
		require.False(t, w.takesPods(aWorker))
	})
}

func TestEntryStaysUntilTheFinalStepsOfAnActionHaveRun(t *testing.T) {
	for _, how := range []string{"interrupted", "failed"} {
		playOutages(t, how, plainLayout(), func(t *testing.T, w *outageWorld) {
			isSet := false
			w.site.Actions = []ncn.Action{
				{Name: "noout", Phase: ncn.BeforeOutage, Applies: ncn.OnRequest, Do: ownFixedSteps(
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
			w.spec.Actions = []ncn.Use{{Name: "noout"}}
			if how == "failed" {
				require.Error(t, w.run(ncn.OpReboot, "worker1"))
			} else {
				require.Error(t, w.interruptAfter("untaint", ncn.OpReboot, "worker1"))
				w.wait(10 * time.Minute)
				require.Error(t, ncn.Reboot(t.Context(), w.elsewhere().Host("worker2")))
			}
			require.True(t, isSet)
			require.NotEmpty(t, w.outages())
		})
	}
}

func TestCycledStorageNodeStaysUpBesideAFailedOne(t *testing.T) {
	playOutages(t, "verbs", smallestCSM(), func(t *testing.T, w *outageWorld) {
		w.runAll("ncn-s002", ncn.OpPowerCycle) // healthy again; its entry waits to heal
		w.addFailingCheck(ncn.Return, "ncn-s003")
		w.Machine("ncn-s003").PowerOff()
		w.wait(2 * time.Minute)
		require.Error(t, w.reboot("ncn-s003"))
		require.Error(t, w.reboot("ncn-s002"))
	})
}

func TestHealingKeepsTheDeadline(t *testing.T) {
	playOutages(t, "verbs", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.addFailingCheck(ncn.NextNode, "worker1")
		w.site.Checks[0].Name, w.site.Checks[0].Timeout = "rebalanced", time.Hour
		repair := w.addFailingCheck(ncn.Return, "worker1")
		require.Error(t, w.reboot("worker1"))
		repair()
		w.site.Limits.OutageDeadline = time.Minute
		began := time.Now()
		require.Error(t, w.reboot("worker2"))
		require.Less(t, time.Since(began), 5*time.Minute)
	})
}

func TestInterruptedHealingLocksNoNode(t *testing.T) {
	playOutages(t, "verbs", plainLayout(), func(t *testing.T, w *outageWorld) {
		repair := w.addFailingCheck(ncn.Return, "worker1")
		require.Error(t, w.reboot("worker1", ncn.WithID("first")))
		repair()
		require.Error(t, w.interruptAfter("untaint", ncn.OpReboot, "worker2"))
		w.wait(time.Hour)
		require.NoError(t, w.reboot("worker1", ncn.WithID("first")))
		require.NoError(t, ncn.Release(t.Context(), w.site.Host("worker1"), ncn.Force("ticket 7")))
		require.NoError(t, w.reboot("worker3"))
	})
}

func TestCutOffDriverDoesNotTurnOnTheNodeOfItsHeir(t *testing.T) {
	for _, node := range []string{"ncn-s002", "worker1"} {
		playOutages(t, node, layoutWith(node), func(t *testing.T, w *outageWorld) {
			isOn, second, flashing := false, make(chan error, 1), make(chan struct{})
			flash := w.addAction("flash", ncn.Off, func(context.Context, ncn.Task) error {
				close(flashing)
				w.wait(8 * time.Minute)
				isOn = w.Machine(node).IsUp()
				return nil
			})
			other, api := w.elsewhere(), &cutOffKube{API: w.site.Kube}
			w.site.Kube = api
			w.after("power-off", func() {
				api.isCut.Store(true)
				go func() { second <- ncn.Reboot(t.Context(), other.Host(node), flash); api.isCut.Store(false) }()
				<-flashing
			})
			require.ErrorIs(t, w.reboot(node), lifecycle.Conflict)
			require.NoError(t, <-second)
			require.False(t, isOn)
		})
	}
}

func TestPowerCycleOwesTheChecksOfTheSite(t *testing.T) {
	playOutages(t, "verbs", smallestCSM(), func(t *testing.T, w *outageWorld) {
		other := w.elsewhere()
		w.addFailingCheck(ncn.NextNode, "ncn-s002")
		w.runAll("ncn-s002", ncn.OpPowerCycle)
		require.Error(t, w.reboot("ncn-s003"))
		require.Error(t, ncn.Reboot(t.Context(), other.Host("ncn-s003")))
	})
}

func TestOwedActionIsNotPaidWithDefaultParams(t *testing.T) {
	playOutages(t, "reboot", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.addAction("flash", ncn.Drained, func(_ context.Context, task ncn.Task) error {
			if task.Params["version"] == "2" {
				return errors.New("half written")
			}
			return nil
		})
		w.site.Actions[0].Applies = ncn.Always
		require.Error(t, w.reboot("worker1", ncn.WithAction("flash", map[string]any{"version": "2"})))
		require.ErrorIs(t, w.reboot("worker1"), lifecycle.Precondition)
		require.NoError(t, w.reboot("worker1", ncn.WithAction("flash", map[string]any{"version": "3"})))
	})
}
