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

// What a node owes belongs to the node: not to a cordon, a job or a journal (I20).

func TestUnfinishedActionIsPendingByEveryNode(t *testing.T) {
	for name, tt := range map[string]struct {
		node   string
		before func(*rig.Fixture)
	}{
		"own cordon":            {rig.Worker, func(*rig.Fixture) {}},
		"storage node":          {rig.StorageNode, func(*rig.Fixture) {}},
		"cordon of an operator": {rig.Worker, func(w *rig.Fixture) { w.Kubernetes().Cordon(rig.Worker, "operator") }},
		"cordon of a drain":     {rig.Worker, func(w *rig.Fixture) { w.RunAll(rig.Worker, ncn.OpDrain) }},
	} {
		rig.PlayDisruptions(t, name, rig.SmallestCSM(), func(t *testing.T, w *rig.Fixture) {
			tt.before(w)
			w.BreakFirmware(tt.node)
			for _, site := range []*ncn.Site{w.Site, w.Elsewhere()} {
				for _, call := range []rig.Operation{ncn.Reboot, ncn.Rebuild, ncn.Wipe, ncn.PowerCycle, ncn.Unlock} {
					require.ErrorIs(t, call(t.Context(), site.Host(tt.node), ncn.AnyRole), lifecycle.Precondition)
				}
			}
			require.Equal(t, []string{"flash"}, w.Disruptions()[0].Actions)
			require.NoError(t, w.Reboot(tt.node, ncn.Waive("flash", "flashed by hand")))
			require.Empty(t, w.Disruptions())
		})
	}
}

func TestFailedCheckOutlastsTheCordonOfSomebodyElse(t *testing.T) {
	for _, step := range []string{"boot", "untaint", "unlock"} {
		rig.PlayDisruptions(t, step, rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
			repair := w.AddFailingCheck(ncn.Return, "worker2")
			w.Kubernetes().Cordon("worker2", "operator")
			tookPods := make(chan bool, 1)
			w.After(step, func() {
				w.Kubernetes().Uncordon("worker2")
				time.AfterFunc(6*time.Second, func() { tookPods <- !w.IsCordoned("worker2") && w.TakesPods("worker2") })
			})
			require.Error(t, w.Reboot("worker2"))
			require.False(t, <-tookPods)
			require.False(t, w.TakesPods("worker2"))

			repair()
			w.RunAll("worker2", ncn.OpUnlock)
			require.True(t, w.TakesPods("worker2"))
		})
	}
}

func TestBootedActionRunsAgainAfterARestartByHand(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpMaintain, ncn.OpRebuild} {
		for _, end := range []string{"failed", "interrupted"} {
			rig.PlayDisruptions(t, string(op)+" "+end, rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
				m, tuned := w.Machine("worker2"), ""
				w.AddAction(
					"tune",
					ncn.Booted,
					func(context.Context, ncn.Task) error { tuned = m.BootID(); return nil },
				)
				w.Spec.Actions = []ncn.Use{{Name: "tune"}}
				call := func(ctx context.Context) error { return w.Jobs().Run(ctx, w.NewSpec(op, "worker2"), job.WithID("j")) }
				repair := w.AddFailingCheck(ncn.Return, "worker2")
				ctx, interrupt := context.WithCancel(t.Context())
				defer interrupt()
				if end == "interrupted" {
					w.After("action-tune", interrupt)
				}
				require.Error(t, call(ctx))
				m.Reboot()
				w.Wait(time.Hour)
				repair()

				require.ErrorIs(t, ncn.Unlock(t.Context(), w.Elsewhere().Host("worker2")), lifecycle.Precondition)
				if end == "interrupted" {
					require.Error(t, call(t.Context()))
					require.False(t, w.TakesPods("worker2"))
				}
				require.NoError(t, call(t.Context()))
				require.Equal(t, m.BootID(), tuned)
			})
		}
	}
}

func TestLockHealsOnceItsChecksPass(t *testing.T) {
	for _, before := range []ncn.CheckStage{ncn.Return, ncn.NextNode} {
		rig.PlayEachRole(t, func(t *testing.T, w *rig.Fixture, node, peer string) {
			withoutCheck := w.Elsewhere()
			repair := w.AddFailingCheck(before, node)
			require.Error(t, w.Reboot(node, ncn.WithID("first")))

			began := time.Now()
			var refusal *ncn.DisruptionLimitError
			require.ErrorAs(t, w.Reboot(peer, ncn.WithID("second")), &refusal)
			require.Less(t, time.Since(began), time.Minute)
			require.Equal(t, node, refusal.Locks[0].Node)
			require.ErrorIs(t, ncn.CheckSafeToDisrupt(t.Context(), w.Site.Host(peer)), lifecycle.Precondition)

			repair()
			if node == "worker1" {
				require.NoError(t, ncn.CheckSafeToDisrupt(t.Context(), w.Site.Host(peer)))
			}
			require.ErrorAs(t, ncn.Reboot(t.Context(), withoutCheck.Host(peer)), &refusal)
			require.NoError(t, ncn.Reboot(t.Context(), w.Elsewhere().Host(peer)))
			require.False(t, w.IsCordoned(node))
			require.Empty(t, w.Disruptions())
			require.NoError(t, w.Reboot(node, ncn.WithID("first")))
		})
	}
}

func TestForcedUnlockEndsTheLockAndKeepsTheCordon(t *testing.T) {
	rig.PlayDisruptions(t, "in the inventory", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.BreakFirmware("worker1")
		require.NoError(t, ncn.Unlock(t.Context(), w.Elsewhere().Host("worker1"), ncn.Force("ticket 7")))
		require.Empty(t, w.Disruptions())
		require.NoError(t, w.Reboot("worker2"))
		require.False(t, w.TakesPods("worker1"))
		w.RunAll("worker1", ncn.OpUncordon)
		require.True(t, w.TakesPods("worker1"))
	})
	rig.PlayDisruptions(t, "removed from the inventory", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.BreakFirmware("worker1")
		w.Site.Inventory = lifecycle.StaticInventory{}
		require.NoError(t, ncn.Unlock(t.Context(), w.Site.Host("worker1"), ncn.Force("scrapped")))
		require.Empty(t, w.Disruptions())
	})
}

func TestSkippedWorkerKeepsItsPendingItemsAndIsOutForOtherReasons(t *testing.T) {
	rig.PlayDisruptions(t, "maintain", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.BreakFirmware("worker1")
		require.NoError(t, w.Jobs().Skip(t.Context(), "flash", "worker1", "broken"))
		require.NoError(t, w.Reboot("worker2"))
		require.Equal(t, ncn.LockSkipped, w.Disruptions()[0].State)
		require.ErrorIs(t, w.Reboot("worker1"), lifecycle.Precondition)

		policy := oneAtATime()
		policy.DisruptionDeadline = lifecycle.Duration(time.Minute)
		require.ErrorIs(t, w.RebootWith(policy, "worker3"), lifecycle.Precondition)
		w.Machine("worker1").PowerOff()
		require.NoError(t, w.Kube().DeleteNode(t.Context(), "worker1", ""))
		require.NoError(t, w.RebootWith(policy, "worker3"))
	})
}

func TestDeletedLockTableReturnsNoFailedNode(t *testing.T) {
	rig.PlayDisruptions(t, "failed", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.BreakFirmware("worker1")
		w.DeleteLockTable()
		for range 2 {
			for _, op := range []ncn.Op{ncn.OpUncordon, ncn.OpUnlock, ncn.OpReboot, ncn.OpRebuild} {
				require.ErrorIs(t, w.Run(op, "worker1"), lifecycle.Precondition, op)
			}
			w.Kubernetes().Uncordon("worker1")
			require.False(t, w.TakesPods("worker1"))
		}
		w.Site.Actions[0].Do = ncn.Func(func(context.Context, ncn.Task) error { return nil })
		require.NoError(
			t,
			ncn.Maintain(t.Context(), w.Site.Host("worker1"), ncn.WithAction("flash", nil), ncn.WithID("flash")),
		)
		require.True(t, w.TakesPods("worker1"))
	})
	rig.PlayDisruptions(t, "running", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.AddFailingCheck(ncn.Return, "worker1")
		w.After("power-off", w.DeleteLockTable)
		require.Error(t, w.Reboot("worker1"))
		require.Contains(t, w.Disruptions()[0].Checks, "sensor")
	})
}

func TestDamagedLockTableRefusesDisruptionsButNotRepairs(t *testing.T) {
	for name, repair := range map[string]func(*rig.Fixture) error{
		"reboot": func(w *rig.Fixture) error { return w.Reboot(rig.Worker) },
		"rebuild": func(w *rig.Fixture) error {
			return ncn.Rebuild(w.T.Context(), w.Site.Host(rig.Worker), ncn.Worker, ncn.Unreachable())
		},
	} {
		rig.PlayDisruptions(t, name, rig.SmallestCSM(), func(t *testing.T, w *rig.Fixture) {
			w.RunAll(rig.Worker, ncn.OpPowerOn) // creates the lock table
			w.CorruptLockTable()
			require.ErrorIs(t, w.Reboot(rig.Worker), lifecycle.Precondition)
			w.RunAll(rig.Worker, ncn.OpBackup)
			w.Machine(rig.Worker).PowerOff()
			w.Wait(2 * time.Minute)
			require.NoError(t, repair(w))
			require.True(t, w.TakesPods(rig.Worker))
		})
	}
}

func TestTwoDeadNodesCanBeRebooted(t *testing.T) {
	rig.PlayDisruptions(
		t,
		"beside a failed one",
		fakes.Layout{Kubeadm: true, Masters: 1, Workers: 4},
		func(t *testing.T, w *rig.Fixture) {
			w.BreakFirmware("worker3")
			w.Machine("worker1").PowerOff()
			w.Machine("worker2").PowerOff()
			w.Wait(2 * time.Minute)
			require.NoError(t, w.Run(ncn.OpReboot, "worker1", "worker2"))
		},
	)
}

func TestTwoFailedNodesCanBeRepairedInTurn(t *testing.T) {
	rig.PlayDisruptions(t, "workers", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		nodes := []string{"worker1", "worker2"}
		repair := w.AddFailingCheck(ncn.Return, nodes...)
		require.Error(t, w.RebootWith(rollout.Policy{MaxConcurrent: 2}, nodes...))
		repair()
		require.Equal(t, 1, w.MostDown(nodes, func() {
			require.NoError(t, callEach(nodes, 0, func(node string) error { return w.Reboot(node) }))
		}))
		require.Empty(t, w.Disruptions())
	})
}

func TestTwoCordonedMastersCanBeRepaired(t *testing.T) {
	rig.PlayDisruptions(t, "reboot", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		nodes := []string{"master2", "master3"}
		w.Kubernetes().Cordon("master2", "operator")
		w.Kubernetes().Cordon("master3", "operator")
		require.ErrorIs(t, w.Reboot("master1"), lifecycle.Precondition)
		require.Equal(t, 1, w.MostDown(nodes, func() {
			require.NoError(t, callEach(nodes, 0, func(node string) error { return w.Reboot(node) }))
		}))
	})
}

func TestOnlyMasterNeedsNoLockTableWhileItIsDown(t *testing.T) {
	layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2, Boot: 10 * time.Minute}
	rig.PlayDisruptions(t, "beside a waiting operation", layout, func(t *testing.T, w *rig.Fixture) {
		require.NoError(t, callEach([]string{"master1", "worker1"}, time.Second, func(node string) error {
			return w.Reboot(node)
		}))
		require.Empty(t, w.Disruptions())
	})
	for _, op := range []ncn.Op{ncn.OpPowerOn, ncn.OpReboot} {
		rig.PlayDisruptions(t, string(op), layout, func(t *testing.T, w *rig.Fixture) {
			for _, node := range []string{"master1", "worker1"} {
				require.NoError(t, ncn.PowerOff(t.Context(), w.Site.Host(node), ncn.Force("fire")))
			}
			w.RunAll("worker1", ncn.OpDisarm, ncn.OpPowerOn)
			w.RunAll("master1", op)
			require.False(t, w.IsCordoned("master1"))
			require.Empty(t, w.Disruptions())
		})
	}
}

func TestDrainWithoutAJournalCanBeUndone(t *testing.T) {
	rig.PlayDisruptions(t, "worker", rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
		w.Site.Journal = nil
		require.NoError(t, ncn.Drain(t.Context(), w.Site.Host("worker1")))
		require.NoError(t, w.Reboot("worker1"))
		require.False(t, w.TakesPods("worker1"))
		require.NoError(t, ncn.Uncordon(t.Context(), w.Site.Host("worker1")))
		require.True(t, w.TakesPods("worker1"))
	})
}

func TestDeadlineWithoutAJournalDoesNotLockAllMasters(t *testing.T) {
	for _, next := range []string{"master2", "master3"} {
		rig.PlayDisruptions(t, next, rig.PlainLayout(), func(t *testing.T, w *rig.Fixture) {
			w.Site.Journal = nil
			short, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			require.Error(t, ncn.Reboot(short, w.Site.Host("master2")))
			w.Wait(time.Hour)
			require.Equal(t, ncn.LockInterrupted, w.Disruptions()[0].State)
			require.NoError(t, w.Reboot(next))
			require.False(t, w.IsCordoned("master2"))
		})
	}
}
