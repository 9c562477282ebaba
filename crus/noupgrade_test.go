package crus_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

func TestSessionWithOnlyDeadNodesIsRefused(t *testing.T) {
	runScenario(t, size{nodes: 3, step: 2}, func(t *testing.T, sc *scenario) {
		sc.killNodes(sc.nodes...)
		time.Sleep(time.Hour) // until Slurm has noticed

		_, err := previewSelection(t.Context(), sc.session)
		require.ErrorIs(t, err, lifecycle.Precondition)

		err = sc.runSession()
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, sc.nodes[0])
		require.Empty(t, sc.GroupMembers("failed"), "the same request can be sent again")
	})
}

func TestSessionWithOnlyDeadAndSleepingNodesIsRefused(t *testing.T) {
	runWithBMCs(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
		sc.useScontrolReboot(slurmForReboots)
		sc.killNodes(sc.nodes[0])
		sc.Suspend(sc.nodes[1])
		time.Sleep(time.Hour) // until Slurm has noticed

		err := sc.runSession()

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "repair "+sc.nodes[0]+" (DOWN+NOT_RESPONDING: Not responding)")
		require.ErrorContains(t, err, "or wake "+sc.nodes[1])
	})
}

// The second node is dead at the selection, or Slurm notices that later.
func TestSessionWithOneCurrentNodeDefersTheDeadOne(t *testing.T) {
	for _, deadFor := range []time.Duration{time.Hour, 0} {
		t.Run("dead for "+deadFor.String(), func(t *testing.T) {
			runWithBMCs(t, size{nodes: 2, step: 2}, func(t *testing.T, sc *scenario) {
				sc.session.UpgradeTemplateID = "v2"
				sc.session.Image = func(_ context.Context, node string) (string, error) {
					return map[string]string{sc.nodes[0]: "v2"}[node], nil
				}
				sc.RunJobs(sc.nodes[1], time.Minute)
				sc.killNodes(sc.nodes[1])
				time.Sleep(deadFor)

				err := sc.runSession()

				requireDeferred(t, err, sc.nodes[1])
			})
		})
	}
}

func TestSessionIsDeferredIfAllNodesDieBeforeTheirTurn(t *testing.T) {
	for _, step := range []int{1, 2} {
		t.Run(fmt.Sprintf("step size %d", step), func(t *testing.T) {
			runScenario(t, size{nodes: 3, step: step}, func(t *testing.T, sc *scenario) {
				sc.killNodes(sc.nodes...)
				time.Sleep(2 * time.Minute) // Slurm has not set the nodes down yet
				sc.session.ID = "ticket-1"

				for range 2 {
					requireDeferred(t, sc.runSession(), sc.nodes...)
					requireUpgraded(t, sc.Admin, sc.nodes...)
				}
			})
		})
	}
}
