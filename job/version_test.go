package job_test

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// newVersion returns a program whose kind has no Replan. The steps are one-shot, and "undo" is
// final.
func newVersion(j journal.Journal, steps string, do func(id string)) *job.Service {
	plan := func(context.Context, string) (*lifecycle.Plan, error) {
		p := &lifecycle.Plan{Kind: "flash.host", Target: "n1"}
		for id := range strings.FieldsSeq(steps) {
			s := lifecycle.Step{
				ID:     id,
				Effect: lifecycle.OneShot,
				Do:     func(context.Context) error { do(id); return nil },
			}
			if id == "undo" {
				p.Finally = append(p.Finally, s)
			} else {
				p.Steps = append(p.Steps, s)
			}
		}
		return p, nil
	}
	restore := func(ctx context.Context, _ string, _, _ json.RawMessage) (*lifecycle.Plan, error) {
		return plan(ctx, "")
	}

	return job.New(j, job.Define(job.Definition[flashSpec, struct{}]{
		Rollout: func(_ string, spec flashSpec, _ struct{}) (*rollout.Rollout, error) {
			return &rollout.Rollout{Hosts: spec.Hosts, Plan: plan, Planner: restore}, nil
		},
	}))
}

// A program with the steps "a b undo" crashes after "a", and a version with other steps takes over.
func TestCustomKindResumesWithChangedSteps(t *testing.T) {
	tests := []struct {
		steps, ran string
		state      job.HostState
	}{
		{steps: "a new b undo", ran: "a undo new b undo", state: job.HostDone},
		{steps: "a b new undo", ran: "a undo b new undo", state: job.HostDone},
		{steps: "new a b undo", ran: "a undo b undo", state: job.HostDone},
		{steps: "renamed b undo", ran: "a undo", state: job.HostFailed},
		{steps: "a b", ran: "a", state: job.HostNeedsAttention},
	}

	for _, tt := range tests {
		t.Run(tt.steps, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				j := journal.NewMemory()
				ran := []string{}
				record := func(id string) { ran = append(ran, id) }
				ctx, crash := context.WithCancel(t.Context())
				defer crash()
				first := newVersion(j, "a b undo", record).With(lifecycle.WithObserver(func(e lifecycle.Event) {
					if e.Type == lifecycle.EventResult {
						crash()
					}
				}))
				require.ErrorIs(t, first.Run(ctx, newFlashSpec("n1"), job.WithID("j")), lifecycle.Canceled)

				second := newVersion(j, tt.steps, record)
				err := second.Execute(t.Context(), "j")

				status, _ := second.Get(t.Context(), "j")
				require.Equal(t, tt.state, status.Hosts[0].State, "%v", err)
				require.Equal(t, strings.Fields(tt.ran), ran)

				if err != nil {
					retryErr := second.Run(t.Context(), newFlashSpec("n1"), job.WithID("j"))
					require.ErrorIs(t, retryErr, lifecycle.ErrNeedsAttention)
					require.NoError(t, second.Continue(t.Context(), "j"))
				}
				require.NoError(t, second.Run(t.Context(), newFlashSpec("n1"), job.WithID("j")))
			})
		})
	}
}
