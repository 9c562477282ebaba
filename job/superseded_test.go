package job_test

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// restartSpec is a job that restarts hosts, and may install an update.
type restartSpec struct {
	Hosts  []string `json:"hosts"`
	Update string   `json:"update,omitempty"`
}

func (restartSpec) JobKind() string { return "restart" }

// newRestartService returns a service in which every restart ends with the given error.
func newRestartService(records journal.Journal, result error) *job.Service {
	plan := func(_ context.Context, host string) (*lifecycle.Plan, error) {
		restart := func(context.Context) error { return result }
		return &lifecycle.Plan{Kind: "restart", Target: host, Steps: []lifecycle.Step{
			{ID: stepid.Reboot, Effect: lifecycle.Idempotent, Disrupts: true, Do: restart},
			{ID: stepid.Return, Effect: lifecycle.Idempotent, Do: func(context.Context) error { return nil }},
		}}, nil
	}
	replan := func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
		return nil, lifecycle.Internal.Errorf("no run is interrupted")
	}

	return job.New(records, job.Define(job.Definition[restartSpec, struct{}]{
		Rollout: func(_ string, spec restartSpec, _ struct{}) (*rollout.Rollout, error) {
			return &rollout.Rollout{Hosts: spec.Hosts, Plan: plan, Planner: replan}, nil
		},
	}))
}

func TestJobIsSupersededOnlyByOneThatDoesItsWork(t *testing.T) {
	tests := map[string]struct{ firstUpdate, laterUpdate, want string }{
		"two plain restarts":              {want: "later"},
		"the same update":                 {firstUpdate: "v2", laterUpdate: "v2", want: "later"},
		"an update after a plain restart": {laterUpdate: "v2", want: "later"},
		"a plain restart after an update": {firstUpdate: "v2"},
		"another update":                  {firstUpdate: "v2", laterUpdate: "firmware"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				records := journal.NewMemory()
				failing := newRestartService(records, lifecycle.Internal.Errorf("no boot"))
				first := restartSpec{Hosts: []string{"a", "b"}, Update: tt.firstUpdate}
				require.Error(t, failing.Run(t.Context(), first, job.WithID("first")))
				time.Sleep(time.Hour)

				jobs := newRestartService(records, nil)
				later := restartSpec{Hosts: []string{"a", "b", "c"}, Update: tt.laterUpdate}
				require.NoError(t, jobs.Run(t.Context(), later, job.WithID("later")))

				status, err := jobs.Get(t.Context(), "first", job.WithOverview)
				require.NoError(t, err)
				require.Equal(t, tt.want, status.SupersededBy)
				continues := func(a job.Advice) bool { return a.Remedy == job.RemedyContinue }
				require.Equal(t, tt.want == "", slices.ContainsFunc(status.Advice, continues))
			})
		})
	}
}
