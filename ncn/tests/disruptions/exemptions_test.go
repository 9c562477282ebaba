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

func drain(f *rig.Fixture, node string, opts ...ncn.Option) error {
	return ncn.Drain(f.T.Context(), f.Site.Host(node), opts...)
}

// stopKubelets stops the kubelets, and waits until their nodes are NotReady.
func stopKubelets(f *rig.Fixture, nodes ...string) {
	for _, node := range nodes {
		f.Kubernetes().StopKubelet(node)
	}
	f.Wait(6 * time.Minute)
}

func TestParallelDrainsKeepTheLimit(t *testing.T) {
	workers := workerNames(6)
	for name, limit := range map[string]int{"one": 1, "three": 3} {
		rig.Subtest(t, name, withWorkers(len(workers)), func(t *testing.T, f *rig.Fixture) {
			f.Site.Limits.MaxUnavailable = limit

			err := callEach(workers[:5], allAtOnce, func(node string) error {
				return ncn.Drain(t.Context(), f.SiteWithOtherJournal().Host(node))
			})

			refusal, isRefused := errors.AsType[*ncn.DisruptionLimitError](err)
			require.True(t, isRefused, err)
			require.Equal(t, "MaxUnavailable", refusal.Setting)
			out, err := f.Site.UnavailableNodes(t.Context())
			require.NoError(t, err)
			require.Len(t, out, limit)
		})
	}
}

func TestParallelDrainsTakeTurnsIfEachIsUncordoned(t *testing.T) {
	workers := workerNames(4)
	rig.Run(t, withWorkers(len(workers)), func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, callEach(workers, allAtOnce, func(node string) error {
			if err := drain(f, node); err != nil {
				return err
			}
			time.Sleep(time.Minute) // long enough for another drain to start
			if out, _ := f.Site.UnavailableNodes(t.Context()); len(out) != 1 {
				t.Errorf("unavailable beside %s: %v", node, out)
			}
			return ncn.Uncordon(t.Context(), f.Site.Host(node))
		}))
	})
}

func TestDrainedNodeCountsUntilItsCordonIsGone(t *testing.T) {
	uncordon := func(f *rig.Fixture) { f.RunAll("worker1", ncn.OpUncordon) }
	tests := map[string]func(*rig.Fixture){
		"uncordon": uncordon,
		"kubectl":  func(f *rig.Fixture) { f.Kubernetes().Uncordon("worker1") },
		"deleted":  func(f *rig.Fixture) { f.Machine("worker1").Crash(); f.Kubernetes().RemoveNode("worker1") },
		"rebuild":  func(f *rig.Fixture) { f.RunAll("worker1", ncn.OpRebuild) },
		"cordoned again by an operator": func(f *rig.Fixture) {
			uncordon(f)
			f.Kubernetes().Cordon("worker1", "operator")
		},
	}

	for name, end := range tests {
		rig.Subtest(t, name, withWorkers(4), func(t *testing.T, f *rig.Fixture) {
			require.NoError(t, drain(f, "worker1"))
			require.NoError(t, f.Reboot("worker1"), "keeps the cordon")
			preview, _ := f.Jobs().Preview(t.Context(), f.NewSpec(ncn.OpReboot, "worker2"))
			require.NotNil(t, ncn.PreviewDetailsOf(preview).Nodes[0].Blocked)
			require.ErrorAs(t, f.Reboot("worker2"), new(*ncn.DisruptionLimitError))

			end(f)

			preview, err := f.Jobs().Preview(t.Context(), f.NewSpec(ncn.OpReboot, "worker2"))
			require.NoError(t, err)
			require.Nil(t, ncn.PreviewDetailsOf(preview).Nodes[0].Blocked)
			require.NoError(t, f.Reboot("worker2"))
		})
	}
}

func TestDrainOfACordonedNodeCounts(t *testing.T) {
	rig.Run(t, withWorkers(4), func(t *testing.T, f *rig.Fixture) {
		f.Kubernetes().Cordon("worker1", "operator")
		require.NoError(t, drain(f, "worker1"))

		require.ErrorAs(t, drain(f, "worker2"), new(*ncn.DisruptionLimitError))

		f.Kubernetes().Uncordon("worker1")
		require.NoError(t, drain(f, "worker2"))
	})
}

func TestDrainedNodeNeedsNoFurtherSlot(t *testing.T) {
	two := ncn.Spec{Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}}}
	tests := map[string]func(*rig.Fixture){
		"beside a drained node": func(f *rig.Fixture) { require.NoError(f.T, drain(f, "worker2", two)) },
		"beside a failed node": func(f *rig.Fixture) {
			f.AddFailingCheck(ncn.Return, "worker2")
			require.ErrorAs(f.T, f.Reboot("worker2", two), new(*ncn.CheckError))
		},
		"beside a long job": func(f *rig.Fixture) {
			hang := f.AddAction("hang", ncn.Drained, func(ctx context.Context, _ ncn.Task) error {
				<-ctx.Done()
				return ctx.Err()
			})
			go func() { _ = ncn.Maintain(f.T.Context(), f.Site.Host("worker2"), hang, two) }()
			f.Wait(time.Minute)
		},
	}

	for name, occupy := range tests {
		rig.Subtest(t, name, withWorkers(4), func(t *testing.T, f *rig.Fixture) {
			f.Site.Limits.DisruptionDeadline = time.Minute
			require.NoError(t, drain(f, "worker1"))
			occupy(f)

			require.NoError(t, f.Reboot("worker1"))
			require.NoError(t, f.RebootWith(oneAtATime(), "worker1"))
			require.True(t, f.IsCordoned("worker1"))
		})
	}
}

func TestDrainedNodeDoesNotBlockARepair(t *testing.T) {
	crash := func(f *rig.Fixture, node string) {
		f.Machine(node).Crash()
		f.Wait(6 * time.Minute)
	}
	stop := func(f *rig.Fixture, node string) { stopKubelets(f, node) }
	tests := map[string]struct {
		drained, broken string
		breakNode       func(*rig.Fixture, string)
	}{
		"NotReady worker":             {drained: "worker1", broken: "worker2", breakNode: stop},
		"dead worker":                 {drained: "worker1", broken: "worker2", breakNode: crash},
		"NotReady master":             {drained: "worker1", broken: "master2", breakNode: stop},
		"dead master beside a master": {drained: "master1", broken: "master2", breakNode: crash},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, withWorkers(2), func(t *testing.T, f *rig.Fixture) {
			require.NoError(t, drain(f, tt.drained))
			tt.breakNode(f, tt.broken)

			require.NoError(t, f.Reboot(tt.broken))
		})
	}
}

func TestWorkersThatAreOnlyNotReadyTakeTurns(t *testing.T) {
	workers := workerNames(4)
	for name, call := range map[string]rig.Operation{"reboot": ncn.Reboot, "rebuild": ncn.Rebuild} {
		rig.Subtest(t, name, withWorkers(len(workers)), func(t *testing.T, f *rig.Fixture) {
			stopKubelets(f, workers...)

			mostDown := f.MostDown(workers, func() {
				require.NoError(t, callEach(workers, allAtOnce, func(node string) error {
					return call(t.Context(), f.Site.Host(node), ncn.Worker)
				}))
			})

			require.Equal(t, 1, mostDown)
		})
	}
}

func TestNotReadyWorkersAreWipedOneAtATime(t *testing.T) {
	layout := fakes.Layout{Masters: 3, Workers: 5, Storage: 3}
	rig.Run(t, layout, func(t *testing.T, f *rig.Fixture) {
		for _, node := range []string{"ncn-w001", "ncn-w002"} { // no pod can end without a kubelet
			require.NoError(t, kube.Drain(t.Context(), f.Kube(), node))
		}
		stopKubelets(f, "ncn-w001", "ncn-w002")
		f.RunAll("ncn-w001", ncn.OpDrain)
		f.RunAll("ncn-w002", ncn.OpDrain)
		f.RunAll("ncn-w001", ncn.OpWipe)

		require.ErrorAs(t, f.Run(ncn.OpWipe, "ncn-w002"), new(*ncn.DisruptionLimitError))
	})
}

func TestFailedRepairDoesNotBlockANotReadyWorker(t *testing.T) {
	rig.Run(t, withWorkers(4), func(t *testing.T, f *rig.Fixture) {
		stopKubelets(f, "worker1", "worker2")
		f.AddFailingCheck(ncn.Return, "worker1")
		rig.RequireFailedCheck(t, f.Reboot("worker1"), "sensor")

		require.NoError(t, f.Reboot("worker2"))

		require.ErrorIs(t, f.Reboot("worker3"), lifecycle.Precondition, "a healthy node")
	})
}

func TestBriefAPIOutageDoesNotPreventRepairingANotReadyWorker(t *testing.T) {
	rig.Run(t, withWorkers(4), func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, drain(f, "worker1"))
		stopKubelets(f, "worker2")
		began := time.Now()
		f.OnCall(func(call fakes.Call) error {
			if strings.HasPrefix(string(call.Op), "kube.") && time.Since(began) < 30*time.Second {
				return lifecycle.Unavailable.Errorf("connection refused")
			}
			return nil
		}, nil)

		require.NoError(t, f.Reboot("worker2"))
	})
}

func TestPolicyWithoutEffectChangesNothing(t *testing.T) {
	tests := map[string]struct {
		policy  rollout.Policy
		wantErr error
	}{
		"none":           {policy: rollout.Policy{}},
		"MaxConcurrent":  {policy: rollout.Policy{MaxConcurrent: 1}},
		"NotBefore":      {policy: rollout.Policy{NotBefore: time.Unix(1, 0)}},
		"Canary":         {policy: rollout.Policy{Canary: 1}},
		"MaxUnavailable": {policy: oneAtATime(), wantErr: lifecycle.Precondition},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, withWorkers(4), func(t *testing.T, f *rig.Fixture) {
			f.Site.Limits.DisruptionDeadline = time.Minute
			f.Kubernetes().Cordon("worker4", "operator")

			err := f.RebootWith(tt.policy, "worker1")

			require.ErrorIs(t, err, tt.wantErr)
		})
	}
}

func TestJobOfDrainedNodesDoesNotDeferThem(t *testing.T) {
	workers := workerNames(4)
	rig.Run(t, withWorkers(len(workers)), func(t *testing.T, f *rig.Fixture) {
		f.Site.Limits.MaxUnavailable = 2
		for _, op := range []ncn.Op{ncn.OpDrain, ncn.OpDrain, ncn.OpReboot} {
			require.NoError(t, f.Run(op, workers[:2]...), op)
		}

		f.RunAll("worker2", ncn.OpUncordon)
		require.ErrorIs(t, f.Run(ncn.OpReboot, workers[:2]...), lifecycle.Deferred, "beside a node in service")
	})
}

func TestPreviewCountsNodesAsTheJobLeavesThem(t *testing.T) {
	nodes := workerNames(3)

	rig.Subtest(t, "a reboot repairs a NotReady node", withWorkers(4), func(t *testing.T, f *rig.Fixture) {
		f.Site.Limits.DisruptionDeadline = time.Minute
		stopKubelets(f, "worker2")

		preview, err := f.Jobs().Preview(t.Context(), f.NewSpec(ncn.OpReboot, nodes...))

		require.NoError(t, err)
		require.NoError(t, preview.Err())
		require.NoError(t, f.Run(ncn.OpReboot, nodes...))
	})

	rig.Subtest(t, "a drain leaves its nodes unavailable", withWorkers(4), func(t *testing.T, f *rig.Fixture) {
		f.Site.Limits.DisruptionDeadline = time.Minute

		preview, err := f.Jobs().Preview(t.Context(), f.NewSpec(ncn.OpDrain, nodes...))

		require.NoError(t, err)
		require.Error(t, preview.Err())
		require.Error(t, f.Run(ncn.OpDrain, nodes...))
	})
}
