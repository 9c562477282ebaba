package engine_test

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

// plannerOf returns a planner that always restores p.
func plannerOf(p *lifecycle.Plan) lifecycle.Planner {
	return func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
		return p, nil
	}
}

func TestResumedRunRepeatsGuards(t *testing.T) {
	tests := map[string]struct {
		interruptedIn string
		guardErr      error // returned by the guard after the resume, and then by the run
		want          []string
	}{
		"not interrupted": {want: []string{"other", "guard", "between", "guarded", "last"}},
		"before the guard": {
			interruptedIn: "other",
			want:          []string{"other", "guard", "between", "guarded", "last"},
		},
		"between the steps": {interruptedIn: "between", want: []string{"between", "guard", "guarded", "last"}},
		"the guard now fails": {
			interruptedIn: "between",
			guardErr:      newTestError(lifecycle.Precondition),
			want:          []string{"between", "guard"},
		},
		"in the guarded step":  {interruptedIn: "guarded", want: []string{"guarded", "last"}},
		"past the guarded one": {interruptedIn: "last", want: []string{"last"}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()
			var calls []string
			isResumed := false
			newStep := func(id string, effect lifecycle.Effect, guards string) lifecycle.Step {
				return lifecycle.Step{ID: id, Effect: effect, Guards: guards, Do: func(ctx context.Context) error {
					calls = append(calls, id)
					if id == tt.interruptedIn {
						interrupt()
					}
					if id == "guard" && isResumed {
						return tt.guardErr
					}
					return ctx.Err()
				}}
			}
			p := &lifecycle.Plan{ID: "run", Kind: "toy", Target: "n1", Steps: []lifecycle.Step{
				newStep("other", lifecycle.Read, ""),
				newStep("guard", lifecycle.Read, "guarded"),
				newStep("between", lifecycle.Idempotent, ""),
				newStep("guarded", lifecycle.Idempotent, ""),
				newStep("last", lifecycle.Idempotent, ""),
			}}
			j := engine.WithJournal(journal.NewMemory())

			err := engine.Run(ctx, p, j)
			if tt.interruptedIn != "" {
				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
				calls = nil
				isResumed = true
				err = engine.Resume(t.Context(), p.ID, plannerOf(p), j)
			}

			require.Equal(t, tt.want, calls)
			require.ErrorIs(t, err, tt.guardErr)
		})
	}
}

func TestResumedRunKeepsTheOrderOfGuards(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var calls []string
	newStep := func(id, guards string) lifecycle.Step {
		return lifecycle.Step{ID: id, Effect: lifecycle.Read, Guards: guards, Do: func(ctx context.Context) error {
			calls = append(calls, id)
			if id == "second" {
				interrupt()
			}
			return ctx.Err()
		}}
	}
	p := &lifecycle.Plan{ID: "run", Kind: "toy", Target: "n1", Steps: []lifecycle.Step{
		newStep("change", ""), newStep("first", "guarded"), newStep("second", "guarded"), newStep("guarded", ""),
	}}
	p.Steps[0].Effect = lifecycle.Idempotent
	j := engine.WithJournal(journal.NewMemory())
	require.ErrorIs(t, engine.Run(ctx, p, j), lifecycle.Canceled)
	calls = nil

	require.NoError(t, engine.Resume(t.Context(), p.ID, plannerOf(p), j))

	require.Equal(t, []string{"first", "second", "guarded"}, calls)
}

func TestOnlyAReadStepGuardsALaterStep(t *testing.T) {
	tests := map[string]struct {
		effect lifecycle.Effect
		guards string
	}{
		"a change":        {lifecycle.Idempotent, "c"},
		"an earlier step": {lifecycle.Read, "a"},
		"itself":          {lifecycle.Read, "b"},
		"an unknown step": {lifecycle.Read, "x"},
		"a final step":    {lifecycle.Read, "z"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			script := newScriptedPlan()
			p := script.newPlan()
			p.Steps[1].Effect = tt.effect
			p.Steps[1].Guards = tt.guards

			require.ErrorIs(t, engine.Run(t.Context(), p), lifecycle.Invalid)
			require.Empty(t, script.calls)
		})
	}
}

func TestStepBegan(t *testing.T) {
	for failing, want := range map[string]bool{"before c": false, "do c": true} {
		t.Run("failure in "+failing, func(t *testing.T) {
			script := newScriptedPlan()
			script.fail[failing] = newTestError(lifecycle.Denied)
			ctx, interrupt := context.WithCancel(t.Context())
			var responses []bool
			script.on["do z"] = func(ctx context.Context) {
				require.False(t, lifecycle.StepBegan(ctx, "a"), "a read step has no intent")
				require.True(t, lifecycle.StepBegan(ctx, "b"))
				responses = append(responses, lifecycle.StepBegan(ctx, "c"))
				interrupt()
				script.fail["do z"] = ctx.Err()
			}
			j := engine.WithJournal(journal.NewMemory())

			require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(engine.Run(ctx, script.newPlan(), j)))
			require.ErrorIs(t, engine.Resume(t.Context(), "run-1", newTestPlanner(script), j), lifecycle.Denied)

			require.Equal(t, []bool{want, want}, responses, "before and after the resume")
		})
	}

	require.False(t, lifecycle.StepBegan(t.Context(), "b"), "outside a run")
}

// The second request may come while no process executes the run.
func TestSecondCancelEndsTheWaitOfAnInterruptedFinalStep(t *testing.T) {
	for cancels, wantWait := range map[int]time.Duration{1: time.Hour, 2: 0} {
		t.Run(fmt.Sprint(cancels, " requests"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				j := journal.NewMemory()
				cancelRun := func() {
					require.NoError(t, j.Signal(t.Context(), "run", journal.Request{Action: journal.ActionCancel}))
				}
				p := &lifecycle.Plan{ID: "run", Kind: "toy", Target: "n1"}
				p.Steps = []lifecycle.Step{
					{ID: "work", Effect: lifecycle.Idempotent, Do: func(ctx context.Context) error {
						cancelRun()
						return lifecycle.SafePoint(ctx)
					}},
				}
				isNeverUp := func(ctx context.Context) (bool, string, error) {
					return false, "it is off", lifecycle.SafePoint(ctx)
				}
				waitForever := func(ctx context.Context) error {
					return lifecycle.Wait(ctx, "the node", time.Second, time.Hour, isNeverUp)
				}
				p.Finally = []lifecycle.Step{
					{ID: "tidy", Effect: lifecycle.Idempotent, Timeout: 2 * time.Hour, Do: waitForever},
				}

				ctx, stop := context.WithTimeout(t.Context(), time.Minute)
				defer stop()
				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(engine.Run(ctx, p, engine.WithJournal(j))))
				if cancels == 2 {
					cancelRun()
				}

				began := time.Now()
				err := engine.Resume(t.Context(), p.ID, plannerOf(p), engine.WithJournal(j))

				require.Equal(t, lifecycle.StateNeedsAttention, lifecycle.StateOf(err))
				require.Equal(t, wantWait, time.Since(began).Truncate(time.Minute))
			})
		})
	}
}

// The deadline of a wait falls into a probe. The error must still name the blocker.
func TestTimeoutNamesTheBlockerAndNotTheInterruptedProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := lifecycle.Wait(t.Context(), "the node", time.Second, 10*time.Second+time.Millisecond,
			func(ctx context.Context) (bool, string, error) {
				select { // as the gates do, which turn the error of a probe into a reason
				case <-time.After(500 * time.Millisecond):
					return false, "the health command fails", nil
				case <-ctx.Done():
					return false, ctx.Err().Error(), nil
				}
			})

		require.ErrorContains(t, err, "the health command fails")
	})
}
