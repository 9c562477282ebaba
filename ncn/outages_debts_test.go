package ncn_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// What a node owes belongs to the node: not to a cordon, a job or a journal (I20).

func TestUnfinishedActionIsOwedByEveryNode(t *testing.T) {
	for name, tt := range map[string]struct {
		node   string
		before func(*outageWorld)
	}{
		"own cordon":         {aWorker, func(*outageWorld) {}},
		"storage node":       {aStorage, func(*outageWorld) {}},
		"cordon of a person": {aWorker, func(w *outageWorld) { w.Kubernetes().Cordon(aWorker, "operator") }},
		"cordon of a drain":  {aWorker, func(w *outageWorld) { w.runAll(aWorker, ncn.OpDrain) }},
	} {
		playOutages(t, name, smallestCSM(), func(t *testing.T, w *outageWorld) {
			tt.before(w)
			w.breakFirmware(tt.node)
			for _, site := range []*ncn.Site{w.site, w.elsewhere()} {
				for _, call := range []verb{ncn.Reboot, ncn.Rebuild, ncn.Wipe, ncn.PowerCycle, ncn.Release} {
					require.ErrorIs(t, call(t.Context(), site.Host(tt.node), ncn.AnyRole), lifecycle.Precondition)
				}
			}
			require.Equal(t, []string{"flash"}, w.outages()[0].Actions)
			require.NoError(t, w.reboot(tt.node, ncn.Waive("flash", "flashed by hand")))
			require.Empty(t, w.outages())
		})
	}
}

func TestFailedCheckOutlastsTheCordonOfSomebodyElse(t *testing.T) {
	for _, step := range []string{"boot", "untaint", "release"} {
		playOutages(t, step, plainLayout(), func(t *testing.T, w *outageWorld) {
			repair := w.addFailingCheck(ncn.Return, "worker2")
			w.Kubernetes().Cordon("worker2", "operator")
			tookPods := make(chan bool, 1)
			w.after(step, func() {
				w.Kubernetes().Uncordon("worker2")
				time.AfterFunc(6*time.Second, func() { tookPods <- !w.isCordoned("worker2") && w.takesPods("worker2") })
			})
			require.Error(t, w.reboot("worker2"))
			require.False(t, <-tookPods)
			require.False(t, w.takesPods("worker2"))

			repair()
			w.runAll("worker2", ncn.OpRelease)
			require.True(t, w.takesPods("worker2"))
		})
	}
}

func TestBootedActionRunsAgainAfterARestartByHand(t *testing.T) {
	for _, op := range []ncn.Op{ncn.OpReboot, ncn.OpMaintain, ncn.OpRebuild} {
		for _, end := range []string{"failed", "interrupted"} {
			playOutages(t, string(op)+" "+end, plainLayout(), func(t *testing.T, w *outageWorld) {
				m, tuned := w.Machine("worker2"), ""
				w.addAction(
					"tune",
					ncn.Booted,
					func(context.Context, ncn.Task) error { tuned = m.BootID(); return nil },
				)
				w.spec.Actions = []ncn.Use{{Name: "tune"}}
				call := func(ctx context.Context) error { return w.jobs().Run(ctx, w.newSpec(op, "worker2"), job.WithID("j")) }
				repair := w.addFailingCheck(ncn.Return, "worker2")
				ctx, interrupt := context.WithCancel(t.Context())
				defer interrupt()
				if end == "interrupted" {
					w.after("action-tune", interrupt)
				}
				require.Error(t, call(ctx))
				m.Reboot()
				w.wait(time.Hour)
				repair()

				require.ErrorIs(t, ncn.Release(t.Context(), w.elsewhere().Host("worker2")), lifecycle.Precondition)
				if end == "interrupted" {
					require.Error(t, call(t.Context()))
					require.False(t, w.takesPods("worker2"))
				}
				require.NoError(t, call(t.Context()))
				require.Equal(t, m.BootID(), tuned)
			})
		}
	}
}

func TestEntryHealsOnceItsChecksPass(t *testing.T) {
	for _, before := range []ncn.Moment{ncn.Return, ncn.NextNode} {
		playEachRole(t, func(t *testing.T, w *outageWorld, node, peer string) {
			withoutCheck := w.elsewhere()
			repair := w.addFailingCheck(before, node)
			require.Error(t, w.reboot(node, ncn.WithID("first")))

			began := time.Now()
			var refusal *ncn.OutageLimitError
			require.ErrorAs(t, w.reboot(peer, ncn.WithID("second")), &refusal)
			require.Less(t, time.Since(began), time.Minute)
			require.Equal(t, node, refusal.Entries[0].Node)
			require.ErrorIs(t, ncn.MayGoDown(t.Context(), w.site.Host(peer)), lifecycle.Precondition)

			repair()
			if node == "worker1" {
				require.NoError(t, ncn.MayGoDown(t.Context(), w.site.Host(peer)))
			}
			require.ErrorAs(t, ncn.Reboot(t.Context(), withoutCheck.Host(peer)), &refusal)
			require.NoError(t, ncn.Reboot(t.Context(), w.elsewhere().Host(peer)))
			require.False(t, w.isCordoned(node))
			require.Empty(t, w.outages())
			require.NoError(t, w.reboot(node, ncn.WithID("first")))
		})
	}
}

func TestForcedReleaseEndsTheEntryAndKeepsTheCordon(t *testing.T) {
	playOutages(t, "in the inventory", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.breakFirmware("worker1")
		require.NoError(t, ncn.Release(t.Context(), w.elsewhere().Host("worker1"), ncn.Force("ticket 7")))
		require.Empty(t, w.outages())
		require.NoError(t, w.reboot("worker2"))
		require.False(t, w.takesPods("worker1"))
		w.runAll("worker1", ncn.OpUncordon)
		require.True(t, w.takesPods("worker1"))
	})
	playOutages(t, "removed from the inventory", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.breakFirmware("worker1")
		w.site.Inventory = lifecycle.StaticInventory{}
		require.NoError(t, ncn.Release(t.Context(), w.site.Host("worker1"), ncn.Force("scrapped")))
		require.Empty(t, w.outages())
	})
}

func TestSkippedWorkerKeepsItsDebtsAndIsOutForOtherReasons(t *testing.T) {
	playOutages(t, "maintain", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.breakFirmware("worker1")
		require.NoError(t, w.jobs().Skip(t.Context(), "flash", "worker1", "broken"))
		require.NoError(t, w.reboot("worker2"))
		require.Equal(t, ncn.OutageSkipped, w.outages()[0].State)
		require.ErrorIs(t, w.reboot("worker1"), lifecycle.Precondition)

		policy := oneAtATime()
		policy.OutageDeadline = time.Minute
		require.ErrorIs(t, w.rebootWith(policy, "worker3"), lifecycle.Precondition)
		w.Machine("worker1").PowerOff()
		require.NoError(t, w.Kube().DeleteNode(t.Context(), "worker1", ""))
		require.NoError(t, w.rebootWith(policy, "worker3"))
	})
}

func TestDeletedRecordReturnsNoFailedNode(t *testing.T) {
	playOutages(t, "failed", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.breakFirmware("worker1")
		w.deleteRecord()
		for range 2 {
			for _, op := range []ncn.Op{ncn.OpUncordon, ncn.OpRelease, ncn.OpReboot, ncn.OpRebuild} {
				require.ErrorIs(t, w.run(op, "worker1"), lifecycle.Precondition, op)
			}
			w.Kubernetes().Uncordon("worker1")
			require.False(t, w.takesPods("worker1"))
		}
		w.site.Actions[0].Do = ncn.Func(func(context.Context, ncn.Task) error { return nil })
		require.NoError(
			t,
			ncn.Maintain(t.Context(), w.site.Host("worker1"), ncn.WithAction("flash", nil), ncn.WithID("flash")),
		)
		require.True(t, w.takesPods("worker1"))
	})
	playOutages(t, "running", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.addFailingCheck(ncn.Return, "worker1")
		w.after("power-off", w.deleteRecord)
		require.Error(t, w.reboot("worker1"))
		require.Contains(t, w.outages()[0].Checks, "sensor")
	})
}

func TestDamagedRecordRefusesOutagesButNotRepairs(t *testing.T) {
	for name, repair := range map[string]func(*outageWorld) error{
		"reboot": func(w *outageWorld) error { return w.reboot(aWorker) },
		"rebuild": func(w *outageWorld) error {
			return ncn.Rebuild(w.t.Context(), w.site.Host(aWorker), ncn.Worker, ncn.Unreachable())
		},
	} {
		playOutages(t, name, smallestCSM(), func(t *testing.T, w *outageWorld) {
			w.runAll(aWorker, ncn.OpPowerOn) // creates the record
			w.damageRecord()
			require.ErrorIs(t, w.reboot(aWorker), lifecycle.Precondition)
			w.runAll(aWorker, ncn.OpBackup)
			w.Machine(aWorker).PowerOff()
			w.wait(2 * time.Minute)
			require.NoError(t, repair(w))
			require.True(t, w.takesPods(aWorker))
		})
	}
}

func TestTwoDeadNodesCanBeRebooted(t *testing.T) {
	playOutages(
		t,
		"beside a failed one",
		fakes.Layout{Kubeadm: true, Masters: 1, Workers: 4},
		func(t *testing.T, w *outageWorld) {
			w.breakFirmware("worker3")
			w.Machine("worker1").PowerOff()
			w.Machine("worker2").PowerOff()
			w.wait(2 * time.Minute)
			require.NoError(t, w.run(ncn.OpReboot, "worker1", "worker2"))
		},
	)
}

func TestTwoFailedNodesCanBeRepairedInTurn(t *testing.T) {
	playOutages(t, "workers", plainLayout(), func(t *testing.T, w *outageWorld) {
		nodes := []string{"worker1", "worker2"}
		repair := w.addFailingCheck(ncn.Return, nodes...)
		require.Error(t, w.rebootWith(rollout.Policy{MaxConcurrent: 2}, nodes...))
		repair()
		require.Equal(t, 1, w.mostDown(nodes, func() {
			require.NoError(t, callEach(nodes, 0, func(node string) error { return w.reboot(node) }))
		}))
		require.Empty(t, w.outages())
	})
}

func TestTwoCordonedMastersCanBeRepaired(t *testing.T) {
	playOutages(t, "reboot", plainLayout(), func(t *testing.T, w *outageWorld) {
		nodes := []string{"master2", "master3"}
		w.Kubernetes().Cordon("master2", "operator")
		w.Kubernetes().Cordon("master3", "operator")
		require.ErrorIs(t, w.reboot("master1"), lifecycle.Precondition)
		require.Equal(t, 1, w.mostDown(nodes, func() {
			require.NoError(t, callEach(nodes, 0, func(node string) error { return w.reboot(node) }))
		}))
	})
}

func TestOnlyMasterNeedsNoRecordWhileItIsDown(t *testing.T) {
	layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2, Boot: 10 * time.Minute}
	playOutages(t, "beside a waiting verb", layout, func(t *testing.T, w *outageWorld) {
		require.NoError(t, callEach([]string{"master1", "worker1"}, time.Second, func(node string) error {
			return w.reboot(node)
		}))
		require.Empty(t, w.outages())
	})
	for _, op := range []ncn.Op{ncn.OpPowerOn, ncn.OpReboot} {
		playOutages(t, string(op), layout, func(t *testing.T, w *outageWorld) {
			for _, node := range []string{"master1", "worker1"} {
				require.NoError(t, ncn.PowerOff(t.Context(), w.site.Host(node), ncn.Force("fire")))
			}
			w.runAll("worker1", ncn.OpDisarm, ncn.OpPowerOn)
			w.runAll("master1", op)
			require.False(t, w.isCordoned("master1"))
			require.Empty(t, w.outages())
		})
	}
}

func TestDrainWithoutAJournalCanBeUndone(t *testing.T) {
	playOutages(t, "worker", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.site.Journal = nil
		require.NoError(t, ncn.Drain(t.Context(), w.site.Host("worker1")))
		require.NoError(t, w.reboot("worker1"))
		require.False(t, w.takesPods("worker1"))
		require.NoError(t, ncn.Uncordon(t.Context(), w.site.Host("worker1")))
		require.True(t, w.takesPods("worker1"))
	})
}

func TestDeadlineWithoutAJournalDoesNotLockAllMasters(t *testing.T) {
	for _, next := range []string{"master2", "master3"} {
		playOutages(t, next, plainLayout(), func(t *testing.T, w *outageWorld) {
			w.site.Journal = nil
			short, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			require.Error(t, ncn.Reboot(short, w.site.Host("master2")))
			w.wait(time.Hour)
			require.Equal(t, ncn.OutageInterrupted, w.outages()[0].State)
			require.NoError(t, w.reboot(next))
			require.False(t, w.isCordoned("master2"))
		})
	}
}
