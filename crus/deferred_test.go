package crus_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/power"
)

// requireDeferred checks that an error of Run defers exactly these nodes, and that none has failed.
func requireDeferred(t *testing.T, err error, nodes ...string) {
	t.Helper()
	require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(err), "%v", err)
	require.Equal(t, lifecycle.StateDeferred, lifecycle.StateOf(err))
	var listed *crus.NodesError
	require.ErrorAs(t, err, &listed)
	require.Empty(t, listed.Failed)
	var names []string
	for _, h := range listed.Deferred {
		names = append(names, h.Name)
	}
	require.ElementsMatch(t, nodes, names, "%v", err)
}

// repairNodes undoes killNodes, with one boot.
func (s *scenario) repairNodes(nodes ...string) {
	for _, x := range nodes {
		s.SetBootFault(x, "")
		require.NoError(s.t, power.TurnOn(s.t.Context(), s.Power(), s.BMC(x)))
	}
	time.Sleep(time.Hour)
	s.resumeNodes(nodes...)
	time.Sleep(time.Minute)
}

func TestOneUpgradedBeside99DeadIsNoSuccess(t *testing.T) {
	runWithBMCs(t, 100, 1, func(t *testing.T, c *scenario) {
		c.killNodes(c.nodes[:99]...)
		time.Sleep(time.Hour)
		err := c.runSession()
		requireDeferred(t, err, c.nodes[:99]...)
		require.ErrorContains(t, err, "dead (DOWN+NOT_RESPONDING: Not responding)")
		c.requireBoots(1, c.nodes[99])
	})
}

func TestPreviewShowsADeadNodeAsDeferred(t *testing.T) {
	runScenario(t, 3, 1, func(t *testing.T, c *scenario) {
		dead := c.nodes[1]
		c.killNodes(dead)
		time.Sleep(time.Hour)
		p, err := job.New(c.s.Journal, crus.Kind(c.s)).Preview(t.Context(), c.s.Spec)
		require.NoError(t, err)
		require.NoError(t, p.Err())
		states := map[string]job.HostState{}
		for _, h := range p.Job.Hosts {
			states[h.Name] = h.State
		}
		require.Equal(t, map[string]job.HostState{
			c.nodes[0]: job.HostWaiting, dead: job.HostDeferred, c.nodes[2]: job.HostWaiting,
		}, states)
		require.Len(t, p.Schedule.Deferred, 1)
		require.Contains(t, p.Schedule.Deferred[dead], "NOT_RESPONDING")
	})
}

// The nodes are dead at the selection, or Slurm notices that later.
func TestRepeatedRunUpgradesRepairedNodesWithinTheLimits(t *testing.T) {
	for _, deadFor := range []time.Duration{time.Hour, 2 * time.Minute} {
		runScenario(t, 9, 2, func(t *testing.T, c *scenario) {
			c.s.ID = "ticket-1"
			c.killNodes(c.nodes[:8]...)
			time.Sleep(deadFor)
			requireDeferred(t, c.runSession(), c.nodes[:8]...)

			c.repairNodes(c.nodes[1:8]...)
			c.KeepAllNodesBusy(10 * time.Minute)
			requireDeferred(t, c.runSession(), c.nodes[0])
			requireUpgraded(t, c.Admin, c.nodes[0])

			c.repairNodes(c.nodes[0])
			require.NoError(t, c.runSession())
			requireUpgraded(t, c.Admin)
			c.requireBoots(2, c.nodes[:8]...)
			c.requireBoots(1, c.nodes[8])
		})
	}
}

func TestContinueUpgradesANodeThatWasWoken(t *testing.T) {
	runWithBMCs(t, 2, 2, func(t *testing.T, c *scenario) {
		c.useScontrolReboot(slurmForReboots)
		c.Suspend(c.nodes[0])
		jobs, id := c.submitToService()
		status, err := jobs.Wait(t.Context(), id)
		require.NoError(t, err)
		require.Equal(t, lifecycle.StateDeferred, status.State)
		require.Regexp(t, "asleep.*POWERED_DOWN", hostNamed(status, c.nodes[0]).Message)

		require.NoError(t, c.s.WLM.Wake(t.Context(), c.nodes[:1]))
		time.Sleep(time.Hour)
		require.NoError(t, jobs.Continue(t.Context(), id))
		status, err = jobs.Wait(t.Context(), id)
		require.NoError(t, err)
		require.NoError(t, status.Err())
		c.requireBoots(2, c.nodes[0])
		c.requireBoots(1, c.nodes[1])
	})
}

func TestFailureBesideDeferredNodesKeepsItsKindAndBudget(t *testing.T) {
	runScenario(t, 9, 2, func(t *testing.T, c *scenario) {
		c.killNodes(c.nodes[:3]...)
		c.SetBootFault(c.nodes[4], memcompute.NeverBoots)
		time.Sleep(time.Hour)
		err := c.runSession()
		requireFailed(t, err, c.nodes[4])
		require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(err))
		require.ErrorContains(t, err, "3 nodes deferred")
		c.requireBoots(1, c.nodes[5:]...)
	})
}

func TestRepairedNodesThatFailUseTheBudget(t *testing.T) {
	runScenario(t, 9, 2, func(t *testing.T, c *scenario) {
		c.s.ID = "ticket-1"
		c.killNodes(c.nodes[:8]...)
		time.Sleep(time.Hour)
		requireDeferred(t, c.runSession(), c.nodes[:8]...)
		c.repairNodes(c.nodes[:8]...)
		for _, x := range c.nodes {
			c.SetBootFault(x, memcompute.NeverBoots)
		}
		for range 3 {
			require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(c.runSession()))
			require.Len(t, c.outOfServiceNodes(), 2)
		}
	})
}

// The session's drain must not stay on a node that is called deferred.
func TestNodeWhoseDrainCannotBeRemovedHasFailed(t *testing.T) {
	runWithBMCs(t, 1, 1, func(t *testing.T, c *scenario) {
		c.RunJobs(c.nodes[0], time.Hour)
		time.AfterFunc(time.Minute, func() {
			c.killNodes(c.nodes[0])
			c.ConfigureSlurm(memcompute.SlurmConfig{IsUnprivileged: true})
		})
		err := c.runSession()
		requireFailed(t, err, c.nodes[0])
		require.NotEqual(t, lifecycle.Deferred, lifecycle.KindOf(err))
	})
}

func TestFailedNodeThatFallsAsleepIsNotDeferred(t *testing.T) {
	runWithBMCs(t, 1, 1, func(t *testing.T, c *scenario) {
		c.s.ID = "ticket-1"
		c.useScontrolReboot(slurmForReboots)
		c.SetBootFault(c.nodes[0], memcompute.NeverRegisters)
		requireFailed(t, c.runSession(), c.nodes[0])
		c.Suspend(c.nodes[0])
		requireFailed(t, c.runSession(), c.nodes[0])
		state, _ := c.SlurmState(c.nodes[0])
		require.Contains(t, state, "+FAIL")
	})
}

func TestRepeatedRunDoesNotUndoALaterUpgrade(t *testing.T) {
	runScenario(t, 2, 2, func(t *testing.T, c *scenario) {
		c.s.ID = "ticket-1"
		c.killNodes(c.nodes[0])
		time.Sleep(time.Hour)
		requireDeferred(t, c.runSession(), c.nodes[0])
		c.repairNodes(c.nodes[0])

		later := c.s
		later.ID, later.Nodes = "ticket-2", c.nodes[0]
		later.StartingLabel, later.UpgradingLabel, later.FailedLabel = "", "", ""
		require.NoError(t, runSession(t, c.w, later))
		for range 2 {
			err := c.runSession()
			requireDeferred(t, err, c.nodes[0])
			require.ErrorContains(t, err, "ticket-2")
		}
		c.requireBoots(2, c.nodes[0])
	})
}
