package recovery_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/ncn"
)

func install(n *rig.NodeFixture, version string, hosts ...string) error {
	spec := rig.RebuildSpec(hosts...)
	spec.Image = &ncn.ImageRef{Path: "ncn-images/k8s", Version: version}
	return n.Jobs().Run(n.T.Context(), spec)
}

// haltAfterAYear gives the hosts 0.1.110, and a year later fails a job for 0.1.113 at the step.
func haltAfterAYear(n *rig.NodeFixture, step string, hosts ...string) {
	require.NoError(n.T, install(n, "0.1.110", hosts...))
	time.Sleep(12 * rig.Month)
	defer n.FailStep(step)()
	require.Error(n.T, install(n, "0.1.113", hosts...))
}

func TestRollbackOfAHaltedJobLeavesItsUntouchedNodes(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		hosts := []string{n.Name, "ncn-w003"}
		haltAfterAYear(n, "check-validate", hosts...)
		require.NoError(t, n.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker}))
		require.Contains(t, n.RunningImage(), "0.1.110")
		require.Equal(t, 2, n.Cluster.Machine("ncn-w003").Generation())
		require.Empty(t, n.Check())
	})
}

func TestRollbackOfAJobThatChangedNothingIsRefused(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		hosts := []string{n.Name, "ncn-w003"}
		haltAfterAYear(n, "backup", hosts...)
		err := n.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker})
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.Equal(t, 2, n.Machine.Generation())
	})
}

func TestAttemptThatErasedNothingKeepsTheRollbackTarget(t *testing.T) {
	for _, step := range []string{"bmc-recheck", "wipe"} {
		rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
			first := n.RunningImage()
			haltAfterAYear(n, step, n.Name)
			n.MustRunOps(ncn.Rollback)
			require.Equal(t, first, n.RunningImage())
		})
	}
}

func TestRollbackAfterTheRebuildOfADeadNodeSkipsNoImage(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		require.NoError(t, install(n, "0.1.110", n.Name))
		time.Sleep(12 * rig.Month)
		n.CrashNode()
		require.NoError(t, n.RunOp(ncn.Rebuild, ncn.Unreachable(), ncn.Image("ncn-images/k8s", "0.1.113")))
		n.MustRunOps(ncn.Rollback)
		require.Contains(t, n.RunningImage(), "0.1.110")
	})
}

func TestRollbackAfterARefusedJobChangesNothing(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		hosts := []string{n.Name, "ncn-w003"}
		require.NoError(t, install(n, "0.1.110", hosts...))
		time.Sleep(12 * rig.Month)
		repairBMC := n.BreakBMC()
		require.Error(t, install(n, "0.1.113", hosts...))
		repairBMC()
		err := n.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker})
		require.Contains(t, n.RunningImage(), "0.1.110", "job: %v", err)
	})
}

func TestRollbackLeavesANodeThatIsRolledBack(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		hosts := []string{n.Name, "ncn-w003"}
		require.NoError(t, install(n, "0.1.110", hosts...))
		n.MustRunOps(ncn.Rollback)
		require.NoError(t, n.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker}))
	})
}
