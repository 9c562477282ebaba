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

func install(p *rig.NodeFixture, version string, hosts ...string) error {
	spec := rig.RebuildOf(hosts...)
	spec.Image = &ncn.ImageRef{Path: "ncn-images/k8s", Version: version}
	return p.Jobs().Run(p.T.Context(), spec)
}

// haltAfterAYear gives the hosts 0.1.110, and a year later fails a job for 0.1.113 at the step.
func haltAfterAYear(p *rig.NodeFixture, step string, hosts ...string) {
	require.NoError(p.T, install(p, "0.1.110", hosts...))
	time.Sleep(12 * rig.Month)
	defer p.FailStep(step)()
	require.Error(p.T, install(p, "0.1.113", hosts...))
}

func TestRollbackOfAHaltedJobLeavesItsUntouchedNodes(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		hosts := []string{p.Name, "ncn-w003"}
		haltAfterAYear(p, "check-validate", hosts...)
		require.NoError(t, p.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker}))
		require.Contains(t, p.RunningImage(), "0.1.110")
		require.Equal(t, 2, p.Cluster.Machine("ncn-w003").Generation())
		require.Empty(t, p.Check())
	})
}

func TestRollbackOfAJobThatChangedNothingIsRefused(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		hosts := []string{p.Name, "ncn-w003"}
		haltAfterAYear(p, "backup", hosts...)
		err := p.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker})
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.Equal(t, 2, p.Machine.Generation())
	})
}

func TestAttemptThatErasedNothingKeepsTheRollbackTarget(t *testing.T) {
	for _, step := range []string{"bmc-recheck", "wipe"} {
		rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
			first := p.RunningImage()
			haltAfterAYear(p, step, p.Name)
			p.MustRunOps(ncn.Rollback)
			require.Equal(t, first, p.RunningImage())
		})
	}
}

func TestRollbackAfterTheRebuildOfADeadNodeSkipsNoImage(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		require.NoError(t, install(p, "0.1.110", p.Name))
		time.Sleep(12 * rig.Month)
		p.CrashNode()
		require.NoError(t, p.RunOp(ncn.Rebuild, ncn.Unreachable(), ncn.Image("ncn-images/k8s", "0.1.113")))
		p.MustRunOps(ncn.Rollback)
		require.Contains(t, p.RunningImage(), "0.1.110")
	})
}

func TestRollbackAfterARefusedJobChangesNothing(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		hosts := []string{p.Name, "ncn-w003"}
		require.NoError(t, install(p, "0.1.110", hosts...))
		time.Sleep(12 * rig.Month)
		repairBMC := p.BreakBMC()
		require.Error(t, install(p, "0.1.113", hosts...))
		repairBMC()
		err := p.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker})
		require.Contains(t, p.RunningImage(), "0.1.110", "job: %v", err)
	})
}

func TestRollbackLeavesANodeThatIsRolledBack(t *testing.T) {
	rig.RunOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *rig.NodeFixture) {
		hosts := []string{p.Name, "ncn-w003"}
		require.NoError(t, install(p, "0.1.110", hosts...))
		p.MustRunOps(ncn.Rollback)
		require.NoError(t, p.Jobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker}))
	})
}
