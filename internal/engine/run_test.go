package engine_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

// scriptedPlan is a plan whose steps record their calls and return what the test sets. The steps
// are a (Read), b (Idempotent), c (OneShot), and z in Finally. The calls of step a are named
// "done a" (Done), "before a" (Precondition) and "do a" (Do).
type scriptedPlan struct {
	calls []string
	done  map[string]bool                  // what Done returns
	fail  map[string]error                 // by call: its error
	on    map[string]func(context.Context) // by call: runs before it returns
}

func (s *scriptedPlan) recordCall(ctx context.Context, what, id string) error {
	s.calls = append(s.calls, what+" "+id)
	if f := s.on[what+" "+id]; f != nil {
		f(ctx)
	}
	return s.fail[what+" "+id]
}

func (s *scriptedPlan) newStep(id string, effect lifecycle.Effect) lifecycle.Step {
	return lifecycle.Step{
		ID: id, Summary: "do " + id, Effect: effect,
		Done: func(ctx context.Context) (bool, error) {
			err := s.recordCall(ctx, "done", id)
			return s.done[id], err
		},
		Precondition: func(ctx context.Context) error { return s.recordCall(ctx, "before", id) },
		Do: func(ctx context.Context) error {
			err := s.recordCall(ctx, "do", id)
			if err == nil {
				s.done[id] = true
			}
			return err
		},
	}
}

func (s *scriptedPlan) newPlan() *lifecycle.Plan {
	return &lifecycle.Plan{
		ID: "run-1", Kind: "test", Target: "node", Args: json.RawMessage(`{"a":1}`), Facts: json.RawMessage(`{"f":2}`),
		Steps: []lifecycle.Step{
			s.newStep("a", lifecycle.Read), s.newStep("b", lifecycle.Idempotent), s.newStep("c", lifecycle.OneShot),
		},
		Finally: []lifecycle.Step{s.newStep("z", lifecycle.Idempotent)},
	}
}

func newScriptedPlan() *scriptedPlan {
	return &scriptedPlan{done: map[string]bool{}, fail: map[string]error{}, on: map[string]func(context.Context){}}
}

// expectedCalls returns the calls of steps that run in full.
func expectedCalls(ids ...string) []string {
	var out []string
	for _, id := range ids {
		out = append(out, "done "+id, "before "+id, "do "+id)
	}
	return out
}

func newTestError(kind lifecycle.Kind) error {
	return kind.Errorf("%s here", kind)
}

func TestRunStates(t *testing.T) {
	tests := map[string]struct {
		arrange func(*scriptedPlan)
		state   lifecycle.State
		kind    lifecycle.Kind
		calls   []string
	}{
		"all done": {
			arrange: func(*scriptedPlan) {}, state: lifecycle.StateDone, calls: expectedCalls("a", "b", "c", "z"),
		},
		"a step that is already done is skipped": {
			arrange: func(s *scriptedPlan) { s.done["b"] = true }, state: lifecycle.StateDone,
			calls: slices.Concat(expectedCalls("a"), []string{"done b"}, expectedCalls("c", "z")),
		},
		"a precondition at first: refused, and no Finally": {
			arrange: func(s *scriptedPlan) { s.fail["before b"] = newTestError(lifecycle.Precondition) },
			state:   lifecycle.StateRefused, kind: lifecycle.Precondition,
			calls: slices.Concat(expectedCalls("a"), []string{"done b", "before b"}),
		},
		"a precondition later: failed, and Finally runs": {
			arrange: func(s *scriptedPlan) { s.fail["before c"] = newTestError(lifecycle.Precondition) },
			state:   lifecycle.StateFailed, kind: lifecycle.Incomplete,
			calls: slices.Concat(expectedCalls("a", "b"), []string{"done c", "before c"}, expectedCalls("z")),
		},
		"a step fails": {
			arrange: func(s *scriptedPlan) { s.fail["do b"] = newTestError(lifecycle.Denied) },
			state:   lifecycle.StateFailed, kind: lifecycle.Denied,
			calls: slices.Concat(expectedCalls("a", "b"), expectedCalls("z")),
		},
		"a response is lost, and Done finds the effect": {
			arrange: func(s *scriptedPlan) {
				s.fail["do c"] = newTestError(lifecycle.Unknown)
				s.on["do c"] = func(context.Context) { s.done["c"] = true }
			},
			state: lifecycle.StateDone,
			calls: slices.Concat(expectedCalls("a", "b", "c"), []string{"done c"}, expectedCalls("z")),
		},
		"a response is lost, and Done finds no effect": {
			arrange: func(s *scriptedPlan) { s.fail["do c"] = newTestError(lifecycle.Timeout) },
			state:   lifecycle.StateFailed, kind: lifecycle.Timeout,
			calls: slices.Concat(expectedCalls("a", "b", "c"), []string{"done c"}, expectedCalls("z")),
		},
		"Done resolves the unknown outcome of an idempotent step": {
			arrange: func(s *scriptedPlan) { s.fail["do b"] = newTestError(lifecycle.Unknown) },
			state:   lifecycle.StateFailed, kind: lifecycle.Unavailable,
			calls: slices.Concat(expectedCalls("a", "b"), []string{"done b"}, expectedCalls("z")),
		},
		"a response is lost, and Done fails": {
			arrange: func(s *scriptedPlan) {
				s.fail["do c"] = newTestError(lifecycle.Unavailable)
				s.on["do c"] = func(context.Context) { s.fail["done c"] = newTestError(lifecycle.Denied) }
			},
			state: lifecycle.StateUnknown, kind: lifecycle.Unknown,
			calls: slices.Concat(expectedCalls("a", "b", "c"), []string{"done c"}, expectedCalls("z")),
		},
		"Finally fails": {
			arrange: func(s *scriptedPlan) {
				s.fail["do c"] = newTestError(lifecycle.Denied)
				s.fail["do z"] = newTestError(lifecycle.Unavailable)
			},
			state: lifecycle.StateNeedsAttention, kind: lifecycle.Denied,
			calls: slices.Concat(expectedCalls("a", "b", "c", "z"), []string{"done z"}),
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			script := newScriptedPlan()
			tt.arrange(script)
			j := journal.NewMemory()

			err := engine.Run(t.Context(), script.newPlan(), engine.WithJournal(j))

			require.Equal(t, tt.state, lifecycle.StateOf(err), "%v", err)
			if tt.kind != "" {
				require.ErrorIs(t, err, tt.kind)
			}
			if diff := cmp.Diff(tt.calls, script.calls); diff != "" {
				t.Errorf("calls (-want +got):\n%s", diff)
			}
			status, err := journal.ReadStatus(t.Context(), j, "run-1")
			require.NoError(t, err)
			require.Equal(t, tt.state, status.State)
		})
	}
}

// The journal has the intent before the effect, and the result after it.
func TestRunRecords(t *testing.T) {
	script := newScriptedPlan()
	j := journal.NewMemory()
	seen := func(ctx context.Context) {
		records, err := j.Records(ctx, "run-1")
		require.NoError(t, err)
		last := records[len(records)-1]
		script.calls = append(script.calls, fmt.Sprintf("journal has %s of %s", last.Type, last.Step))
	}
	script.on["do b"], script.on["before c"] = seen, seen

	require.NoError(t, engine.Run(t.Context(), script.newPlan(), engine.WithJournal(j), lifecycle.WithActor("ops"),
		lifecycle.WithRequestID("r-9")))

	require.Contains(t, script.calls, "journal has intent of b")
	require.Contains(t, script.calls, "journal has result of b")

	records, err := j.Records(t.Context(), "run-1")
	require.NoError(t, err)
	var got []string
	for _, r := range records {
		require.Equal(t, "ops", r.Actor)
		require.Equal(t, "r-9", r.Request)
		got = append(got, strings.Join(strings.Fields(fmt.Sprintln(r.Type, r.Step, r.Outcome, r.State)), " "))
	}
	want := []string{
		"plan", "result a done", "intent b", "result b done", "intent c", "result c done", "intent z",
		"result z done", "end done",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("records (-want +got):\n%s", diff)
	}
}

func TestRunRefusesBadPlans(t *testing.T) {
	tests := map[string]func(*lifecycle.Plan){
		"no ID":          func(p *lifecycle.Plan) { p.ID = "" },
		"no steps":       func(p *lifecycle.Plan) { p.Steps = nil },
		"one ID twice":   func(p *lifecycle.Plan) { p.Finally[0].ID = "a" },
		"nothing to do":  func(p *lifecycle.Plan) { p.Steps[1].Do = nil },
		"unknown effect": func(p *lifecycle.Plan) { p.Steps[1].Effect = "" },
	}
	for name, change := range tests {
		t.Run(name, func(t *testing.T) {
			script := newScriptedPlan()
			p := script.newPlan()
			change(p)

			require.ErrorIs(t, engine.Run(t.Context(), p), lifecycle.Invalid)
			require.Empty(t, script.calls)
		})
	}
}

func isIntentOf(step string) func(journal.Record) bool {
	return func(r journal.Record) bool { return r.Type == journal.RecordIntent && r.Step == step }
}

func isResultOf(step string) func(journal.Record) bool {
	return func(r journal.Record) bool { return r.Type == journal.RecordResult && r.Step == step }
}

// runUntilCrash runs the plan, and kills the controller once a matching record is durable. It
// forgets the calls up to then.
func runUntilCrash(t *testing.T, s *scriptedPlan, j *journal.Memory, matches func(journal.Record) bool) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	first := j.Process("first")
	j.OnAppend(func(before bool, _ journal.Lease, r journal.Record) error {
		if !before && matches(r) {
			first.Kill()
			cancel()
			return errors.New("killed")
		}
		return nil
	})

	require.Error(t, engine.Run(ctx, s.newPlan(), engine.WithJournal(first)))
	j.OnAppend(nil)
	s.calls = nil
}

func newTestPlanner(s *scriptedPlan) lifecycle.Planner {
	return func(_ context.Context, kind string, args, facts json.RawMessage) (*lifecycle.Plan, error) {
		s.calls = append(s.calls, fmt.Sprintf("planner %s %s %s", kind, args, facts))
		return s.newPlan(), nil
	}
}

// planned is the call that newTestPlanner records.
const planned = `planner test {"a":1} {"f":2}`

func TestResume(t *testing.T) {
	tests := map[string]struct {
		at      func(journal.Record) bool
		arrange func(*scriptedPlan)
		state   lifecycle.State
		calls   []string
	}{
		"a step with a result is not checked again": {
			at: isResultOf("b"), state: lifecycle.StateDone, calls: expectedCalls("c", "z"),
		},
		"the interrupted step took effect": {
			at: isIntentOf("c"), arrange: func(s *scriptedPlan) { s.done["c"] = true }, state: lifecycle.StateDone,
			calls: slices.Concat([]string{"done c"}, expectedCalls("z")),
		},
		"the interrupted step had no effect": {
			at: isIntentOf("c"), state: lifecycle.StateDone, calls: expectedCalls("c", "z"),
		},
		"the interrupted step cannot be checked": {
			at: isIntentOf("c"), arrange: func(s *scriptedPlan) { s.fail["done c"] = newTestError(lifecycle.Denied) },
			state: lifecycle.StateUnknown, calls: slices.Concat([]string{"done c"}, expectedCalls("z")),
		},
		"in Finally": {
			at: isIntentOf("z"), state: lifecycle.StateDone, calls: expectedCalls("z"),
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			script := newScriptedPlan()
			j := journal.NewMemory()
			runUntilCrash(t, script, j, tt.at)
			if tt.arrange != nil {
				tt.arrange(script)
			}

			err := engine.Resume(t.Context(), "run-1", newTestPlanner(script), engine.WithJournal(j))

			require.Equal(t, tt.state, lifecycle.StateOf(err), "%v", err)
			if diff := cmp.Diff(slices.Concat([]string{planned}, tt.calls), script.calls); diff != "" {
				t.Errorf("calls (-want +got):\n%s", diff)
			}
		})
	}
}

// A failed run that crashes in its Finally steps resumes there, and ends failed.
func TestResumeAfterFailure(t *testing.T) {
	script := newScriptedPlan()
	j := journal.NewMemory()
	script.fail["do c"] = newTestError(lifecycle.Denied)
	runUntilCrash(t, script, j, func(r journal.Record) bool { return r.Step == "z" })
	delete(script.fail, "do c")

	err := engine.Resume(t.Context(), "run-1", newTestPlanner(script), engine.WithJournal(j))

	require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
	require.ErrorIs(t, err, lifecycle.Denied)
	require.Equal(t, slices.Concat([]string{planned}, expectedCalls("z")), script.calls)
}

func TestResumeRefuses(t *testing.T) {
	tests := map[string]struct {
		planner           func(*scriptedPlan) lifecycle.Planner
		run               string
		kind              lifecycle.Kind
		needsOnlyNewSteps bool
	}{
		"an unknown run": {run: "run-9", planner: newTestPlanner, kind: lifecycle.NotFound},
		"no planner": {
			run: "run-1", planner: func(*scriptedPlan) lifecycle.Planner { return nil }, kind: lifecycle.Invalid,
		},
		"a renamed step": {
			run: "run-1", kind: lifecycle.Conflict, needsOnlyNewSteps: true,
			planner: func(s *scriptedPlan) lifecycle.Planner {
				p := s.newPlan()
				p.Steps[1].ID = "x"
				return plannerOf(p)
			},
		},
		"an extra step": {
			run: "run-1", kind: lifecycle.Conflict, needsOnlyNewSteps: true,
			planner: func(s *scriptedPlan) lifecycle.Planner {
				p := s.newPlan()
				p.Finally = append(p.Finally, s.newStep("y", lifecycle.Read))
				return plannerOf(p)
			},
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			script := newScriptedPlan()
			j := journal.NewMemory()
			runUntilCrash(t, script, j, func(r journal.Record) bool { return r.Step == "a" })

			err := engine.Resume(t.Context(), tt.run, tt.planner(script), engine.WithJournal(j))

			require.ErrorIs(t, err, tt.kind)
			require.Equal(t, tt.needsOnlyNewSteps, engine.NeedsOnlyNewSteps(err))
			require.NotContains(t, script.calls, "do b")
		})
	}
}

func TestResumeEndedRun(t *testing.T) {
	script := newScriptedPlan()
	j := journal.NewMemory()
	require.NoError(t, engine.Run(t.Context(), script.newPlan(), engine.WithJournal(j)))

	require.ErrorIs(t, engine.Resume(t.Context(), "run-1", newTestPlanner(script), engine.WithJournal(j)),
		lifecycle.Precondition)
	require.ErrorIs(t, engine.Run(t.Context(), script.newPlan(), engine.WithJournal(j)), lifecycle.Conflict,
		"the same run again")
}

// A canceled context interrupts the run, which stays open. Resume checks whether the interrupted
// step took effect.
func TestInterrupted(t *testing.T) {
	script := newScriptedPlan()
	j := journal.NewMemory()
	ctx, cancel := context.WithCancel(t.Context())
	script.on["do c"] = func(context.Context) { cancel() }
	script.fail["do c"] = context.Canceled

	err := engine.Run(ctx, script.newPlan(), engine.WithJournal(j))
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
	require.ErrorIs(t, err, lifecycle.Canceled)

	delete(script.fail, "do c")
	delete(script.on, "do c")
	script.calls = nil
	require.NoError(t, engine.Resume(t.Context(), "run-1", newTestPlanner(script), engine.WithJournal(j)))
	require.Equal(t, slices.Concat([]string{planned}, expectedCalls("c", "z")), script.calls)
}

// A request to cancel reaches a run in another process at its next safe point.
func TestCancelWhileExecuted(t *testing.T) {
	script := newScriptedPlan()
	j := journal.NewMemory()
	other := j.Process("other")
	script.on["do b"] = func(ctx context.Context) {
		require.NoError(t, engine.Cancel(ctx, "run-1", newTestPlanner(script), "no more", engine.WithJournal(other),
			lifecycle.WithActor("ops")))
	}

	err := engine.Run(t.Context(), script.newPlan(), engine.WithJournal(j.Process("owner")))

	require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err), "%v", err)
	require.ErrorContains(t, err, "ops: no more")
	require.NotContains(t, script.calls, "do c")
	require.Contains(t, script.calls, "do z")
}

// Canceling a run that was killed inside a step first checks whether the step took effect, so that
// every intent has a result (I14).
func TestCancelAfterCrashInAStep(t *testing.T) {
	tests := map[string]struct {
		arrange func(*scriptedPlan)
		step    string
		state   lifecycle.State
		want    lifecycle.Outcome
	}{
		"it had happened": {
			arrange: func(s *scriptedPlan) { s.done["c"] = true }, step: "c", state: lifecycle.StateCanceled,
			want: lifecycle.OutcomeUnchanged,
		},
		"it happens a moment later": {arrange: func(s *scriptedPlan) {
			checks := 0
			s.on["done c"] = func(context.Context) { checks++; s.done["c"] = checks > 3 }
		}, step: "c", state: lifecycle.StateCanceled, want: lifecycle.OutcomeUnchanged},
		"it had not happened": {
			arrange: func(*scriptedPlan) {}, step: "c", state: lifecycle.StateCanceled, want: lifecycle.OutcomeFailed,
		},
		"an idempotent step": {
			arrange: func(*scriptedPlan) {}, step: "b", state: lifecycle.StateCanceled, want: lifecycle.OutcomeFailed,
		},
		"it cannot be checked": {
			arrange: func(s *scriptedPlan) { s.fail["done c"] = newTestError(lifecycle.Denied) }, step: "c",
			state: lifecycle.StateUnknown, want: lifecycle.OutcomeFailed,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				script := newScriptedPlan()
				j := journal.NewMemory()
				runUntilCrash(t, script, j, isIntentOf(tt.step))
				tt.arrange(script)

				err := engine.Cancel(t.Context(), "run-1", newTestPlanner(script), "no more", engine.WithJournal(j))

				if tt.state == lifecycle.StateCanceled {
					require.NoError(t, err)
				} else {
					require.Equal(t, tt.state, lifecycle.StateOf(err))
				}
				require.NotContains(t, script.calls, "do "+tt.step)
				require.Contains(t, script.calls, "do z", "Finally runs")

				status, err := journal.ReadStatus(t.Context(), j, "run-1")
				require.NoError(t, err)
				require.Equal(t, tt.state, status.State)
				for _, step := range status.Steps {
					require.False(t, step.Begun, "%s has an intent without a result", step.ID)
					if step.ID == tt.step {
						require.Equal(t, tt.want, step.Outcome)
					}
				}
			})
		})
	}
}

// A dry run calls Done and Precondition, and neither Do nor the journal.
func TestDryRun(t *testing.T) {
	script := newScriptedPlan()
	script.done["b"] = true
	script.fail["before c"] = lifecycle.NotYet
	script.fail["before z"] = newTestError(lifecycle.Precondition)

	previews, err := engine.DryRun(t.Context(), script.newPlan(), engine.WithJournal(untouchableJournal{}))

	require.NoError(t, err)
	var got []lifecycle.Outcome
	for _, f := range previews {
		got = append(got, f.Verdict)
	}
	require.Equal(t, []lifecycle.Outcome{
		lifecycle.OutcomeCheckedLater,
		lifecycle.OutcomeAlreadyDone,
		lifecycle.OutcomeCheckedLater,
		lifecycle.OutcomeRefused,
	}, got)
	for _, call := range script.calls {
		require.NotContains(t, call, "do ")
	}
}

// untouchableJournal is a journal that must not be touched.
type untouchableJournal struct{ journal.Journal }

// A wait reports its blocker to observers, and names it when it times out (I11).
func TestWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		script := newScriptedPlan()
		var waited []string
		script.on["do b"] = func(ctx context.Context) {
			n := 0
			script.fail["do b"] = lifecycle.Wait(ctx, "the node to respond", time.Second, time.Minute,
				func(context.Context) (bool, string, error) {
					n++
					if n > 30 {
						return false, "", newTestError(lifecycle.Unavailable)
					}
					return false, "it is booting", nil
				})
		}

		err := engine.Run(t.Context(), script.newPlan(), lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventWait {
				waited = append(waited, e.Step+": "+e.Detail)
			}
		}))

		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "timed out after 1m0s waiting for the node to respond: unavailable here")
		require.Equal(t, []string{
			"b: the node to respond: it is booting", "b: the node to respond: unavailable here",
		}, waited)
	})
}

// A wait that ends early, at its caller's deadline, reports how long it really took.
func TestWaitHonorsCallerDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()

		err := lifecycle.Wait(ctx, "the node to respond", time.Second, time.Minute,
			func(context.Context) (bool, string, error) {
				return false, "it is booting", nil
			})

		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "timed out after 2s waiting for the node to respond: it is booting")
	})
}

// CheckLease fails once a second owner has taken over the run in the middle of a step.
func TestCheckLease(t *testing.T) {
	script := newScriptedPlan()
	j := journal.NewMemory()
	first, second := j.Process("first"), j.Process("second")
	script.on["do b"] = func(ctx context.Context) {
		require.NoError(t, lifecycle.CheckLease(ctx))
		first.ExpireLeases()
		script.on["do b"] = nil
		script.fail["do b"] = nil
		require.NoError(t, engine.Resume(context.WithoutCancel(t.Context()), "run-1", newTestPlanner(script),
			engine.WithJournal(second)))
		script.fail["do b"] = lifecycle.CheckLease(ctx)
	}

	err := engine.Run(t.Context(), script.newPlan(), engine.WithJournal(first))

	require.ErrorIs(t, err, lifecycle.Conflict)
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), "the run is the other owner's")
	require.NoError(t, lifecycle.CheckLease(t.Context()), "outside a run there is nothing to lose")
}

// Once a run has changed its target, a check that gets no response is retried. Before the first
// change, the run ends at once.
func TestChecksAreRetriedAfterAChange(t *testing.T) {
	const outage = 3 * time.Minute
	nothing := func(context.Context) error { return nil }
	// runAfter runs the earlier steps, and then one whose check fails during the outage.
	runAfter := func(t *testing.T, earlier ...lifecycle.Step) (checks int, err error) {
		began := time.Now()
		check := func(context.Context) (bool, error) {
			checks++
			if time.Since(began) < outage {
				return false, newTestError(lifecycle.Unavailable)
			}
			return false, nil
		}
		checked := lifecycle.Step{ID: "b", Effect: lifecycle.Idempotent, Done: check, Do: nothing}
		plan := &lifecycle.Plan{ID: "r", Kind: "toy", Target: "n", Steps: append(earlier, checked)}

		err = engine.Run(t.Context(), plan, engine.WithJournal(journal.NewMemory()))
		return checks, err
	}

	t.Run("after a change", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()

			_, err := runAfter(t, lifecycle.Step{ID: "a", Effect: lifecycle.Idempotent, Do: nothing})

			require.NoError(t, err)
			require.WithinDuration(t, began.Add(outage), time.Now(), 5*time.Second)
		})
	})

	t.Run("before any change", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			checks, err := runAfter(t)

			require.ErrorIs(t, err, lifecycle.Unavailable)
			require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
			require.Equal(t, 1, checks)
		})
	})
}

func TestEventString(t *testing.T) {
	tests := map[string]lifecycle.Event{
		"job j: reboot begins":   {Type: lifecycle.EventJob, Job: "j", Operation: "reboot"},
		"n1: node 1 of 2 begins": {Type: lifecycle.EventHost, Job: "j", Node: "n1", Index: 1, Total: 2},
		"job j: reboot ended: done": {
			Type: lifecycle.EventJobEnd, Job: "j", Operation: "reboot", State: lifecycle.StateDone,
		},
		"n1: run r1 begins: ncn.reboot": {
			Type: lifecycle.EventPlan, Run: "r1", Node: "n1", Summary: "ncn.reboot",
		},
		"n1 2/9 drain: evict its pods": {
			Type: lifecycle.EventStep, Node: "n1", Step: "drain", Index: 2, Total: 9, Summary: "evict its pods",
		},
		"n1 2/9 drain: waiting for 3 pods": {
			Type: lifecycle.EventWait, Node: "n1", Step: "drain", Index: 2, Total: 9, Detail: "3 pods",
		},
		"n1: run r1 ended: failed: no DHCP": {
			Type: lifecycle.EventEnd, Run: "r1", Node: "n1", State: lifecycle.StateFailed, Detail: "no DHCP",
		},
		"n1 2/9 drain: evict its pods: done": {
			Type: lifecycle.EventResult, Node: "n1", Step: "drain", Index: 2, Total: 9, Summary: "evict its pods",
			Outcome: lifecycle.OutcomeDone,
		},
	}
	for want, e := range tests {
		t.Run(want, func(t *testing.T) { require.Equal(t, want, e.String()) })
	}
}

func TestCheckThatUsesUpTheTimeoutKeepsItsError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		script := newScriptedPlan()
		cause := lifecycle.Timeout.Errorf("the node is still on")
		script.on["done z"] = func(ctx context.Context) { <-ctx.Done() }
		script.fail["done z"] = cause

		require.ErrorIs(t, engine.Run(t.Context(), script.newPlan()), cause)
	})
}
