package ncn_test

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
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// The limits of a cluster do not depend on how its work is divided into jobs (I22).

func oneAtATime() rollout.Policy {
	return rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 1}}
}

func TestParallelVerbsKeepTheDefaultLimit(t *testing.T) {
	layout, workers := withWorkers(5)
	for name, call := range map[string]verb{"reboot": ncn.Reboot, "rebuild": ncn.Rebuild} {
		playOutages(t, name, layout, func(t *testing.T, w *outageWorld) {
			ends := make(chan string, len(workers))
			require.Equal(t, 1, w.mostDown(workers, func() {
				require.NoError(t, callEach(workers, time.Second, func(node string) error {
					defer func() { ends <- node }()
					return call(t.Context(), w.site.Host(node), ncn.Worker)
				}))
			}))
			for _, node := range workers {
				require.Equal(t, node, <-ends, "the order of arrival")
			}
			require.Empty(t, w.outages())
		})
	}
}

func TestLimitsOfTheSiteCountAllJournals(t *testing.T) {
	layout, workers := withWorkers(4)
	for name, tt := range map[string]struct {
		limits ncn.Limits
		want   int
	}{
		"total":              {ncn.Limits{MaxUnavailable: 2}, 2},
		"zone":               {ncn.Limits{MaxUnavailable: 3, MaxPerGroup: 1}, 2},
		"one worker is left": {ncn.Limits{MaxUnavailable: 9}, 3},
	} {
		playOutages(t, name, layout, func(t *testing.T, w *outageWorld) {
			w.site.Limits = tt.limits
			for i, node := range workers {
				w.Kubernetes().ChangeNode(node, func(n *kube.Node) {
					n.Labels = map[string]string{"topology.kubernetes.io/zone": strconv.Itoa(i / 2)}
				})
			}
			require.Equal(t, tt.want, w.mostDown(workers, func() {
				require.NoError(t, callEach(workers, 0, func(node string) error {
					return ncn.Reboot(t.Context(), w.elsewhere().Host(node))
				}))
			}))
		})
	}
}

func TestJobsOfOneWindowShareMaxUnavailable(t *testing.T) {
	layout, workers := withWorkers(4)
	playOutages(t, "reboot", layout, func(t *testing.T, w *outageWorld) {
		policy := oneAtATime()
		policy.Windows = []rollout.Window{{Start: "00:20", End: "05:00"}}
		w.OnCall(func(fakes.Call) error { time.Sleep(20 * time.Millisecond); return nil }, nil)
		require.Equal(t, 1, w.mostDown(workers, func() {
			require.NoError(t, callEach(workers, 127*time.Second, func(node string) error {
				return w.rebootWith(policy, node)
			}))
		}))
	})
}

func TestPolicyCountsEntriesTogetherWithOtherOutages(t *testing.T) {
	layout, workers := withWorkers(5)
	playOutages(t, "reboot", layout, func(t *testing.T, w *outageWorld) {
		w.Kubernetes().Cordon("worker5", "operator")
		policy := rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 2}}
		require.Equal(t, 1, w.mostDown(workers, func() {
			require.NoError(t, callEach(workers[:3], 0, func(node string) error { return w.rebootWith(policy, node) }))
		}))
	})
}

func TestJobWithoutAPolicyHasTheLimitOfTheSite(t *testing.T) {
	playOutages(t, "beside a cordon", plainLayout(), func(t *testing.T, w *outageWorld) {
		w.site.Limits = ncn.Limits{MaxUnavailable: 2, OutageDeadline: time.Minute}
		w.Kubernetes().Cordon("worker3", "operator")
		require.NoError(t, w.run(ncn.OpReboot, "worker1", "worker2"))
	})
}

func TestWaitingCallerSeesForWhomItWaits(t *testing.T) {
	playOutages(t, "reboot", plainLayout(), func(t *testing.T, w *outageWorld) {
		ended := make(chan error)
		go func() {
			ended <- callEach([]string{"worker1", "worker2"}, time.Second, func(node string) error {
				return w.reboot(node, ncn.WithID("for-"+node))
			})
		}()
		w.wait(time.Minute)
		status, err := w.jobs().Get(t.Context(), "for-worker2", job.WithOverview)
		entries := w.outages()
		require.NoError(t, errors.Join(err, <-ended))

		shown, err := json.Marshal(status)
		require.NoError(t, err)
		require.Contains(t, string(shown), "for-worker1")
		require.Len(t, entries, 2)
		require.Equal(t, ncn.OutageRunning, entries[0].State)
		require.Equal(t, w.site.Actor, entries[0].Actor)
		require.Contains(t, entries[0].Checks, "healthy")
		require.Equal(t, ncn.OutageWaiting, entries[1].State)
	})
}

func TestTaintedWorkerIsNoSpare(t *testing.T) {
	layout, workers := withWorkers(4)
	playOutages(t, "reboot", layout, func(t *testing.T, w *outageWorld) {
		w.site.Limits.MaxUnavailable = 3
		w.Kubernetes().ChangeNode("worker4", func(n *kube.Node) {
			n.Taints = append(n.Taints, kube.Taint{Key: "example.com/gpu", Effect: "NoSchedule"})
		})
		require.Equal(t, 2, w.mostDown(workers, func() {
			require.NoError(t, callEach(workers[:3], time.Second, func(node string) error { return w.reboot(node) }))
		}))
	})
}

func TestNextNodeCheckHoldsBackOtherJobs(t *testing.T) {
	for name, gap := range map[string]time.Duration{"waiting": time.Minute, "failed": time.Hour} {
		playOutages(t, name, plainLayout(), func(t *testing.T, w *outageWorld) {
			w.addFailingCheck(ncn.NextNode, "worker1")
			policy, boot := oneAtATime(), w.Machine("worker2").BootID()
			policy.OutageDeadline = 20 * time.Minute
			require.Error(t, callEach([]string{"worker1", "worker2"}, gap, func(node string) error {
				return w.rebootWith(policy, node)
			}))
			require.Equal(t, boot, w.Machine("worker2").BootID())
			require.True(t, w.takesPods("worker1"))
		})
	}
}

func TestNodeOfAnOpenRunIsLeftAloneByAnotherJournal(t *testing.T) {
	forcedRelease := func(ctx context.Context, h ncn.Host, _ ...ncn.Option) error {
		return ncn.Release(ctx, h, ncn.Force("it looks dead"))
	}
	for name, call := range map[string]verb{
		"reboot": ncn.Reboot, "rebuild": ncn.Rebuild, "power cycle": ncn.PowerCycle, "uncordon": ncn.Uncordon,
		"release": forcedRelease,
	} {
		playOutages(t, name, smallestCSM(), func(t *testing.T, w *outageWorld) {
			other, second, writes := w.Site(), make(chan error, 1), 0
			w.site = w.elsewhere()
			flash := w.addAction("flash", ncn.Drained, func(context.Context, ncn.Task) error {
				before := len(w.Calls())
				go func() { second <- call(t.Context(), other.Host(aWorker), ncn.Worker) }()
				w.wait(9 * time.Minute)
				writes = len(w.Calls()) - before
				return nil
			})
			first := ncn.Maintain(t.Context(), w.site.Host(aWorker), flash)
			require.Equal(t, name == "release", errors.Is(<-second, lifecycle.Conflict))
			require.NoError(t, first)
			require.Zero(t, writes)
		})
	}
}

func TestDisplacedDriverChangesNothingMore(t *testing.T) {
	playOutages(t, "reboot", plainLayout(), func(t *testing.T, w *outageWorld) {
		other, api := w.elsewhere(), &cutOffKube{API: w.site.Kube}
		w.site.Kube = api
		var inherited error
		var writes int
		w.after("taint", func() {
			api.isCut.Store(true)
			inherited = ncn.Reboot(t.Context(), other.Host("worker1"))
			api.isCut.Store(false)
			writes = len(w.Calls())
		})
		require.ErrorIs(t, w.reboot("worker1"), lifecycle.Conflict)
		require.NoError(t, inherited)
		require.Len(t, w.Calls(), writes)
		require.True(t, w.takesPods("worker1"))
		require.Empty(t, w.outages())
	})
}

// detachedRunner is like SSH: the script of an action goes on when the caller stops waiting.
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
	for _, phase := range []ncn.Phase{ncn.BeforeOutage, ncn.Drained} {
		playEachRole(t, func(t *testing.T, w *outageWorld, node, peer string) {
			w.site.Exec = detachedRunner{w.site.Exec}
			script := ncn.Script{Run: "dnf -y upgrade && systemctl reboot", Timeout: time.Minute}
			w.site.Actions = []ncn.Action{{Name: "patch", Phase: phase, Applies: ncn.Always, Do: script}}
			var starts atomic.Int32
			w.HandleCommand("action.patch", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
				starts.Add(1)
				<-t.Context().Done()
				return nil
			})
			w.spec.Policy.OutageDeadline = 5 * time.Minute
			w.spec.Policy.Budget.Total.Count = 1
			require.Error(t, w.run(ncn.OpMaintain, node, peer))
			require.ErrorAs(t, ncn.Maintain(t.Context(), w.site.Host(peer)), new(*ncn.OutageLimitError))
			require.EqualValues(t, 1, starts.Load())
		})
	}
}

func TestFlowOfTheSpecificationLeavesTheRecordEmpty(t *testing.T) {
	for node, span := range map[string][2]ncn.Op{
		aWorker:  {ncn.OpWipe, ncn.OpPostRebuildKube},
		aMaster:  {ncn.OpPrepareEtcd, ncn.OpPostRebuildKube},
		aStorage: {ncn.OpWipe, ncn.OpPostRebuild},
	} {
		playOutages(t, node, smallestCSM(), func(t *testing.T, w *outageWorld) {
			isOut := false
			for _, op := range w.flowOf(node) {
				w.runAll(node, op)
				isOut = op == span[0] || isOut && op != span[1]
				require.Equal(t, isOut, len(w.outages()) > 0, op)
			}
			require.False(t, w.isCordoned(node))
		})
	}
}
