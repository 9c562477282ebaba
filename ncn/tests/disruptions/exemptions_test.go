package disruptions_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// Neither a drained node nor a NotReady one is exempt from the limit (I22).

func drain(w *rig.Fixture, node string, opts ...ncn.Option) error {
	return ncn.Drain(w.T.Context(), w.Site.Host(node), opts...)
}

func stopKubelets(w *rig.Fixture, nodes ...string) {
	for _, node := range nodes {
		w.Kubernetes().StopKubelet(node)
	}
	w.Wait(6 * time.Minute)
}

func TestParallelDrainsKeepTheLimit(t *testing.T) {
	layout, workers := withWorkers(6)
	for name, limit := range map[string]int{"one": 1, "three": 3} {
		rig.PlayDisruptions(t, name, layout, func(t *testing.T, w *rig.Fixture) {
			w.Site.Limits.MaxUnavailable = limit

			err := callEach(workers[:5], 0, func(node string) error {
				return ncn.Drain(t.Context(), w.Elsewhere().Host(node))
			})

			refusal, isRefused := errors.AsType[*ncn.DisruptionLimitError](err)
			require.True(t, isRefused, err)
			require.Equal(t, "MaxUnavailable", refusal.Setting)
			out, err := w.Site.UnavailableNodes(t.Context())
			require.NoError(t, err)
			require.Len(t, out, limit)
		})
	}
}

func TestParallelDrainsTakeTurnsIfEachIsUncordoned(t *testing.T) {
	layout, workers := withWorkers(4)
	rig.PlayDisruptions(t, "drain", layout, func(t *testing.T, w *rig.Fixture) {
		require.NoError(t, callEach(workers, 0, func(node string) error {
			if err := drain(w, node); err != nil {
				return err
			}
			time.Sleep(time.Minute)
			if out, _ := w.Site.UnavailableNodes(t.Context()); len(out) != 1 {
				t.Errorf("unavailable beside %s: %v", node, out)
			}
			return ncn.Uncordon(t.Context(), w.Site.Host(node))
		}))
	})
}

func TestDrainedNodeCountsUntilItsCordonIsGone(t *testing.T) {
	layout, _ := withWorkers(4)
	uncordon := func(w *rig.Fixture) { w.RunAll("worker1", ncn.OpUncordon) }
	for name, end := range map[string]func(*rig.Fixture){
		"uncordon": uncordon,
		"kubectl":  func(w *rig.Fixture) { w.Kubernetes().Uncordon("worker1") },
		"deleted":  func(w *rig.Fixture) { w.Machine("worker1").Crash(); w.Kubernetes().RemoveNode("worker1") },
		"rebuild":  func(w *rig.Fixture) { w.RunAll("worker1", ncn.OpRebuild) },
		"cordoned again by an operator": func(w *rig.Fixture) {
			uncordon(w)
			w.Kubernetes().Cordon("worker1", "operator")
		},
	} {
		rig.PlayDisruptions(t, name, layout, func(t *testing.T, w *rig.Fixture) {
			require.NoError(t, drain(w, "worker1"))
			require.NoError(t, w.Reboot("worker1"), "keeps the cordon")
			preview, _ := w.Jobs().Preview(t.Context(), w.NewSpec(ncn.OpReboot, "worker2"))
			require.NotNil(t, ncn.PreviewDetailsOf(preview).Nodes[0].Blocked)
			require.ErrorAs(t, w.Reboot("worker2"), new(*ncn.DisruptionLimitError))

			end(w)

			preview, err := w.Jobs().Preview(t.Context(), w.NewSpec(ncn.OpReboot, "worker2"))
			require.NoError(t, err)
			require.Nil(t, ncn.PreviewDetailsOf(preview).Nodes[0].Blocked)
			require.NoError(t, w.Reboot("worker2"))
		})
	}
}

func TestDrainOfACordonedNodeCounts(t *testing.T) {
	layout, _ := withWorkers(4)
	rig.PlayDisruptions(t, "drain", layout, func(t *testing.T, w *rig.Fixture) {
		w.Kubernetes().Cordon("worker1", "operator")
		require.NoError(t, drain(w, "worker1"))

		require.ErrorAs(t, drain(w, "worker2"), new(*ncn.DisruptionLimitError))

		w.Kubernetes().Uncordon("worker1")
		require.NoError(t, drain(w, "worker2"))
	})
}

func TestDrainedNodeNeedsNoFurtherSlot(t *testing.T) {
	layout, _ := withWorkers(4)
	two := ncn.Spec{Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}}}
	for name, occupy := range map[string]func(*rig.Fixture){
		"beside a drained node": func(w *rig.Fixture) { require.NoError(w.T, drain(w, "worker2", two)) },
		"beside a failed node": func(w *rig.Fixture) {
			w.AddFailingCheck(ncn.Return, "worker2")
			require.ErrorAs(w.T, w.Reboot("worker2", two), new(*ncn.CheckError))
		},
		"beside a long job": func(w *rig.Fixture) {
			hang := w.AddAction("hang", ncn.Drained, func(ctx context.Context, _ ncn.Task) error {
				<-ctx.Done()
				return ctx.Err()
			})
			go func() { _ = ncn.Maintain(w.T.Context(), w.Site.Host("worker2"), hang, two) }()
			w.Wait(time.Minute)
		},
	} {
		rig.PlayDisruptions(t, name, layout, func(t *testing.T, w *rig.Fixture) {
			w.Site.Limits.DisruptionDeadline = time.Minute
			require.NoError(t, drain(w, "worker1"))
			occupy(w)

			require.NoError(t, w.Reboot("worker1"))
			require.NoError(t, w.RebootWith(oneAtATime(), "worker1"))
			require.True(t, w.IsCordoned("worker1"))
		})
	}
}

func TestDrainedNodeDoesNotBlockARepair(t *testing.T) {
	layout, _ := withWorkers(2)
	crash := func(w *rig.Fixture, node string) {
		w.Machine(node).Crash()
		w.Wait(6 * time.Minute)
	}
	stop := func(w *rig.Fixture, node string) { stopKubelets(w, node) }
	for name, tt := range map[string]struct {
		drained, broken string
		breakNode       func(*rig.Fixture, string)
	}{
		"NotReady worker":             {"worker1", "worker2", stop},
		"dead worker":                 {"worker1", "worker2", crash},
		"NotReady master":             {"worker1", "master2", stop},
		"dead master beside a master": {"master1", "master2", crash},
	} {
		rig.PlayDisruptions(t, name, layout, func(t *testing.T, w *rig.Fixture) {
			require.NoError(t, drain(w, tt.drained))
			tt.breakNode(w, tt.broken)

			require.NoError(t, w.Reboot(tt.broken))
		})
	}
}

func TestWorkersThatAreOnlyNotReadyTakeTurns(t *testing.T) {
	layout, workers := withWorkers(4)
	for name, call := range map[string]rig.Operation{"reboot": ncn.Reboot, "rebuild": ncn.Rebuild} {
		rig.PlayDisruptions(t, name, layout, func(t *testing.T, w *rig.Fixture) {
			stopKubelets(w, workers...)

			require.Equal(t, 1, w.MostDown(workers, func() {
				require.NoError(t, callEach(workers, 0, func(node string) error {
					return call(t.Context(), w.Site.Host(node), ncn.Worker)
				}))
			}))
		})
	}
}

func TestNotReadyWorkersAreWipedOneAtATime(t *testing.T) {
	rig.PlayDisruptions(
		t,
		"wipe",
		fakes.Layout{Masters: 3, Workers: 5, Storage: 3},
		func(t *testing.T, w *rig.Fixture) {
			for _, node := range []string{"ncn-w001", "ncn-w002"} { // no pod can end without a kubelet
				require.NoError(t, kube.Drain(t.Context(), w.Kube(), node))
			}
			stopKubelets(w, "ncn-w001", "ncn-w002")
			w.RunAll("ncn-w001", ncn.OpDrain)
			w.RunAll("ncn-w002", ncn.OpDrain)
			w.RunAll("ncn-w001", ncn.OpWipe)

			require.ErrorAs(t, w.Run(ncn.OpWipe, "ncn-w002"), new(*ncn.DisruptionLimitError))
		},
	)
}

func TestFailedRepairDoesNotBlockANotReadyWorker(t *testing.T) {
	layout, _ := withWorkers(4)
	rig.PlayDisruptions(t, "reboot", layout, func(t *testing.T, w *rig.Fixture) {
		stopKubelets(w, "worker1", "worker2")
		w.AddFailingCheck(ncn.Return, "worker1")
		require.Error(t, w.Reboot("worker1"))

		require.NoError(t, w.Reboot("worker2"))

		require.ErrorIs(t, w.Reboot("worker3"), lifecycle.Precondition, "a healthy node")
	})
}

func TestBriefAPIOutageDoesNotCostANotReadyWorkerItsRepair(t *testing.T) {
	layout, _ := withWorkers(4)
	rig.PlayDisruptions(t, "reboot", layout, func(t *testing.T, w *rig.Fixture) {
		require.NoError(t, drain(w, "worker1"))
		stopKubelets(w, "worker2")
		began := time.Now()
		w.OnCall(func(call fakes.Call) error {
			if strings.HasPrefix(string(call.Op), "kube.") && time.Since(began) < 30*time.Second {
				return lifecycle.Unavailable.Errorf("connection refused")
			}
			return nil
		}, nil)

		require.NoError(t, w.Reboot("worker2"))
	})
}

func TestPolicyWithoutEffectChangesNothing(t *testing.T) {
	layout, _ := withWorkers(4)
	for name, tt := range map[string]struct {
		policy  rollout.Policy
		reboots bool
	}{
		"none":           {rollout.Policy{}, true},
		"MaxConcurrent":  {rollout.Policy{MaxConcurrent: 1}, true},
		"NotBefore":      {rollout.Policy{NotBefore: time.Unix(1, 0)}, true},
		"Canary":         {rollout.Policy{Canary: 1}, true},
		"MaxUnavailable": {oneAtATime(), false},
	} {
		rig.PlayDisruptions(t, name, layout, func(t *testing.T, w *rig.Fixture) {
			w.Site.Limits.DisruptionDeadline = time.Minute
			w.Kubernetes().Cordon("worker4", "operator")

			err := w.RebootWith(tt.policy, "worker1")

			require.Equal(t, tt.reboots, err == nil, err)
		})
	}
}

func TestJobOfDrainedNodesDoesNotDeferThem(t *testing.T) {
	layout, workers := withWorkers(4)
	rig.PlayDisruptions(t, "reboot", layout, func(t *testing.T, w *rig.Fixture) {
		w.Site.Limits.MaxUnavailable = 2
		for _, op := range []ncn.Op{ncn.OpDrain, ncn.OpDrain, ncn.OpReboot} {
			require.NoError(t, w.Run(op, workers[:2]...), op)
		}

		w.RunAll("worker2", ncn.OpUncordon)
		require.ErrorIs(t, w.Run(ncn.OpReboot, workers[:2]...), lifecycle.Deferred, "beside a node in service")
	})
}

func TestPreviewCountsNodesAsTheJobLeavesThem(t *testing.T) {
	layout, workers := withWorkers(4)
	for op, succeeds := range map[ncn.Op]bool{ncn.OpReboot: true, ncn.OpDrain: false} {
		rig.PlayDisruptions(t, string(op), layout, func(t *testing.T, w *rig.Fixture) {
			w.Site.Limits.DisruptionDeadline = time.Minute
			if op == ncn.OpReboot {
				stopKubelets(w, "worker2")
			}

			preview, err := w.Jobs().Preview(t.Context(), w.NewSpec(op, workers[:3]...))

			require.NoError(t, err)
			require.Equal(t, succeeds, preview.Err() == nil, preview.Err())
			require.Equal(t, succeeds, w.Run(op, workers[:3]...) == nil)
		})
	}
}
