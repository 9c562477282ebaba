package disruptions_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// The limits of a cluster do not depend on how its work is divided into jobs (I22).

func oneAtATime() rollout.Policy {
	return rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 1}}
}

func TestParallelOperationsKeepTheDefaultLimit(t *testing.T) {
	workers := workerNames(5)
	for name, call := range map[string]rig.Operation{"reboot": ncn.Reboot, "rebuild": ncn.Rebuild} {
		rig.Subtest(t, name, withWorkers(len(workers)), func(t *testing.T, f *rig.Fixture) {
			ends := make(chan string, len(workers))

			mostDown := f.MostDown(workers, func() {
				require.NoError(t, callEach(workers, time.Second, func(node string) error {
					defer func() { ends <- node }()
					return call(t.Context(), f.Site.Host(node), ncn.Worker)
				}))
			})

			require.Equal(t, 1, mostDown)
			for _, node := range workers {
				require.Equal(t, node, <-ends, "the order of arrival")
			}
			require.Empty(t, f.MaintenanceLocks())
		})
	}
}

func TestLimitsOfTheSiteCountAllJournals(t *testing.T) {
	workers := workerNames(4)
	tests := map[string]struct {
		limits ncn.Limits
		want   int
	}{
		"total":              {limits: ncn.Limits{MaxUnavailable: 2}, want: 2},
		"zone":               {limits: ncn.Limits{MaxUnavailable: 3, MaxPerGroup: 1}, want: 2},
		"one worker is left": {limits: ncn.Limits{MaxUnavailable: 9}, want: 3},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, withWorkers(len(workers)), func(t *testing.T, f *rig.Fixture) {
			f.Site.Limits = tt.limits
			for i, node := range workers {
				f.Kubernetes().ChangeNode(node, func(n *kube.Node) {
					n.Labels = map[string]string{"topology.kubernetes.io/zone": strconv.Itoa(i / 2)}
				})
			}

			mostDown := f.MostDown(workers, func() {
				require.NoError(t, callEach(workers, allAtOnce, func(node string) error {
					return ncn.Reboot(t.Context(), f.SiteWithOtherJournal().Host(node))
				}))
			})

			require.Equal(t, tt.want, mostDown)
		})
	}
}

func TestJobsOfOneWindowShareMaxUnavailable(t *testing.T) {
	workers := workerNames(4)
	rig.Run(t, withWorkers(len(workers)), func(t *testing.T, f *rig.Fixture) {
		policy := oneAtATime()
		policy.Windows = []rollout.Window{{Start: "00:20", End: "05:00"}}
		addLatency(f)

		mostDown := f.MostDown(workers, func() {
			require.NoError(t, callEach(workers, 127*time.Second, func(node string) error {
				return f.RebootWith(policy, node)
			}))
		})

		require.Equal(t, 1, mostDown)
	})
}

func TestPolicyCountsLocksTogetherWithOtherDisruptions(t *testing.T) {
	workers := workerNames(5)
	rig.Run(t, withWorkers(len(workers)), func(t *testing.T, f *rig.Fixture) {
		f.Kubernetes().Cordon("worker5", "operator")
		policy := rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}}

		mostDown := f.MostDown(workers, func() {
			reboot := func(node string) error { return f.RebootWith(policy, node) }
			require.NoError(t, callEach(workers[:3], allAtOnce, reboot))
		})

		require.Equal(t, 1, mostDown)
	})
}

func TestJobWithoutAPolicyHasTheLimitOfTheSite(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.Site.Limits = ncn.Limits{MaxUnavailable: 2, DisruptionDeadline: time.Minute}
		f.Kubernetes().Cordon("worker3", "operator")

		require.NoError(t, f.Run(ncn.OpReboot, "worker1", "worker2"))
	})
}

func TestWaitingCallerSeesForWhomItWaits(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		ended := make(chan error)
		go func() {
			ended <- callEach([]string{"worker1", "worker2"}, time.Second, func(node string) error {
				return f.Reboot(node, ncn.WithID("for-"+node))
			})
		}()
		f.Wait(time.Minute)

		status, err := f.Jobs().Get(t.Context(), "for-worker2", job.WithOverview)
		locks := f.MaintenanceLocks()
		require.NoError(t, errors.Join(err, <-ended))

		shown, err := json.Marshal(status)
		require.NoError(t, err)
		require.Contains(t, string(shown), "for-worker1")
		require.Len(t, locks, 2)
		require.Equal(t, ncn.LockRunning, locks[0].State)
		require.Equal(t, f.Site.Actor, locks[0].Actor)
		require.Contains(t, locks[0].Checks, "healthy")
		require.Equal(t, ncn.LockWaiting, locks[1].State)
	})
}

func TestTaintedWorkerIsNoSpare(t *testing.T) {
	workers := workerNames(4)
	rig.Run(t, withWorkers(len(workers)), func(t *testing.T, f *rig.Fixture) {
		f.Site.Limits.MaxUnavailable = 3
		f.Kubernetes().ChangeNode("worker4", func(n *kube.Node) {
			n.Taints = append(n.Taints, kube.Taint{Key: "example.com/gpu", Effect: "NoSchedule"})
		})

		mostDown := f.MostDown(workers, func() {
			require.NoError(t, callEach(workers[:3], time.Second, func(node string) error { return f.Reboot(node) }))
		})

		require.Equal(t, 2, mostDown)
	})
}

func TestNextNodeCheckHoldsBackOtherJobs(t *testing.T) {
	for name, gap := range map[string]time.Duration{"waiting": time.Minute, "failed": time.Hour} {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			f.AddFailingCheck(ncn.NextNode, "worker1")
			boot := f.Machine("worker2").BootID()
			policy := oneAtATime()
			policy.DisruptionDeadline = lifecycle.Duration(20 * time.Minute)

			require.Error(t, callEach([]string{"worker1", "worker2"}, gap, func(node string) error {
				return f.RebootWith(policy, node)
			}))

			require.Equal(t, boot, f.Machine("worker2").BootID())
			require.True(t, f.TakesPods("worker1"))
		})
	}
}

func TestNodeOfAnOpenRunIsLeftAloneByAnotherJournal(t *testing.T) {
	forcedUnlock := func(ctx context.Context, h ncn.Host, _ ...ncn.Option) error {
		return ncn.Unlock(ctx, h, ncn.Force("it looks dead"))
	}
	tests := map[string]struct {
		call         rig.Operation
		wantConflict bool
	}{
		"reboot":      {call: ncn.Reboot},
		"rebuild":     {call: ncn.Rebuild},
		"power cycle": {call: ncn.PowerCycle},
		"uncordon":    {call: ncn.Uncordon},
		"unlock":      {call: forcedUnlock, wantConflict: true},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			var writes int // by the second caller, while the action is running
			second := make(chan error, 1)
			other := f.Cluster.Site()
			f.Site = f.SiteWithOtherJournal()
			flash := f.AddAction("flash", ncn.Drained, func(context.Context, ncn.Task) error {
				before := len(f.Calls())
				go func() { second <- tt.call(t.Context(), other.Host(rig.Worker), ncn.Worker) }()
				f.Wait(9 * time.Minute)
				writes = len(f.Calls()) - before
				return nil
			})

			first := ncn.Maintain(t.Context(), f.Site.Host(rig.Worker), flash)

			err := <-second
			require.Equal(t, tt.wantConflict, errors.Is(err, lifecycle.Conflict), "%v", err)
			require.NoError(t, first)
			require.Zero(t, writes)
		})
	}
}

func TestDisplacedOwnerChangesNothingMore(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		other := f.SiteWithOtherJournal()
		api := &cutOffKube{API: f.Site.Kube}
		f.Site.Kube = api
		var inherited error
		var writes int
		f.After("taint", func() {
			api.isCut.Store(true)
			inherited = ncn.Reboot(t.Context(), other.Host("worker1"))
			api.isCut.Store(false)
			writes = len(f.Calls())
		})

		require.ErrorIs(t, f.Reboot("worker1"), lifecycle.Conflict)

		require.NoError(t, inherited)
		require.Len(t, f.Calls(), writes)
		require.True(t, f.TakesPods("worker1"))
		require.Empty(t, f.MaintenanceLocks())
	})
}

// detachedRunner is like SSH: the script of an action continues when the caller stops waiting.
type detachedRunner struct{ lifecycle.Runner }

func (d detachedRunner) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	if !strings.HasPrefix(cmd.Name, "action.") {
		return d.Runner.Run(ctx, node, cmd)
	}

	ended := make(chan error, 1)
	go func() {
		_, err := d.Runner.Run(context.WithoutCancel(ctx), node, cmd)
		ended <- err
	}()
	select {
	case err := <-ended:
		return lifecycle.Result{}, err
	case <-ctx.Done():
		return lifecycle.Result{}, lifecycle.Unknown.Errorf("the command may still run: %w", ctx.Err())
	}
}

func TestScriptThatStillRunsKeepsItsReservation(t *testing.T) {
	for _, phase := range []ncn.Phase{ncn.BeforeDisruption, ncn.Drained} {
		for node, peer := range rig.PairOfEachRole() {
			rig.Subtest(t, string(phase)+" "+node, rig.LayoutWith(node), func(t *testing.T, f *rig.Fixture) {
				f.Site.Exec = detachedRunner{f.Site.Exec}
				script := ncn.Script{Run: "dnf -y upgrade && systemctl reboot", Timeout: time.Minute}
				f.Site.Actions = []ncn.Action{{Name: "patch", Phase: phase, Applies: ncn.Always, Do: script}}
				var starts atomic.Int32
				f.HandleCommand("action.patch", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
					starts.Add(1)
					<-t.Context().Done()
					return nil
				})
				f.Spec.Policy.DisruptionDeadline = lifecycle.Duration(5 * time.Minute)
				f.Spec.Policy.Budget.Total.Count = 1

				require.Error(t, f.Run(ncn.OpMaintain, node, peer))

				require.ErrorAs(t, ncn.Maintain(t.Context(), f.Site.Host(peer)), new(*ncn.DisruptionLimitError))
				require.EqualValues(t, 1, starts.Load())
			})
		}
	}
}

func TestFlowOfTheSpecificationLeavesTheLockTableEmpty(t *testing.T) {
	tests := map[string]struct{ locks, unlocks ncn.Op }{
		rig.Worker:      {locks: ncn.OpWipe, unlocks: ncn.OpPostRebuildKube},
		rig.Master:      {locks: ncn.OpPrepareEtcd, unlocks: ncn.OpPostRebuildKube},
		rig.StorageNode: {locks: ncn.OpWipe, unlocks: ncn.OpPostRebuild},
	}

	for node, tt := range tests {
		rig.Subtest(t, node, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
			wantLock := false
			for _, op := range f.RebuildOperations(node) {
				f.RunAll(node, op)

				switch op {
				case tt.locks:
					wantLock = true
				case tt.unlocks:
					wantLock = false
				}
				require.Equal(t, wantLock, len(f.MaintenanceLocks()) > 0, op)
			}

			require.False(t, f.IsCordoned(node))
		})
	}
}
