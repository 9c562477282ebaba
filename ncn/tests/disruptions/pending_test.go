package disruptions_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// Pending actions and checks belong to the node: not to a cordon, a job or a journal (I20).

// A failed action blocks further operations, regardless of who has cordoned the node.
func TestUnfinishedActionIsPendingOnEveryKindOfNode(t *testing.T) {
	tests := map[string]struct {
		node   string
		before func(*rig.Fixture)
	}{
		"own cordon":   {node: rig.Worker, before: func(*rig.Fixture) {}},
		"storage node": {node: rig.StorageNode, before: func(*rig.Fixture) {}},
		"cordon of an operator": {
			node:   rig.Worker,
			before: func(f *rig.Fixture) { f.Kubernetes().Cordon(rig.Worker, "operator") },
		},
		"cordon of a drain": {
			node:   rig.Worker,
			before: func(f *rig.Fixture) { f.RunAll(rig.Worker, ncn.OpDrain) },
		},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			tt.before(f)
			f.BreakFirmware(tt.node)

			for _, site := range []*ncn.Site{f.Site, f.SiteWithOtherJournal()} {
				for _, call := range []rig.Operation{ncn.Reboot, ncn.Rebuild, ncn.Wipe, ncn.PowerCycle, ncn.Unlock} {
					require.ErrorIs(t, call(t.Context(), site.Host(tt.node), ncn.AnyRole), lifecycle.Precondition)
				}
			}
			require.Equal(t, []string{"flash"}, f.MaintenanceLocks()[0].Actions)

			require.NoError(t, f.Reboot(tt.node, ncn.Waive("flash", "flashed by hand")))
			require.Empty(t, f.MaintenanceLocks())
		})
	}
}

// An operator removes their own cordon during the run. The unverified node must still get no pods.
func TestUnverifiedNodeGetsNoPodsAfterAnOperatorsUncordon(t *testing.T) {
	for _, step := range []string{"boot", "untaint", "unlock"} {
		rig.Subtest(t, step, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			repair := f.AddFailingCheck(ncn.Return, "worker2")
			f.Kubernetes().Cordon("worker2", "operator")
			tookPods := make(chan bool, 1)
			f.After(step, func() {
				f.Kubernetes().Uncordon("worker2")
				time.AfterFunc(6*time.Second, func() { tookPods <- !f.IsCordoned("worker2") && f.TakesPods("worker2") })
			})

			rig.RequireFailedCheck(t, f.Reboot("worker2"), "sensor")

			require.False(t, <-tookPods)
			require.False(t, f.TakesPods("worker2"))

			repair()
			f.RunAll("worker2", ncn.OpUnlock)
			require.True(t, f.TakesPods("worker2"))
		})
	}
}

func TestBootedActionRunsAgainAfterARestartByHand(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpMaintain, ncn.OpRebuild} {
		for _, end := range []string{"failed", "interrupted"} {
			rig.Subtest(t, string(op)+" "+end, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
				machine := f.Machine("worker2")
				var tunedBoot string
				f.AddAction("tune", ncn.Booted, func(context.Context, ncn.Task) error {
					tunedBoot = machine.BootID()
					return nil
				})
				f.Spec.Actions = []ncn.Use{{Name: "tune"}}
				call := func(ctx context.Context) error { return f.Jobs().Run(ctx, f.NewSpec(op, "worker2"), job.WithID("j")) }
				repair := f.AddFailingCheck(ncn.Return, "worker2")

				ctx, interrupt := context.WithCancel(t.Context())
				defer interrupt()
				if end == "interrupted" {
					f.After("action-tune", interrupt)
				}
				require.Error(t, call(ctx))
				machine.Reboot()
				f.Wait(time.Hour) // until the node is up, and its lock is stale
				repair()

				err := ncn.Unlock(t.Context(), f.SiteWithOtherJournal().Host("worker2"))
				require.ErrorIs(t, err, lifecycle.Precondition)

				if end == "interrupted" { // the resumed run fails first; only a new run repeats the action
					require.ErrorIs(t, call(t.Context()), lifecycle.Incomplete)
					require.False(t, f.TakesPods("worker2"))
				}
				require.NoError(t, call(t.Context()))
				require.Equal(t, machine.BootID(), tunedBoot)
			})
		}
	}
}

// The next job releases a failed node's lock if it has the pending checks, and they pass.
func TestLockIsReleasedOnceItsChecksPass(t *testing.T) {
	for _, before := range []ncn.CheckStage{ncn.Return, ncn.NextNode} {
		for node, peer := range rig.PairOfEachRole() {
			rig.Subtest(t, string(before)+" "+node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
				withoutCheck := f.SiteWithOtherJournal()
				repair := f.AddFailingCheck(before, node)
				rig.RequireFailedCheck(t, f.Reboot(node, ncn.WithID("first")), "sensor")

				began := time.Now()
				var refusal *ncn.DisruptionLimitError
				require.ErrorAs(t, f.Reboot(peer, ncn.WithID("second")), &refusal)
				require.Less(t, time.Since(began), time.Minute)
				require.Equal(t, node, refusal.Locks[0].Node)
				require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), f.Site.Host(peer)), lifecycle.Precondition)

				repair()
				if node == "worker1" {
					require.NoError(t, ncn.CheckSafeToDisrupt(t.Context(), f.Site.Host(peer)))
				}
				require.ErrorAs(t, ncn.Reboot(t.Context(), withoutCheck.Host(peer)), &refusal)
				require.NoError(t, ncn.Reboot(t.Context(), f.SiteWithOtherJournal().Host(peer)))
				require.False(t, f.IsCordoned(node))
				require.Empty(t, f.MaintenanceLocks())
				require.NoError(t, f.Reboot(node, ncn.WithID("first")))
			})
		}
	}
}

func TestForcedUnlockEndsTheLockAndKeepsTheCordon(t *testing.T) {
	rig.Subtest(t, "in the inventory", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.BreakFirmware("worker1")

		require.NoError(t, ncn.Unlock(t.Context(), f.SiteWithOtherJournal().Host("worker1"), ncn.Force("ticket 7")))
		require.Empty(t, f.MaintenanceLocks())
		require.NoError(t, f.Reboot("worker2"))
		require.False(t, f.TakesPods("worker1"))

		f.RunAll("worker1", ncn.OpUncordon)
		require.True(t, f.TakesPods("worker1"))
	})

	rig.Subtest(t, "removed from the inventory", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.BreakFirmware("worker1")
		f.Site.Inventory = lifecycle.StaticInventory{}

		require.NoError(t, ncn.Unlock(t.Context(), f.Site.Host("worker1"), ncn.Force("scrapped")))

		require.Empty(t, f.MaintenanceLocks())
	})
}

func TestSkippedWorkerKeepsItsPendingItemsAndIsOutForOtherReasons(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.BreakFirmware("worker1")
		require.NoError(t, f.Jobs().Skip(t.Context(), "flash", "worker1", "broken"))

		require.NoError(t, f.Reboot("worker2"))
		require.Equal(t, ncn.LockSkipped, f.MaintenanceLocks()[0].State)
		require.ErrorIs(t, f.Reboot("worker1"), lifecycle.Precondition)

		policy := oneAtATime()
		policy.DisruptionDeadline = lifecycle.Duration(time.Minute)
		require.ErrorIs(t, f.RebootWith(policy, "worker3"), lifecycle.Precondition)

		f.Machine("worker1").PowerOff()
		require.NoError(t, f.Kube().DeleteNode(t.Context(), "worker1", ""))
		require.NoError(t, f.RebootWith(policy, "worker3"))
	})
}

func TestDeletedLockTableReturnsNoFailedNode(t *testing.T) {
	rig.Subtest(t, "failed", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.BreakFirmware("worker1")
		f.DeleteLockTable()

		for range 2 {
			for _, op := range []ncn.Op{ncn.OpUncordon, ncn.OpUnlock, ncn.OpReboot, ncn.OpRebuild} {
				require.ErrorIs(t, f.Run(op, "worker1"), lifecycle.Precondition, op)
			}
			f.Kubernetes().Uncordon("worker1")
			require.False(t, f.TakesPods("worker1"))
		}

		// The original job still knows what is pending, and can finish the node.
		f.Site.Actions[0].Do = ncn.Func(func(context.Context, ncn.Task) error { return nil })
		flash := ncn.WithAction("flash", nil)
		require.NoError(t, ncn.Maintain(t.Context(), f.Site.Host("worker1"), flash, ncn.WithID("flash")))
		require.True(t, f.TakesPods("worker1"))
	})

	rig.Subtest(t, "running", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.AddFailingCheck(ncn.Return, "worker1")
		f.After("power-off", f.DeleteLockTable)

		rig.RequireFailedCheck(t, f.Reboot("worker1"), "sensor")

		require.Contains(t, f.MaintenanceLocks()[0].Checks, "sensor")
	})
}

func TestDamagedLockTableRefusesDisruptionsButNotRepairs(t *testing.T) {
	tests := map[string]func(*rig.Fixture) error{
		"reboot": func(f *rig.Fixture) error { return f.Reboot(rig.Worker) },
		"rebuild": func(f *rig.Fixture) error {
			return ncn.Rebuild(f.T.Context(), f.Site.Host(rig.Worker), ncn.Worker, ncn.Unreachable())
		},
	}

	for name, repair := range tests {
		rig.Subtest(t, name, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			f.RunAll(rig.Worker, ncn.OpPowerOn) // creates the lock table
			f.CorruptLockTable()

			require.ErrorIs(t, f.Reboot(rig.Worker), lifecycle.Precondition)

			f.RunAll(rig.Worker, ncn.OpBackup)
			f.Machine(rig.Worker).PowerOff()
			f.Wait(2 * time.Minute)
			require.NoError(t, repair(f))
			require.True(t, f.TakesPods(rig.Worker))
		})
	}
}

func TestTwoDeadNodesCanBeRebooted(t *testing.T) {
	rig.Run(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 4}, func(t *testing.T, f *rig.Fixture) {
		f.BreakFirmware("worker3")
		f.Machine("worker1").PowerOff()
		f.Machine("worker2").PowerOff()
		f.Wait(2 * time.Minute)

		require.NoError(t, f.Run(ncn.OpReboot, "worker1", "worker2"))
	})
}

func TestTwoFailedNodesCanBeRepairedInTurn(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		nodes := []string{"worker1", "worker2"}
		repair := f.AddFailingCheck(ncn.Return, nodes...)
		rig.RequireFailedCheck(t, f.RebootWith(rollout.Policy{MaxConcurrent: 2}, nodes...), "sensor")
		repair()

		mostDown := f.MostDown(nodes, func() {
			require.NoError(t, callEach(nodes, allAtOnce, func(node string) error { return f.Reboot(node) }))
		})

		require.Equal(t, 1, mostDown)
		require.Empty(t, f.MaintenanceLocks())
	})
}

func TestTwoCordonedMastersCanBeRepaired(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		nodes := []string{"master2", "master3"}
		f.Kubernetes().Cordon("master2", "operator")
		f.Kubernetes().Cordon("master3", "operator")

		require.ErrorIs(t, f.Reboot("master1"), lifecycle.Precondition)

		mostDown := f.MostDown(nodes, func() {
			require.NoError(t, callEach(nodes, allAtOnce, func(node string) error { return f.Reboot(node) }))
		})

		require.Equal(t, 1, mostDown)
	})
}

func TestOnlyMasterNeedsNoLockTableWhileItIsDown(t *testing.T) {
	layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2, Boot: 10 * time.Minute}
	rig.Subtest(t, "beside a waiting operation", layout, func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, callEach([]string{"master1", "worker1"}, time.Second, func(node string) error {
			return f.Reboot(node)
		}))

		require.Empty(t, f.MaintenanceLocks())
	})

	for _, op := range []ncn.Op{ncn.OpPowerOn, ncn.OpReboot} {
		rig.Subtest(t, string(op), layout, func(t *testing.T, f *rig.Fixture) {
			for _, node := range []string{"master1", "worker1"} {
				require.NoError(t, ncn.PowerOff(t.Context(), f.Site.Host(node), ncn.Force("fire")))
			}

			f.RunAll("worker1", ncn.OpDisarm, ncn.OpPowerOn)
			f.RunAll("master1", op)

			require.False(t, f.IsCordoned("master1"))
			require.Empty(t, f.MaintenanceLocks())
		})
	}
}

func TestDrainWithoutAJournalCanBeUndone(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.Site.Journal = nil
		require.NoError(t, ncn.Drain(t.Context(), f.Site.Host("worker1")))

		require.NoError(t, f.Reboot("worker1"))
		require.False(t, f.TakesPods("worker1"))

		require.NoError(t, ncn.Uncordon(t.Context(), f.Site.Host("worker1")))
		require.True(t, f.TakesPods("worker1"))
	})
}

func TestDeadlineWithoutAJournalDoesNotLockAllMasters(t *testing.T) {
	for _, next := range []string{"master2", "master3"} {
		rig.Subtest(t, next, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			f.Site.Journal = nil
			short, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(ncn.Reboot(short, f.Site.Host("master2"))))
			f.Wait(time.Hour) // until the lock is stale
			require.Equal(t, ncn.LockInterrupted, f.MaintenanceLocks()[0].State)

			require.NoError(t, f.Reboot(next))

			require.False(t, f.IsCordoned("master2"))
		})
	}
}
