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
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// Node locks hold even if calls fail, callers give up, or the lock table is tampered with.

// No other job releases a node's lock while the node is being rebuilt one operation at a time.
func TestLockIsKeptBetweenTheOperationsOfARebuild(t *testing.T) {
	for _, node := range []string{rig.Worker, rig.Master, rig.StorageNode} {
		rig.Subtest(t, node, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			for _, op := range f.RebuildOperations(node) {
				f.RunAll(node, op)
				if len(f.MaintenanceLocks()) > 0 {
					err := ncn.Reboot(t.Context(), f.SiteWithOtherJournal().Host("ncn-w003"))
					require.ErrorAs(t, err, new(*ncn.DisruptionLimitError), "after %s", op)
					require.NotEmpty(t, f.MaintenanceLocks(), op)
				}
			}
		})
	}
}

func TestPowerCycleDoesNotReplaceALostLock(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.RunAll("worker1", ncn.OpDrain)
		f.BreakFirmware("worker1")
		f.DeleteLockTable()

		require.ErrorIs(t, f.Run(ncn.OpPowerCycle, "worker1"), lifecycle.Precondition)
		f.Wait(15 * time.Minute)
		require.ErrorIs(t, f.Run(ncn.OpUncordon, "worker1"), lifecycle.Precondition)

		require.False(t, f.TakesPods("worker1"))
	})
}

func TestDamagedLockTableReturnsNoFailedNode(t *testing.T) {
	tests := map[string]func(*rig.Fixture) error{
		"reboot after a manual uncordon": func(f *rig.Fixture) error {
			f.Kubernetes().Uncordon(rig.Worker)
			return f.Reboot(rig.Worker)
		},
		"rebuild": func(f *rig.Fixture) error {
			return ncn.Rebuild(f.T.Context(), f.Site.Host(rig.Worker), ncn.Worker, ncn.Unreachable())
		},
	}

	for name, repair := range tests {
		rig.Subtest(t, name, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			f.RunAll(rig.Worker, ncn.OpBackup)
			f.BreakFirmware(rig.Worker)
			f.CorruptLockTable()
			f.Machine(rig.Worker).PowerOff()
			f.Wait(2 * time.Minute)

			require.ErrorIs(t, repair(f), lifecycle.Incomplete)

			require.False(t, f.TakesPods(rig.Worker))
		})
	}
}

func TestNewerLockTableRefusesEvenARepair(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.RunAll(rig.Worker, ncn.OpReboot, ncn.OpBackup)
		f.ReplaceLockTable(`{"version":2}`)
		f.Machine(rig.Worker).PowerOff()
		f.Wait(2 * time.Minute)

		err := ncn.Rebuild(t.Context(), f.Site.Host(rig.Worker), ncn.Worker, ncn.Unreachable())
		require.ErrorContains(t, err, "upgrade this program")
		require.ErrorContains(t, f.Reboot(rig.Worker), "upgrade this program")
		require.False(t, f.Machine(rig.Worker).IsUp())
	})
}

func TestNewerLockTableStopsARunningJob(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		first := f.AddAction("first", ncn.Drained, func(context.Context, ncn.Task) error {
			f.ReplaceLockTable(`{"version":2}`)
			time.Sleep(5 * time.Minute) // until the job has read the table again
			return nil
		})
		second := f.AddAction("second", ncn.Drained, func(context.Context, ncn.Task) error {
			t.Error("the job has changed the node without a reservation")
			return nil
		})

		err := ncn.Maintain(t.Context(), f.Site.Host("worker1"), first, second)

		require.ErrorContains(t, err, "upgrade this program")
		require.False(t, f.TakesPods("worker1"))
	})
}

func TestDeletedLockTableAdmitsNoWaiterWhileTheOwnerRuns(t *testing.T) {
	for node, peer := range rig.PairOfEachRole() {
		rig.Subtest(t, node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
			var running atomic.Int32
			var overlap atomic.Bool
			flash := f.AddAction("flash", ncn.Drained, func(_ context.Context, task ncn.Task) error {
				if running.Add(1) > 1 {
					overlap.Store(true)
				}
				defer running.Add(-1)
				time.Sleep(65 * time.Second) // until the peer is waiting for its lock
				if task.Node.Name == node {
					f.DeleteLockTable()
				}
				time.Sleep(8 * time.Minute) // long enough for the peer to start its action
				return nil
			})

			require.NoError(t, callEach([]string{node, peer}, time.Second, func(n string) error {
				return ncn.Maintain(t.Context(), f.Site.Host(n), flash)
			}))

			require.False(t, overlap.Load())
		})
	}
}

func TestPendingCheckKeepsItsParams(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.Site.Checks = []ncn.Check{{Name: "firmware", Before: ncn.Return, Timeout: time.Minute,
			Run: func(_ context.Context, task ncn.Task) error {
				if task.Params["min"] == "2" {
					return errors.New("the node has version 1")
				}
				return nil
			}}}
		f.Spec.Checks = []ncn.Use{{Name: "firmware", Params: map[string]any{"min": "2"}}}
		rig.RequireFailedCheck(t, f.Run(ncn.OpReboot, "worker1"), "firmware")

		require.ErrorAs(t, f.Reboot("worker2"), new(*ncn.DisruptionLimitError))

		require.False(t, f.TakesPods("worker1"))
	})
}

func TestPowerStaysAsItIsWhileAnActionMayRun(t *testing.T) {
	rig.Subtest(t, "booted", rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		other := f.SiteWithOtherJournal()
		f.Site.Exec = detachedRunner{f.Site.Exec}
		f.Site.Actions = []ncn.Action{{Name: "patch", Phase: ncn.Booted, Applies: ncn.Always,
			Do: ncn.Script{Run: "flash", Timeout: time.Minute}}}
		f.HandleCommand("action.patch", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			<-t.Context().Done()
			return nil
		})
		require.ErrorIs(t, f.Reboot(rig.Worker), lifecycle.Unknown)

		require.ErrorIs(t, ncn.PowerCycle(t.Context(), other.Host(rig.Worker)), lifecycle.Precondition)
	})

	for name, call := range map[string]rig.Operation{"off-cycle": ncn.PowerCycle, "off-on": ncn.PowerOn} {
		rig.Subtest(t, name, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			other := f.SiteWithOtherJournal()
			flash := f.AddAction("flash", ncn.Off, func(context.Context, ncn.Task) error {
				return lifecycle.Unknown.Errorf("the BMC still writes")
			})
			require.ErrorIs(t, f.Reboot(rig.Worker, flash), lifecycle.Unknown)

			require.ErrorIs(t, call(t.Context(), other.Host(rig.Worker)), lifecycle.Precondition)
		})
	}
}

func TestInterruptedVerificationPutsTheTaintBack(t *testing.T) {
	rig.Subtest(t, "reboot", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.AddFailingCheck(ncn.Return, "worker1")
		require.Error(t, f.InterruptAfter("untaint", ncn.OpReboot, "worker1"))
		f.Wait(time.Hour)

		f.Kubernetes().Uncordon("worker1")

		require.False(t, f.TakesPods("worker1"))
	})

	rig.Subtest(t, "unlock of a failed node", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.AddFailingCheck(ncn.Return, "worker1")
		rig.RequireFailedCheck(t, f.Reboot("worker1"), "sensor")
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(ncn.Unlock(ctx, f.Site.Host("worker1"))))

		f.Kubernetes().Uncordon("worker1")

		require.False(t, f.TakesPods("worker1"))
	})
}

func TestSkipIsSeenByOtherJournals(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.BreakFirmware("worker1")

		require.NoError(t, f.Jobs().Skip(t.Context(), "flash", "worker1", "broken"))

		require.NoError(t, ncn.Reboot(t.Context(), f.SiteWithOtherJournal().Host("worker2")))
	})
}

func TestJobsOfOneIDInTwoJournalsTakeTurns(t *testing.T) {
	for _, gap := range []time.Duration{0, 100 * time.Millisecond, time.Minute} {
		rig.Subtest(t, gap.String(), rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			addLatency(f)

			require.NoError(t, callEach([]string{"worker1", "worker1"}, gap, func(n string) error {
				// The checks cannot tell two runs of one ID apart, so they get neither journal.
				site := *f.Site
				site.Journal = journal.NewMemory()
				return ncn.Reboot(t.Context(), site.Host(n), ncn.WithID("nightly"))
			}))

			require.Empty(t, f.MaintenanceLocks())
			require.True(t, f.TakesPods("worker1"))
		})
	}
}

// Several callers find the same stale lock, and all try to release it.
func TestSeveralCallersReleaseOneStaleLock(t *testing.T) {
	workers := workerNames(5)
	for name, shared := range map[string]bool{"one journal": true, "separate journals": false} {
		rig.Subtest(t, name, withWorkers(len(workers)), func(t *testing.T, f *rig.Fixture) {
			repair := f.AddFailingCheck(ncn.Return, "worker1")
			rig.RequireFailedCheck(t, f.Reboot("worker1"), "sensor")
			repair()
			addLatency(f)

			require.NoError(t, callEach(workers[1:], 7*time.Millisecond, func(n string) error {
				if shared {
					return f.Reboot(n)
				}
				return ncn.Reboot(t.Context(), f.SiteWithOtherJournal().Host(n))
			}))

			require.Empty(t, f.MaintenanceLocks())
		})
	}
}

func TestServingNodeWithALockKeepsTheLimit(t *testing.T) {
	rig.Run(t, withWorkers(4), func(t *testing.T, f *rig.Fixture) {
		f.RunAll("worker1", ncn.OpDrain)
		repair := f.AddFailingCheck(ncn.NextNode, "worker1")
		f.Site.Limits.MaxUnavailable = 2
		f.RunAll("worker2", ncn.OpDrain, ncn.OpPowerOff)
		rig.RequireFailedCheck(t, f.Run(ncn.OpUncordon, "worker1"), "sensor")
		repair()
		require.True(t, f.TakesPods("worker1"))
		policy := oneAtATime()
		policy.DisruptionDeadline = lifecycle.Duration(5 * time.Minute)

		mostDown := f.MostDown([]string{"worker1", "worker2"}, func() {
			require.ErrorIs(t, f.RebootWith(policy, "worker1"), lifecycle.Precondition)
		})

		require.Equal(t, 1, mostDown)
	})
}

func TestOneLostReadHidesNoPendingItem(t *testing.T) {
	for n := int32(1); n < 8; n++ {
		rig.Subtest(t, fmt.Sprint("read ", n), rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			other := f.SiteWithOtherJournal()
			flash := f.AddAction("flash", ncn.Off, func(context.Context, ncn.Task) error {
				return lifecycle.Unknown.Errorf("the BMC still writes")
			})
			require.ErrorIs(t, f.Reboot("worker1", flash), lifecycle.Unknown)
			api := &flakyKube{API: other.Kube}
			api.left.Store(n)
			other.Kube = api

			err := ncn.Reboot(t.Context(), other.Host("worker1"))

			require.False(t, f.Machine("worker1").IsUp(), "%v", err)
			require.Equal(t, ncn.LockFailed, f.MaintenanceLocks()[0].State)
		})
	}
}

func TestPendingValidationKeepsItsSuites(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.After("power-on", func() { f.FailGossTest(rig.Worker, "spire-healthcheck") })
		all := f.Site.Platform.Tests
		f.Site.Platform.Tests = fewSuites{all}
		f.Spec.Validate = &ncn.ValidateArgs{Suites: []string{"ncn-healthcheck-worker"}}

		err := f.Run(ncn.OpReboot, rig.Worker)
		require.ErrorAs(t, err, new(*ncn.ValidationError))
		require.False(t, f.TakesPods(rig.Worker))

		require.ErrorAs(t, f.Reboot("ncn-w003"), new(*ncn.DisruptionLimitError))
		require.False(t, f.TakesPods(rig.Worker))
	})
}

func TestLockStaysUntilTheFinalStepsOfAnActionHaveRun(t *testing.T) {
	tests := map[string]func(*testing.T, *rig.Fixture){
		"failed": func(t *testing.T, f *rig.Fixture) {
			require.ErrorContains(t, f.Run(ncn.OpReboot, "worker1"), "unset")
		},
		"interrupted": func(t *testing.T, f *rig.Fixture) {
			require.Error(t, f.InterruptAfter("untaint", ncn.OpReboot, "worker1"))
			f.Wait(10 * time.Minute) // until the lock is stale
			err := ncn.Reboot(t.Context(), f.SiteWithOtherJournal().Host("worker2"))
			require.ErrorAs(t, err, new(*ncn.DisruptionLimitError))
		},
	}

	for name, rebootWithoutFinalStep := range tests {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			isSet := false
			set := lifecycle.Step{ID: "set", Effect: lifecycle.Idempotent, Do: func(context.Context) error {
				isSet = true
				return nil
			}}
			unset := lifecycle.Step{ID: "unset", Effect: lifecycle.Idempotent, Do: func(context.Context) error {
				return errors.New("refused")
			}}
			work := rig.FixedSteps([]lifecycle.Step{set}, unset)
			f.Site.Actions = []ncn.Action{
				{Name: "noout", Phase: ncn.BeforeDisruption, Applies: ncn.OnRequest, Do: work},
			}
			f.Spec.Actions = []ncn.Use{{Name: "noout"}}

			rebootWithoutFinalStep(t, f)

			require.True(t, isSet)
			require.NotEmpty(t, f.MaintenanceLocks())
		})
	}
}

func TestCycledStorageNodeStaysUpWhileAnotherHasFailed(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.RunAll("ncn-s002", ncn.OpPowerCycle) // healthy again, but still locked
		f.AddFailingCheck(ncn.Return, "ncn-s003")
		f.Machine("ncn-s003").PowerOff()
		f.Wait(2 * time.Minute)
		rig.RequireFailedCheck(t, f.Reboot("ncn-s003"), "sensor")

		require.ErrorAs(t, f.Reboot("ncn-s002"), new(*ncn.DisruptionLimitError))
	})
}

// Verifying another node in order to release its lock counts against the caller's deadline.
func TestAutomaticUnlockRespectsTheDeadline(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.AddFailingCheck(ncn.NextNode, "worker1")
		f.Site.Checks[0].Name = "rebalanced"
		f.Site.Checks[0].Timeout = time.Hour
		repair := f.AddFailingCheck(ncn.Return, "worker1")
		rig.RequireFailedCheck(t, f.Reboot("worker1"), "sensor")
		repair()
		f.Site.Limits.DisruptionDeadline = time.Minute
		began := time.Now()

		require.ErrorAs(t, f.Reboot("worker2"), new(*ncn.DisruptionLimitError))

		require.Less(t, time.Since(began), 5*time.Minute)
	})
}

// The reboot of worker2 is interrupted while it is verifying worker1 in order to release that lock.
func TestInterruptedAutomaticUnlockBlocksNoNode(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		repair := f.AddFailingCheck(ncn.Return, "worker1")
		rig.RequireFailedCheck(t, f.Reboot("worker1", ncn.WithID("first")), "sensor")
		repair()
		require.Error(t, f.InterruptAfter("untaint", ncn.OpReboot, "worker2"))
		f.Wait(time.Hour)

		require.NoError(t, f.Reboot("worker1", ncn.WithID("first")))
		require.NoError(t, ncn.Unlock(t.Context(), f.Site.Host("worker1"), ncn.Force("ticket 7")))
		require.NoError(t, f.Reboot("worker3"))
	})
}

// The first owner loses access to the lock table while its node is off, and a second job takes
// over.
func TestCutOffOwnerDoesNotTurnOnTheNodeOfItsSuccessor(t *testing.T) {
	for _, node := range []string{"ncn-s002", "worker1"} {
		rig.Subtest(t, node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
			var isOn bool
			second := make(chan error, 1)
			flashing := make(chan struct{})
			flash := f.AddAction("flash", ncn.Off, func(context.Context, ncn.Task) error {
				close(flashing)
				f.Wait(8 * time.Minute)
				isOn = f.Machine(node).IsUp()
				return nil
			})
			other := f.SiteWithOtherJournal()
			api := &cutOffKube{API: f.Site.Kube}
			f.Site.Kube = api
			f.After("power-off", func() {
				api.isCut.Store(true)
				go func() {
					second <- ncn.Reboot(t.Context(), other.Host(node), flash)
					api.isCut.Store(false)
				}()
				<-flashing
			})

			require.ErrorIs(t, f.Reboot(node), lifecycle.Conflict)

			require.NoError(t, <-second)
			require.False(t, isOn)
		})
	}
}

// A power cycle does not wait for the boot, so the site's checks stay pending and block the next
// node.
func TestPowerCycleLeavesTheSitesChecksPending(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		other := f.SiteWithOtherJournal()
		f.AddFailingCheck(ncn.NextNode, "ncn-s002")
		f.RunAll("ncn-s002", ncn.OpPowerCycle)

		require.ErrorAs(t, f.Reboot("ncn-s003"), new(*ncn.DisruptionLimitError))
		require.ErrorAs(t, ncn.Reboot(t.Context(), other.Host("ncn-s003")), new(*ncn.DisruptionLimitError))
	})
}

func TestPendingActionIsNotDoneWithDefaultParams(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.AddAction("flash", ncn.Drained, func(_ context.Context, task ncn.Task) error {
			if task.Params["version"] == "2" {
				return errors.New("half written")
			}
			return nil
		})
		f.Site.Actions[0].Applies = ncn.Always
		require.Error(t, f.Reboot("worker1", ncn.WithAction("flash", map[string]any{"version": "2"})))

		require.ErrorIs(t, f.Reboot("worker1"), lifecycle.Precondition)
		require.NoError(t, f.Reboot("worker1", ncn.WithAction("flash", map[string]any{"version": "3"})))
	})
}
