package reboot_test

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestRebootOnlyWhereNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, fakes.Layout{Masters: 1, Workers: 4})
		spec := ncn.Spec{
			Op: ncn.OpReboot, Hosts: workersUpTo(4), If: ncn.RebootRequired,
			Policy: rollout.Policy{Waves: rollout.Waves{Soak: lifecycle.Duration(5 * time.Hour)}},
		}
		cluster.requestReboot("ncn-w002")
		began := time.Now()

		err := cluster.jobs.Run(t.Context(), spec)

		require.NoError(t, err)
		require.Equal(t, []string{"ncn-w002"}, cluster.listRebooted())
		for _, call := range cluster.Calls() {
			require.Contains(t, []string{"ncn-w002", ""}, call.Host, "%s %s", call.Op, call.Name)
		}

		changes := len(cluster.Calls())
		cluster.k8s.Cordon("ncn-w004", "ops")
		require.NoError(t, cluster.jobs.Run(t.Context(), spec), "nothing to do, beside a cordoned node")
		require.Len(t, cluster.Calls(), changes)
		require.Less(t, time.Since(began), time.Hour)
	})
}

func TestConditionIsEvaluatedAtTheNodesTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		pass := func(context.Context, ncn.Task) error { return nil }
		cluster.site.Checks = []ncn.Check{{Name: "health", Run: pass}}
		cluster.site.Actions = []ncn.Action{{Name: "p", Phase: ncn.Drained, Applies: ncn.Always, Do: ncn.Func(pass)}}
		cluster.requestReboot("ncn-w001")
		time.AfterFunc(time.Hour, func() {
			cluster.requestReboot("ncn-w002")
			cluster.Machine("ncn-w001").Reboot()
		})

		err := cluster.jobs.Run(t.Context(), ncn.Spec{
			Op: ncn.OpReboot, Hosts: workersUpTo(3), If: ncn.RebootRequired,
			Policy: rollout.Policy{NotBefore: time.Now().Add(2 * time.Hour)},
		})

		require.NoError(t, err)
		require.Equal(t, []string{"ncn-w002"}, cluster.listRebooted())
	})
}

func TestConditionWithoutAResponseRefusesTheNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		node := cluster.site.Host("ncn-w001")
		require.ErrorIs(t, ncn.Reboot(t.Context(), node, ncn.Spec{If: "kernel"}), lifecycle.Invalid, "undefined")

		cluster.site.Conditions = []ncn.Condition{{Name: "kernel", Script: "needs-restarting"}}
		cluster.handleCondition("kernel", func() error {
			return &lifecycle.ExitError{Status: 127} // command not found
		})
		require.Equal(t, lifecycle.StateRefused,
			lifecycle.StateOf(ncn.Reboot(t.Context(), node, ncn.Spec{If: "kernel"})))
		require.Empty(t, cluster.Calls())

		// The condition is removed after the job was submitted.
		id, err := cluster.jobs.Submit(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: workersUpTo(1), If: "kernel"})
		require.NoError(t, err)
		cluster.site.Conditions = nil
		require.ErrorIs(t, cluster.jobs.Execute(t.Context(), id), lifecycle.NotFound)
	})
}

func TestRebootWithAConditionNeverInstalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		node := cluster.Site().Host("ncn-w001")
		require.NoError(t, ncn.Drain(t.Context(), node))
		require.NoError(t, ncn.Wipe(t.Context(), node, ncn.Worker))
		cluster.AllowArmed("ncn-w001")
		require.NoError(t, cluster.Machine("ncn-w001").PutFile("/run/reboot-required", fakes.File{Mode: 0o644}))

		err := ncn.Reboot(t.Context(), node, ncn.Spec{If: ncn.RebootRequired})

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.Equal(t, rig.NeverReinstalled, cluster.Machine("ncn-w001").Generation())
	})
}

func TestScriptWithNothingToDoSucceedsWhileANodeIsCordoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		cluster.site.Actions = []ncn.Action{
			{Name: "p", Phase: ncn.Drained, Applies: ncn.Always, Do: ncn.Script{Run: "patch", Check: "true"}},
		}
		cluster.HandleCommand("action.p.check", func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error {
			return nil
		})
		cluster.k8s.Cordon("ncn-w002", "ops")

		err := cluster.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpMaintain, Hosts: workersUpTo(3)})

		require.NoError(t, err)
		require.Empty(t, cluster.Calls())
	})
}

// Otherwise a timer reboots the node at every call, and reports a success each time.
func TestRebootFailsIfItsConditionStillHolds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		cluster.site.Conditions = []ncn.Condition{{Name: "kernel", Script: "test -e /var/lib/new-kernel"}}
		var isRepaired atomic.Bool
		cluster.handleCondition("kernel", func() error {
			if isRepaired.Load() {
				return &lifecycle.ExitError{Status: 1}
			}
			return nil
		})

		err := cluster.jobs.Run(t.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: workersUpTo(2), If: "kernel"})
		rig.RequireFailedCheck(t, err, "condition")
		require.False(t, cluster.isCordoned("ncn-w001"))

		id := cluster.lastJob().ID
		rig.RequireFailedCheck(t, cluster.continueJob(id), "condition")

		isRepaired.Store(true)
		require.NoError(t, cluster.continueJob(id))
		require.Equal(t, workersUpTo(1), cluster.listRebooted())
	})
}

// A continued job still waits for the workloads that its first run evicted.
func TestContinuedRebootStillWaitsForItsWorkloads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newPlainCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		cluster.k8s.AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: "shop", Name: "web", Replicas: 1, On: []string{"ncn-w001"},
		})
		cluster.requestReboot("ncn-w001")
		time.AfterFunc(time.Minute, func() { cluster.setReady("shop", "", "False") })
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: workersUpTo(1), If: ncn.RebootRequired}

		require.ErrorContains(t, cluster.jobs.Run(t.Context(), spec), "shop/web")

		id := cluster.lastJob().ID
		require.ErrorContains(t, cluster.continueJob(id), "shop/web")

		cluster.setReady("shop", "", "True")
		require.NoError(t, cluster.continueJob(id))
		require.Equal(t, workersUpTo(1), cluster.listRebooted())
	})
}
