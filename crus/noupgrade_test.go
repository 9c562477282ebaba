package crus_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/job"
)

func TestSessionWithOnlyDeadNodesIsRefused(t *testing.T) {
	runScenario(t, 3, 2, func(t *testing.T, c *scenario) {
		c.killNodes(c.nodes...)
		time.Sleep(time.Hour)
		_, err := previewSelection(t.Context(), c.s)
		require.ErrorIs(t, err, lifecycle.Precondition)
		err = c.runSession()
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, c.nodes[0])
		require.Empty(t, c.GroupMembers("failed"), "the same request can be sent again")
	})
}

func TestSessionWithOnlyDeadAndSleepingNodesIsRefused(t *testing.T) {
	runWithBMCs(t, 2, 2, func(t *testing.T, c *scenario) {
		c.useScontrolReboot(slurmForReboots)
		c.killNodes(c.nodes[0])
		c.Suspend(c.nodes[1])
		time.Sleep(time.Hour)
		err := c.runSession()
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "repair "+c.nodes[0]+" (DOWN+NOT_RESPONDING: Not responding)")
		require.ErrorContains(t, err, "or wake "+c.nodes[1])
	})
}

// The second node is dead at the selection, or Slurm notices that later.
func TestSessionWithOneCurrentNodeDefersTheDeadOne(t *testing.T) {
	for _, deadFor := range []time.Duration{time.Hour, 0} {
		runWithBMCs(t, 2, 2, func(t *testing.T, c *scenario) {
			c.s.UpgradeTemplateID = "v2"
			c.s.Image = func(_ context.Context, x string) (string, error) {
				return map[string]string{c.nodes[0]: "v2"}[x], nil
			}
			c.RunJobs(c.nodes[1], time.Minute)
			c.killNodes(c.nodes[1])
			time.Sleep(deadFor)
			requireDeferred(t, c.runSession(), c.nodes[1])
		})
	}
}

func TestSessionIsDeferredIfAllNodesDieBeforeTheirTurn(t *testing.T) {
	for _, step := range []int{1, 2} {
		runScenario(t, 3, step, func(t *testing.T, c *scenario) {
			c.killNodes(c.nodes...)
			time.Sleep(2 * time.Minute) // Slurm has not set the nodes down yet
			c.s.ID = "ticket-1"
			for range 2 {
				requireDeferred(t, c.runSession(), c.nodes...)
				requireUpgraded(t, c.Admin, c.nodes...)
			}
		})
	}
}

func previewSelection(ctx context.Context, s crus.Session) (crus.Selection, error) {
	preview, err := job.New(s.Journal, crus.Kind(s)).Preview(ctx, s.Spec)
	selection, _ := preview.Details.(crus.Selection)
	return selection, err
}
