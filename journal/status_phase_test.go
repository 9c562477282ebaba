package journal_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

func TestOnlyStepsThatRunAfterAFailureAreCleanup(t *testing.T) {
	plan := &journal.PlanRecord{
		Steps:   []journal.StepRecord{{ID: "drain"}, {ID: "taint"}, {ID: "reboot"}},
		Finally: []journal.StepRecord{{ID: "tidy"}},
	}

	status := journal.StatusOf([]journal.Record{
		{Type: journal.RecordPlan, Plan: plan},
		{Type: journal.RecordResult, Step: "drain", Outcome: lifecycle.OutcomeFailed},
		{Type: journal.RecordEnding},
	})

	var phases []string
	for _, step := range status.Steps {
		phases = append(phases, step.Phase)
	}
	require.Equal(t, []string{"Drain", "Drain", "Reboot", "Cleanup"}, phases)
}
