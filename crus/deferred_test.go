package crus_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/computemodel"
	"github.com/ncnkit/lifecycle/job"
)

func TestSessionWithOneUpgradedAnd99DeadNodesIsDeferred(t *testing.T) {
	runWithBMCs(t, size{nodes: 100, step: 1}, func(t *testing.T, sc *scenario) {
		sc.killNodes(sc.nodes[:99]...)
		time.Sleep(time.Hour) // until Slurm has noticed

		err := sc.runSession()

		requireDeferred(t, err, sc.nodes[:99]...)
		require.ErrorContains(t, err, "dead (DOWN+NOT_RESPONDING: Not responding)")
		sc.requireBoots(1, sc.nodes[99])
	})
}

func TestPreviewShowsADeadNodeAsDeferred(t *testing.T) {
	runScenario(t, size{nodes: 3, step: 1}, func(t *testing.T, sc *scenario) {
		dead := sc.nodes[1]
		sc.killNodes(dead)
		time.Sleep(time.Hour) // until Slurm has noticed

		preview, err := job.New(sc.session.Journal, crus.Kind(sc.session)).Preview(t.Context(), sc.session.Spec)

		require.NoError(t, err)
		require.NoError(t, preview.Err())
		states := map[string]job.HostState{}
		for _, h := range preview.Job.Hosts {
			states[h.Name] = h.State
		}
		require.Equal(t, map[string]job.HostState{
			sc.nodes[0]: job.HostWaiting, dead: job.HostDeferred, sc.nodes[2]: job.HostWaiting,
		}, states)
		require.Len(t, preview.Schedule.Deferred, 1)
		require.Contains(t, preview.Schedule.Deferred[dead], "NOT_RESPONDING")
	})
}

// The nodes are dead at the selection, or Slurm notices that later.
func TestRepeatedRunUpgradesRepairedNodesWithinTheLimits(t *testing.T) {
	for _, deadFor := range []time.Duration{time.Hour, 2 * time.Minute} {
		t.Run("dead for "+deadFor.String(), func(t *testing.T) {
			runScenario(t, size{nodes: 9, step: 2}, func(t *testing.T, sc *scenario) {
				sc.session.ID = "ticket-1"
				sc.killNodes(sc.nodes[:8]...)
				time.Sleep(deadFor)
				requireDeferred(t, sc.runSession(), sc.nodes[:8]...)

				sc.repairNodes(sc.nodes[1:8]...)
				sc.KeepAllNodesBusy(10 * time.Minute)
				requireDeferred(t, sc.runSession(), sc.nodes[0])
				requireUpgraded(t, sc.Admin, sc.nodes[0])

				sc.repairNodes(sc.nodes[0])
				require.NoError(t, sc.runSession())
				requireUpgraded(t, sc.Admin)
				sc.requireBoots(2, sc.nodes[:8]...)
				sc.requireBoots(1, sc.nodes[8])
			})
		})
	}
}

func TestContinueUpgradesANodeThatWasWoken(t *testing.T) {
	runWithBMCs(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		sc.useScontrolReboot(slurmForReboots)
		sc.Suspend(sc.nodes[0])

		jobs, id := sc.submitToService()
		status, err := jobs.Wait(t.Context(), id)
		require.NoError(t, err)
		require.Equal(t, lifecycle.StateDeferred, status.State)
		require.Regexp(t, "asleep.*POWERED_DOWN", hostNamed(status, sc.nodes[0]).Message)

		require.NoError(t, sc.session.WLM.Wake(t.Context(), sc.nodes[:1]))
		time.Sleep(time.Hour) // until the node is up
		require.NoError(t, jobs.Continue(t.Context(), id))
		status, err = jobs.Wait(t.Context(), id)
		require.NoError(t, err)
		require.NoError(t, status.Err())
		sc.requireBoots(2, sc.nodes[0])
		sc.requireBoots(1, sc.nodes[1])
	})
}

func TestFailureAmongDeferredNodesKeepsItsKindAndBudget(t *testing.T) {
	runScenario(t, size{nodes: 9, step: 2}, func(t *testing.T, sc *scenario) {
		sc.killNodes(sc.nodes[:3]...)
		sc.SetBootFault(sc.nodes[4], memcompute.NeverBoots)
		time.Sleep(time.Hour) // until Slurm has noticed

		err := sc.runSession()

		requireFailed(t, err, sc.nodes[4])
		require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(err))
		require.ErrorContains(t, err, "3 nodes deferred")
		sc.requireBoots(1, sc.nodes[5:]...)
	})
}

func TestRepairedNodesThatFailUseTheBudget(t *testing.T) {
	runScenario(t, size{nodes: 9, step: 2}, func(t *testing.T, sc *scenario) {
		sc.session.ID = "ticket-1"
		sc.killNodes(sc.nodes[:8]...)
		time.Sleep(time.Hour) // until Slurm has noticed
		requireDeferred(t, sc.runSession(), sc.nodes[:8]...)

		sc.repairNodes(sc.nodes[:8]...)
		for _, node := range sc.nodes {
			sc.SetBootFault(node, memcompute.NeverBoots)
		}

		for range 3 {
			require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(sc.runSession()))
			require.Len(t, sc.outOfServiceNodes(), 2)
		}
	})
}

// The session's drain must not stay on a node that is called deferred.
func TestNodeWhoseDrainCannotBeRemovedHasFailed(t *testing.T) {
	runWithBMCs(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.RunJobs(sc.nodes[0], time.Hour)
		time.AfterFunc(time.Minute, func() {
			sc.killNodes(sc.nodes[0])
			sc.ConfigureSlurm(computemodel.SlurmConfig{IsUnprivileged: true})
		})

		err := sc.runSession()

		requireFailed(t, err, sc.nodes[0])
		require.NotEqual(t, lifecycle.Deferred, lifecycle.KindOf(err))
	})
}

func TestFailedNodeThatFallsAsleepIsNotDeferred(t *testing.T) {
	runWithBMCs(t, size{nodes: 1, step: 1}, func(t *testing.T, sc *scenario) {
		sc.session.ID = "ticket-1"
		sc.useScontrolReboot(slurmForReboots)
		sc.SetBootFault(sc.nodes[0], memcompute.NeverRegisters)

		requireFailed(t, sc.runSession(), sc.nodes[0])

		sc.Suspend(sc.nodes[0])
		requireFailed(t, sc.runSession(), sc.nodes[0])
		state, _ := sc.SlurmState(sc.nodes[0])
		require.Contains(t, state, "+FAIL")
	})
}

func TestRepeatedRunDoesNotUndoALaterUpgrade(t *testing.T) {
	runScenario(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		sc.session.ID = "ticket-1"
		sc.killNodes(sc.nodes[0])
		time.Sleep(time.Hour) // until Slurm has noticed
		requireDeferred(t, sc.runSession(), sc.nodes[0])
		sc.repairNodes(sc.nodes[0])

		later := sc.session
		later.ID = "ticket-2"
		later.Nodes = sc.nodes[0]
		later.StartingLabel = ""
		later.UpgradingLabel = ""
		later.FailedLabel = ""
		require.NoError(t, runSession(t, sc.cluster, later))

		for range 2 {
			err := sc.runSession()
			requireDeferred(t, err, sc.nodes[0])
			require.ErrorContains(t, err, "ticket-2")
		}
		sc.requireBoots(2, sc.nodes[0])
	})
}
