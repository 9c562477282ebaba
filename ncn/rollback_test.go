package ncn_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

func (p *nodeFixture) install(version string, hosts ...string) error {
	spec := rebuildOf(hosts...)
	spec.Image = &ncn.ImageRef{Path: "ncn-images/k8s", Version: version}
	return p.newJobs().Run(p.t.Context(), spec)
}

// haltAfterAYear gives the hosts 0.1.110, and a year later fails a job for 0.1.113 at the step.
func (p *nodeFixture) haltAfterAYear(step string, hosts ...string) {
	require.NoError(p.t, p.install("0.1.110", hosts...))
	time.Sleep(12 * aMonth)
	defer p.failStep(step)()
	require.Error(p.t, p.install("0.1.113", hosts...))
}

func TestRollbackOfAHaltedJobLeavesItsUntouchedNodes(t *testing.T) {
	runOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		hosts := []string{p.name, "ncn-w003"}
		p.haltAfterAYear("check-validate", hosts...)
		require.NoError(t, p.newJobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker}))
		require.Contains(t, p.runningImage(), "0.1.110")
		require.Equal(t, 2, p.Machine("ncn-w003").Generation())
		require.Empty(t, p.Check())
	})
}

func TestRollbackOfAJobThatChangedNothingIsRefused(t *testing.T) {
	runOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		hosts := []string{p.name, "ncn-w003"}
		p.haltAfterAYear("backup", hosts...)
		err := p.newJobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker})
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.Equal(t, 2, p.machine.Generation())
	})
}

func TestAttemptThatErasedNothingKeepsTheRollbackTarget(t *testing.T) {
	for _, step := range []string{"bmc-recheck", "wipe"} {
		runOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *nodeFixture) {
			first := p.runningImage()
			p.haltAfterAYear(step, p.name)
			p.mustRunVerbs(ncn.Rollback)
			require.Equal(t, first, p.runningImage())
		})
	}
}

func TestRollbackAfterTheRebuildOfADeadNodeSkipsNoImage(t *testing.T) {
	runOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		require.NoError(t, p.install("0.1.110", p.name))
		time.Sleep(12 * aMonth)
		p.crashNode()
		require.NoError(t, p.runVerb(ncn.Rebuild, ncn.Unreachable(), ncn.Image("ncn-images/k8s", "0.1.113")))
		p.mustRunVerbs(ncn.Rollback)
		require.Contains(t, p.runningImage(), "0.1.110")
	})
}

func TestRollbackAfterARefusedJobChangesNothing(t *testing.T) {
	runOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		hosts := []string{p.name, "ncn-w003"}
		require.NoError(t, p.install("0.1.110", hosts...))
		time.Sleep(12 * aMonth)
		repairBMC := p.breakBMC()
		require.Error(t, p.install("0.1.113", hosts...))
		repairBMC()
		err := p.newJobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker})
		require.Contains(t, p.runningImage(), "0.1.110", "job: %v", err)
	})
}

func TestRollbackLeavesANodeThatIsRolledBack(t *testing.T) {
	runOnNode(t, fakes.CSM12, "ncn-w002", func(t *testing.T, p *nodeFixture) {
		hosts := []string{p.name, "ncn-w003"}
		require.NoError(t, p.install("0.1.110", hosts...))
		p.mustRunVerbs(ncn.Rollback)
		require.NoError(t, p.newJobs().Run(t.Context(), ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.Worker}))
	})
}
