package engine_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

type scriptedReservation struct{ *scriptedPlan }

func (r scriptedReservation) Enter(ctx context.Context) error {
	execution, _ := lifecycle.ExecutionFrom(ctx)
	return r.recordCall(ctx, "enter", execution.Step)
}

func (r scriptedReservation) Check(context.Context) error { return r.fail["check"] }

func (r scriptedReservation) Leave(ctx context.Context, isUnused bool) {
	_ = r.recordCall(ctx, "leave", fmt.Sprint("unused=", isUnused))
}

func newReservedPlan() (*scriptedPlan, *lifecycle.Plan) {
	s := newScriptedPlan()
	p := s.newPlan()
	p.Reservation = scriptedReservation{s}
	return s, p
}

// takeEffects returns and forgets the calls of Do and of the reservation.
func (s *scriptedPlan) takeEffects() string {
	isCheck := func(c string) bool { return strings.HasPrefix(c, "done ") || strings.HasPrefix(c, "before ") }
	effects := slices.DeleteFunc(s.calls, isCheck)
	s.calls = nil
	return strings.Join(effects, ", ")
}

func TestReservationPrecedesEachStep(t *testing.T) {
	tests := map[string]struct {
		failAt string
		kind   lifecycle.Kind
		state  lifecycle.State
		then   string // the calls after "enter b"
	}{
		"granted": {state: lifecycle.StateDone, then: "do b, enter c, do c, do z, leave unused=false"},
		"refused before a change": {
			failAt: "b", kind: lifecycle.Precondition,
			state: lifecycle.StateRefused, then: "leave unused=true",
		},
		"lost after a change": {
			failAt: "c", kind: lifecycle.Conflict,
			state: lifecycle.StateFailed, then: "do b, enter c, do z, leave unused=false",
		},
		"no response after a change": {
			failAt: "c", kind: lifecycle.Unavailable,
			state: lifecycle.StateOpen, then: "do b, enter c, leave unused=false",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			script, p := newReservedPlan()
			script.fail["enter "+tt.failAt] = tt.kind

			err := engine.Run(t.Context(), p)

			require.Equal(t, tt.kind, lifecycle.KindOf(err))
			require.Equal(t, tt.state, lifecycle.StateOf(err))
			require.Equal(t, "enter a, do a, enter b, "+tt.then, script.takeEffects())
		})
	}
}

func TestRunThatIsInterruptedInItsReservationResumes(t *testing.T) {
	script, p := newReservedPlan()
	withJournal := engine.WithJournal(journal.NewMemory())
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	script.on["enter b"] = func(context.Context) { interrupt() }
	script.fail["enter b"] = context.Canceled

	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(engine.Run(ctx, p, withJournal)))
	require.Equal(t, "enter a, do a, enter b, leave unused=false", script.takeEffects())

	clear(script.fail)
	require.NoError(t, engine.Resume(t.Context(), p.ID, plannerOf(p), withJournal))
	require.Contains(t, script.takeEffects(), "enter b, do b, enter c, do c, do z, leave unused=false")
}

func TestFenceChecksTheReservation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		script, p := newReservedPlan()
		var responses []lifecycle.Kind
		script.on["do b"] = func(ctx context.Context) {
			for _, result := range []error{lifecycle.Conflict, nil} {
				script.fail["check"] = result
				responses = append(responses, lifecycle.KindOf(lifecycle.CheckLease(ctx)))
			}
		}

		require.NoError(t, engine.Run(t.Context(), p))

		require.Equal(t, []lifecycle.Kind{lifecycle.Conflict, ""}, responses)
	})
}

func TestPanicOfTheReservationStopsTheStep(t *testing.T) {
	script, p := newReservedPlan()
	script.on["enter a"] = func(context.Context) { panic("a bug") }
	script.on["leave unused=true"] = script.on["enter a"]

	require.ErrorContains(t, engine.Run(t.Context(), p), "a bug")
	require.Equal(t, "enter a, leave unused=true", script.takeEffects())
}

func TestDryRunReservesNothing(t *testing.T) {
	script, p := newReservedPlan()

	_, err := engine.DryRun(t.Context(), p)

	require.NoError(t, err)
	require.NotRegexp(t, "enter|leave", script.takeEffects())
}
