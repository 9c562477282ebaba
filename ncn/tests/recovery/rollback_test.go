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

// installVersion rebuilds the hosts with a version of the Kubernetes image.
func installVersion(n *rig.NodeFixture, version string, hosts ...string) error {
	spec := rig.RebuildSpec(hosts...)
	spec.Image = &ncn.ImageRef{Path: "ncn-images/k8s", Version: version}
	return n.Jobs().Run(n.T.Context(), spec)
}

// failNextImage installs 0.1.110 on the hosts. A year later, it runs a job for 0.1.113 that fails
// at the step.
func failNextImage(n *rig.NodeFixture, step string, hosts ...string) {
	require.NoError(n.T, installVersion(n, "0.1.110", hosts...))
	time.Sleep(12 * rig.Month)

	repair := n.FailStep(step)
	defer repair()
	require.Error(n.T, installVersion(n, "0.1.113", hosts...))
}

func TestRollbackOfAHaltedJobLeavesItsUntouchedNodes(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		hosts := []string{n.Name, "ncn-w003"}
		failNextImage(n, "check-validate", hosts...)

		err := n.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker})

		require.NoError(t, err)
		require.Contains(t, n.RunningImage(), "0.1.110")
		require.Equal(t, rig.ReinstalledOnce, n.Cluster.Machine("ncn-w003").Generation(), "never upgraded")
		require.Empty(t, n.Check())
	})
}

func TestRollbackOfAJobThatChangedNothingIsRefused(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		hosts := []string{n.Name, "ncn-w003"}
		failNextImage(n, "backup", hosts...)

		err := n.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker})

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.Equal(t, rig.ReinstalledOnce, n.Machine.Generation())
	})
}

func TestAttemptThatErasedNothingKeepsTheRollbackTarget(t *testing.T) {
	for _, step := range []string{"bmc-recheck", "wipe"} {
		t.Run("failed at "+step, func(t *testing.T) {
			rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
				first := n.RunningImage()
				failNextImage(n, step, n.Name)

				n.MustRunOps(ncn.Rollback)

				require.Equal(t, first, n.RunningImage())
			})
		})
	}
}

func TestRollbackAfterTheRebuildOfADeadNodeSkipsNoImage(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		require.NoError(t, installVersion(n, "0.1.110", n.Name))
		time.Sleep(12 * rig.Month)
		n.LosePower()
		require.NoError(t, n.RunOp(ncn.Rebuild, ncn.Unreachable(), ncn.Image("ncn-images/k8s", "0.1.113")))

		n.MustRunOps(ncn.Rollback)

		require.Contains(t, n.RunningImage(), "0.1.110")
	})
}

func TestRollbackAfterARefusedJobChangesNothing(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		hosts := []string{n.Name, "ncn-w003"}
		require.NoError(t, installVersion(n, "0.1.110", hosts...))
		time.Sleep(12 * rig.Month)
		repairBMC := n.BreakBMC()
		require.ErrorIs(t, installVersion(n, "0.1.113", hosts...), lifecycle.Deferred)
		repairBMC()

		err := n.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker})

		require.Contains(t, n.RunningImage(), "0.1.110", "job: %v", err)
	})
}

func TestRollbackLeavesANodeThatIsRolledBack(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, n *rig.NodeFixture) {
		hosts := []string{n.Name, "ncn-w003"}
		require.NoError(t, installVersion(n, "0.1.110", hosts...))
		n.MustRunOps(ncn.Rollback)

		err := n.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker})

		require.NoError(t, err)
	})
}
