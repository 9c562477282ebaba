package job_test

import (
	"context"
	"encoding/json"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// A step refuses, and a dead host uses up the limit. Each preview option disables one of the two
// refusals.
func TestPreviewReportsTheFirstRefusalThatWasAskedFor(t *testing.T) {
	closed := errors.New("the gate is closed")
	var plans atomic.Int64
	r := &rollout.Rollout{Hosts: []string{"n1", "n2"}}
	r.Plan = func(_ context.Context, host string) (*lifecycle.Plan, error) {
		plans.Add(1)
		refuse := func(context.Context) error { return closed }
		step := lifecycle.Step{ID: "greet", Effect: lifecycle.Idempotent, Precondition: refuse, Do: refuse}
		return &lifecycle.Plan{Kind: "greeting.host", Target: host, Steps: []lifecycle.Step{step}}, nil
	}
	r.Planner = func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
		return nil, closed
	}
	r.Unavailable = func(context.Context) ([]lifecycle.Disruption, error) {
		return []lifecycle.Disruption{{Host: "n3", Reason: "dead"}}, nil
	}
	jobs := job.New(nil, job.Define(job.Definition[Greeting, struct{}]{
		Rollout: func(string, Greeting, struct{}) (*rollout.Rollout, error) { return r, nil },
	}))

	refusal := func(opts ...job.PreviewOption) error {
		spec := Greeting{Hosts: r.Hosts}
		p, err := jobs.Preview(t.Context(), spec, opts...)
		require.NoError(t, err)
		require.Equal(t, spec, p.Spec)
		require.EqualValues(t, 2, plans.Swap(0), "each host is planned once")
		return p.Err()
	}

	require.ErrorContains(t, refusal(), closed.Error())

	blocked := refusal(job.SkipSteps())
	require.ErrorIs(t, blocked, lifecycle.Precondition)
	require.ErrorContains(t, blocked, "would not start n1, n2")

	require.NoError(t, refusal(job.SkipSteps(), job.AllowWaiting()))
}
