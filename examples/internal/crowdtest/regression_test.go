package crowdtest

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn"
)

// This file has a small scene for each bug that crowds have found.

// play runs a scene without random faults. The process first has the cluster's journal, and the
// process second has another. In the end, all nodes must serve.
func play(t *testing.T, scene func(t *testing.T, first, second *process)) {
	synctest.Test(t, func(t *testing.T) {
		const seedOfCSMWithTwoJournals = 5
		w := newWorld(t, seedOfCSMWithTwoJournals)
		time.Sleep(2 * faultyTime)
		scene(t, w.start("first", 0), w.start("second", 1))
		require.Empty(t, w.listBreaches())
		require.Empty(t, w.listLeftovers())
	})
}

// runUntil kills the process at its first call in a step, apart from those for the lock table.
func (p *process) runUntil(step string, op ncn.Op, node string, opts ...ncn.Option) {
	p.w.cluster.OnCall(func(call fakes.Call) error {
		if call.By.Step == step && call.By.Actor == p.name && call.Name != "configmaps" {
			p.kill()
		}
		return p.w.beforeCall(call)
	}, nil)
	require.Error(p.w.t, operations[op](p.ctx, p.site.Host(node), opts...))
	require.True(p.w.t, p.isDead.Load())
	time.Sleep(5 * time.Minute)
}

// repairAsAdvised requires the first problem of a node to name an operation, and runs it.
func (p *process) repairAsAdvised(node string, want ncn.Op) {
	t := p.w.t
	states, err := p.site.NodeStates(p.ctx, node)
	require.NoError(t, err)
	n := states[0]
	require.NotEmpty(t, n.Problems)
	require.Equal(t, want, n.Problems[0].Repair)
	spec := ncn.Spec{Op: want, Hosts: []string{node}, Role: n.Role}
	if n.Lock != nil && len(n.Lock.Actions) > 0 {
		spec = withPendingActions(spec, n.Lock.Actions)
	}
	require.NoError(t, p.runJob(spec))
	time.Sleep(5 * time.Minute)
}

func TestNodeThatADeadOwnerLeftOffHasRepairs(t *testing.T) {
	play(t, func(t *testing.T, first, second *process) {
		first.runUntil(stepid.PowerOn, ncn.OpReboot, "ncn-w001")
		second.repairAsAdvised("ncn-w001", ncn.OpPowerOn)
		second.repairAsAdvised("ncn-w001", ncn.OpUnlock)
	})
}

func TestReleaseRemovesDeadWaiter(t *testing.T) {
	play(t, func(t *testing.T, first, second *process) {
		second.site.Timeouts.MinReady = time.Second // the reboot must end before the waiter's reservation lapses
		time.AfterFunc(time.Second, func() { _ = ncn.Reboot(first.ctx, first.site.Host("ncn-w002")) })
		time.AfterFunc(time.Minute, first.kill)
		require.NoError(t, ncn.Reboot(second.ctx, second.site.Host("ncn-w001")))
		time.Sleep(5 * time.Minute)
		second.repairAsAdvised("ncn-w002", ncn.OpUnlock)
	})
}

func TestMasterThatLeftEtcdIsAdvisedARebuild(t *testing.T) {
	play(t, func(t *testing.T, first, second *process) {
		require.NoError(t, ncn.PrepareEtcd(first.ctx, first.site.Host("ncn-m002")))
		second.repairAsAdvised("ncn-m002", ncn.OpRebuild)
	})
}

func TestActionOfAnEarlierBootIsShownAsPending(t *testing.T) {
	play(t, func(t *testing.T, first, second *process) {
		first.runUntil(stepid.WaitHealthy, ncn.OpReboot, "ncn-w001", ncn.WithAction("tune", nil))
		first.w.cluster.Machine("ncn-w001").Reboot()
		time.Sleep(5 * time.Minute)
		second.repairAsAdvised("ncn-w001", ncn.OpUnlock)
	})
}

func TestResumedDrainTakesItsTurnAgain(t *testing.T) {
	play(t, func(t *testing.T, first, second *process) {
		first.w.cluster.OnCall(func(call fakes.Call) error {
			if call.Op == fakes.KubePatchNode {
				first.kill()
			}
			return first.w.beforeCall(call)
		}, nil)
		require.Error(t, ncn.Drain(first.ctx, first.site.Host("ncn-w001"), ncn.WithID("drain")))
		second.runUntil(stepid.WaitHealthy, ncn.OpReboot, "ncn-s001")
		third := first.w.start("third", 0)
		require.ErrorIs(t, third.jobs.Execute(third.ctx, "drain"), lifecycle.Incomplete)
		third.repairAsAdvised("ncn-s001", ncn.OpUnlock)
	})
}

func TestDrainEvictsNoReplacementsAfterAnUncordon(t *testing.T) {
	play(t, func(t *testing.T, first, _ *process) {
		admin := first.w.cluster.Kubernetes()
		admin.AddWorkload(memkube.Workload{Kind: "Deployment", Namespace: "default", Name: "web", Replicas: 4})
		pods := int64(len(admin.Pods()))
		var evictions atomic.Int64
		first.w.cluster.OnCall(func(call fakes.Call) error {
			if call.Op == fakes.KubeEvict && call.Writes {
				admin.Uncordon("ncn-w001")
				if evictions.Add(1) > pods {
					return errDead
				}
			}
			return nil
		}, nil)
		require.Error(t, ncn.Drain(first.ctx, first.site.Host("ncn-w001")))
		require.Less(t, evictions.Load(), pods)
	})
}

func TestStorageNodeWithStoppedCephIsAdvisedARebuild(t *testing.T) {
	play(t, func(t *testing.T, first, second *process) {
		first.runUntil("action-flash", ncn.OpRebuild, "ncn-s003", ncn.Storage, ncn.WithAction("flash", nil))
		second.repairAsAdvised("ncn-s003", ncn.OpRebuild)
	})
}

func TestDisplacedOwnerDoesNotCordonAReturnedNode(t *testing.T) {
	play(t, func(t *testing.T, first, second *process) {
		var isVerifying, isReturned, hasAPIAgain atomic.Bool
		first.w.cluster.OnCall(func(call fakes.Call) error {
			if call.Context().Value(processKey{}) != first || !strings.HasPrefix(string(call.Op), "kube.") {
				return nil
			}
			isVerifying.CompareAndSwap(false, call.By.Step == stepid.WaitHealthy)
			isWatch := call.Name == "nodes" && call.Context().Value(runenv.InterruptKey{}) == nil
			hasAPIAgain.CompareAndSwap(false, isReturned.Load() && isWatch)
			if isVerifying.Load() && !hasAPIAgain.Load() {
				return lifecycle.Unavailable.Errorf("connection refused")
			}
			return nil
		}, nil)
		ended := make(chan error, 1)
		go func() { ended <- ncn.Reboot(first.ctx, first.site.Host("ncn-w001")) }()
		time.Sleep(10 * time.Minute)
		require.NoError(t, ncn.Unlock(second.ctx, second.site.Host("ncn-w001")))
		isReturned.Store(true)
		require.Error(t, <-ended)
	})
}
