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

// This file has a regression test for each bug that TestCrowds has found.

// withTwoProcesses runs a test without random faults. The first process uses the cluster's journal,
// and the second uses another. Afterwards, all nodes must be in service.
func withTwoProcesses(t *testing.T, test func(t *testing.T, first, second *process)) {
	synctest.Test(t, func(t *testing.T) {
		const seedOfCSMWithTwoJournals = 5
		sim := newSimulation(t, seedOfCSMWithTwoJournals)
		time.Sleep(2 * faultyTime)

		test(t, sim.start("first", 0), sim.start("second", 1))

		require.Empty(t, sim.listViolations())
		require.Empty(t, sim.listLeftovers())
	})
}

// runAndKillAt runs an operation, and kills the process at its first call in a step. Calls for the
// lock table do not count.
func (p *process) runAndKillAt(step string, op ncn.Op, node string, opts ...ncn.Option) {
	p.sim.cluster.OnCall(func(call fakes.Call) error {
		if call.By.Step == step && call.By.Actor == p.name && call.Name != "configmaps" {
			p.kill()
		}
		return p.sim.beforeCall(call)
	}, nil)

	require.Error(p.sim.t, operations[op](p.ctx, p.site.Host(node), opts...))
	require.True(p.sim.t, p.isDead.Load())
	time.Sleep(5 * time.Minute) // let a boot that has begun finish
}

// repairAsAdvised requires the first problem of a node to name an operation, and runs it.
func (p *process) repairAsAdvised(node string, want ncn.Op) {
	t := p.sim.t
	states, err := p.site.NodeStates(p.ctx, node)
	require.NoError(t, err)
	state := states[0]
	require.NotEmpty(t, state.Problems)
	require.Equal(t, want, state.Problems[0].Repair)

	spec := ncn.Spec{Op: want, Hosts: []string{node}, Role: state.Role}
	if state.Lock != nil && len(state.Lock.Actions) > 0 {
		spec = withPendingActions(spec, state.Lock.Actions)
	}
	require.NoError(t, p.runJob(spec))
	time.Sleep(5 * time.Minute) // let the node boot
}

func TestNodeThatADeadOwnerLeftOffHasRepairs(t *testing.T) {
	withTwoProcesses(t, func(t *testing.T, first, second *process) {
		first.runAndKillAt(stepid.PowerOn, ncn.OpReboot, "ncn-w001")

		second.repairAsAdvised("ncn-w001", ncn.OpPowerOn)
		second.repairAsAdvised("ncn-w001", ncn.OpUnlock)
	})
}

func TestUnlockRemovesDeadWaiter(t *testing.T) {
	withTwoProcesses(t, func(t *testing.T, first, second *process) {
		second.site.Timeouts.MinReady = time.Second // the reboot must end before the waiter's reservation lapses
		time.AfterFunc(time.Second, func() { _ = ncn.Reboot(first.ctx, first.site.Host("ncn-w002")) })
		time.AfterFunc(time.Minute, first.kill)
		require.NoError(t, ncn.Reboot(second.ctx, second.site.Host("ncn-w001")))
		time.Sleep(5 * time.Minute) // the operator notices the dead waiter later

		second.repairAsAdvised("ncn-w002", ncn.OpUnlock)
	})
}

func TestMasterThatLeftEtcdIsAdvisedARebuild(t *testing.T) {
	withTwoProcesses(t, func(t *testing.T, first, second *process) {
		require.NoError(t, ncn.PrepareEtcd(first.ctx, first.site.Host("ncn-m002")))

		second.repairAsAdvised("ncn-m002", ncn.OpRebuild)
	})
}

func TestActionOfAnEarlierBootIsShownAsPending(t *testing.T) {
	withTwoProcesses(t, func(t *testing.T, first, second *process) {
		first.runAndKillAt(stepid.WaitHealthy, ncn.OpReboot, "ncn-w001", ncn.WithAction("tune", nil))
		first.sim.cluster.Machine("ncn-w001").Reboot()
		time.Sleep(5 * time.Minute) // let the node boot

		second.repairAsAdvised("ncn-w001", ncn.OpUnlock)
	})
}

func TestResumedDrainTakesItsTurnAgain(t *testing.T) {
	withTwoProcesses(t, func(t *testing.T, first, second *process) {
		first.sim.cluster.OnCall(func(call fakes.Call) error {
			if call.Op == fakes.KubePatchNode {
				first.kill()
			}
			return first.sim.beforeCall(call)
		}, nil)
		require.Error(t, ncn.Drain(first.ctx, first.site.Host("ncn-w001"), ncn.WithID("drain")))
		second.runAndKillAt(stepid.WaitHealthy, ncn.OpReboot, "ncn-s001")

		third := first.sim.start("third", 0)
		require.ErrorIs(t, third.jobs.Execute(third.ctx, "drain"), lifecycle.Incomplete)
		third.repairAsAdvised("ncn-s001", ncn.OpUnlock)
	})
}

func TestDrainEvictsNoReplacementsAfterAnUncordon(t *testing.T) {
	withTwoProcesses(t, func(t *testing.T, first, _ *process) {
		admin := first.sim.cluster.Kubernetes()
		admin.AddWorkload(memkube.Workload{Kind: "Deployment", Namespace: "default", Name: "web", Replicas: 4})
		pods := int64(len(admin.Pods()))
		var evictions atomic.Int64
		first.sim.cluster.OnCall(func(call fakes.Call) error {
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
	withTwoProcesses(t, func(t *testing.T, first, second *process) {
		first.runAndKillAt("action-flash", ncn.OpRebuild, "ncn-s003", ncn.Storage, ncn.WithAction("flash", nil))

		second.repairAsAdvised("ncn-s003", ncn.OpRebuild)
	})
}

// The first process loses the API while it verifies its node. When it regains access, the second
// process has already returned the node to service.
func TestDisplacedOwnerDoesNotCordonAReturnedNode(t *testing.T) {
	withTwoProcesses(t, func(t *testing.T, first, second *process) {
		var isVerifying, isReturned, hasAPIAgain atomic.Bool
		first.sim.cluster.OnCall(func(call fakes.Call) error {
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
		time.Sleep(10 * time.Minute) // until the first process has lost the API

		require.NoError(t, ncn.Unlock(second.ctx, second.site.Host("ncn-w001")))
		isReturned.Store(true)
		require.Error(t, <-ended)
	})
}
