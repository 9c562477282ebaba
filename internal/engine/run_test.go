package engine_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

// scriptedPlan is a plan whose steps record their calls and return what the test sets.
type scriptedPlan struct {
	calls []string
	done  map[string]bool  // what Done returns
	fail  map[string]error // by "before a", "do a", "done a"
	on    map[string]func(context.Context)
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
	for name, c := range map[string]struct {
		set   func(*scriptedPlan)
		state lifecycle.State
		kind  lifecycle.Kind
		calls []string
	}{
		"all done": {
			set: func(*scriptedPlan) {}, state: lifecycle.StateDone, calls: expectedCalls("a", "b", "c", "z"),
		},
		"what is in place is skipped": {
			set: func(s *scriptedPlan) { s.done["b"] = true }, state: lifecycle.StateDone,
			calls: slices.Concat(expectedCalls("a"), []string{"done b"}, expectedCalls("c", "z")),
		},
		"a precondition at first: refused, and no Finally": {
			set:   func(s *scriptedPlan) { s.fail["before b"] = newTestError(lifecycle.Precondition) },
			state: lifecycle.StateRefused, kind: lifecycle.Precondition,
			calls: slices.Concat(expectedCalls("a"), []string{"done b", "before b"}),
		},
		"a precondition later: failed, and Finally runs": {
			set:   func(s *scriptedPlan) { s.fail["before c"] = newTestError(lifecycle.Precondition) },
			state: lifecycle.StateFailed, kind: lifecycle.Incomplete,
			calls: slices.Concat(expectedCalls("a", "b"), []string{"done c", "before c"}, expectedCalls("z")),
		},
		"a step fails": {
			set:   func(s *scriptedPlan) { s.fail["do b"] = newTestError(lifecycle.Denied) },
			state: lifecycle.StateFailed, kind: lifecycle.Denied,
			calls: slices.Concat(expectedCalls("a", "b"), expectedCalls("z")),
		},
		"a lost response is looked for, and found": {
			set: func(s *scriptedPlan) {
				s.fail["do c"] = newTestError(lifecycle.Unknown)
				s.on["do c"] = func(context.Context) { s.done["c"] = true }
			},
			state: lifecycle.StateDone,
			calls: slices.Concat(expectedCalls("a", "b", "c"), []string{"done c"}, expectedCalls("z")),
		},
		"a lost response is looked for, and it did not happen": {
			set:   func(s *scriptedPlan) { s.fail["do c"] = newTestError(lifecycle.Timeout) },
			state: lifecycle.StateFailed, kind: lifecycle.Timeout,
			calls: slices.Concat(expectedCalls("a", "b", "c"), []string{"done c"}, expectedCalls("z")),
		},
		"an unknown outcome is known when it was looked at": {
			set:   func(s *scriptedPlan) { s.fail["do b"] = newTestError(lifecycle.Unknown) },
			state: lifecycle.StateFailed, kind: lifecycle.Unavailable,
			calls: slices.Concat(expectedCalls("a", "b"), []string{"done b"}, expectedCalls("z")),
		},
		"a lost response, and looking fails": {
			set: func(s *scriptedPlan) {
				s.fail["do c"] = newTestError(lifecycle.Unavailable)
				s.on["do c"] = func(context.Context) { s.fail["done c"] = newTestError(lifecycle.Denied) }
			},
			state: lifecycle.StateUnknown, kind: lifecycle.Unknown,
			calls: slices.Concat(expectedCalls("a", "b", "c"), []string{"done c"}, expectedCalls("z")),
		},
		"Finally fails": {
			set: func(s *scriptedPlan) {
				s.fail["do c"] = newTestError(lifecycle.Denied)
				s.fail["do z"] = newTestError(lifecycle.Unavailable)
			},
			state: lifecycle.StateNeedsAttention, kind: lifecycle.Denied,
			calls: slices.Concat(expectedCalls("a", "b", "c", "z"), []string{"done z"}),
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScriptedPlan()
			c.set(s)
			j := journal.NewMemory()
			err := engine.Run(t.Context(), s.newPlan(), engine.WithJournal(j))
			require.Equal(t, c.state, lifecycle.StateOf(err), "%v", err)
			if c.kind != "" {
				require.ErrorIs(t, err, c.kind)
			}
			if diff := cmp.Diff(c.calls, s.calls); diff != "" {
				t.Errorf("calls (-want +got):\n%s", diff)
			}
			status, err := journal.ReadStatus(t.Context(), j, "run-1")
			require.NoError(t, err)
			require.Equal(t, c.state, status.State)
		})
	}
}

// The journal has the intent before the effect, and the result after it.
func TestRunRecords(t *testing.T) {
	s := newScriptedPlan()
	j := journal.NewMemory()
	seen := func(ctx context.Context) {
		records, err := j.Records(ctx, "run-1")
		require.NoError(t, err)
		last := records[len(records)-1]
		s.calls = append(s.calls, fmt.Sprintf("journal has %s of %s", last.Type, last.Step))
	}
	s.on["do b"], s.on["before c"] = seen, seen
	require.NoError(t, engine.Run(t.Context(), s.newPlan(), engine.WithJournal(j), lifecycle.WithActor("ops"),
		lifecycle.WithRequestID("r-9")))
	require.Contains(t, s.calls, "journal has intent of b")
	require.Contains(t, s.calls, "journal has result of b")
	records, err := j.Records(t.Context(), "run-1")
	require.NoError(t, err)
	var got []string
	for _, r := range records {
		require.Equal(t, "ops", r.Actor)
		require.Equal(t, "r-9", r.Request)
		got = append(got, fmt.Sprintf("%s %s%s%s", r.Type, r.Step, r.Outcome, r.State))
	}
	want := []string{
		"plan ", "result adone", "intent b", "result bdone", "intent c", "result cdone", "intent z",
		"result zdone", "end done",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("records (-want +got):\n%s", diff)
	}
}

func TestRunRefusesBadPlans(t *testing.T) {
	for name, change := range map[string]func(*lifecycle.Plan){
		"no ID":          func(p *lifecycle.Plan) { p.ID = "" },
		"no steps":       func(p *lifecycle.Plan) { p.Steps = nil },
		"one ID twice":   func(p *lifecycle.Plan) { p.Finally[0].ID = "a" },
		"nothing to do":  func(p *lifecycle.Plan) { p.Steps[1].Do = nil },
		"unknown effect": func(p *lifecycle.Plan) { p.Steps[1].Effect = "" },
	} {
		t.Run(name, func(t *testing.T) {
			s := newScriptedPlan()
			p := s.newPlan()
			change(p)
			require.ErrorIs(t, engine.Run(t.Context(), p), lifecycle.Invalid)
			require.Empty(t, s.calls)
		})
	}
}

// runUntilCrash runs the plan until the record that f names is durable, and ends the controller
// there.
func runUntilCrash(t *testing.T, s *scriptedPlan, j *journal.Memory, f func(journal.Record) bool) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	first := j.Process("first")
	j.OnAppend(func(before bool, _ journal.Lease, r journal.Record) error {
		if !before && f(r) {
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

const planned = `planner test {"a":1} {"f":2}`

func TestResume(t *testing.T) {
	result := func(step string) func(journal.Record) bool {
		return func(r journal.Record) bool { return r.Type == journal.RecordResult && r.Step == step }
	}
	intent := func(step string) func(journal.Record) bool {
		return func(r journal.Record) bool { return r.Type == journal.RecordIntent && r.Step == step }
	}
	for name, c := range map[string]struct {
		at    func(journal.Record) bool
		set   func(*scriptedPlan)
		state lifecycle.State
		calls []string
	}{
		"a result is neither run nor looked at again": {
			at: result("b"), state: lifecycle.StateDone, calls: expectedCalls("c", "z"),
		},
		"an intent is looked at, and it had happened": {
			at: intent("c"), set: func(s *scriptedPlan) { s.done["c"] = true }, state: lifecycle.StateDone,
			calls: slices.Concat([]string{"done c"}, expectedCalls("z")),
		},
		"an intent is looked at, and it had not happened": {
			at: intent("c"), state: lifecycle.StateDone, calls: expectedCalls("c", "z"),
		},
		"an intent that cannot be looked at": {
			at: intent("c"), set: func(s *scriptedPlan) {
				s.fail["done c"] = newTestError(lifecycle.Denied)
			}, state: lifecycle.StateUnknown,
			calls: slices.Concat([]string{"done c"}, expectedCalls("z")),
		},
		"in Finally": {
			at: intent("z"), state: lifecycle.StateDone, calls: expectedCalls("z"),
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, j := newScriptedPlan(), journal.NewMemory()
			runUntilCrash(t, s, j, c.at)
			if c.set != nil {
				c.set(s)
			}
			err := engine.Resume(t.Context(), "run-1", newTestPlanner(s), engine.WithJournal(j))
			require.Equal(t, c.state, lifecycle.StateOf(err), "%v", err)
			if diff := cmp.Diff(slices.Concat([]string{planned}, c.calls), s.calls); diff != "" {
				t.Errorf("calls (-want +got):\n%s", diff)
			}
		})
	}
}

// A failed run that crashes in its Finally steps resumes there, and ends failed.
func TestResumeAfterFailure(t *testing.T) {
	s, j := newScriptedPlan(), journal.NewMemory()
	s.fail["do c"] = newTestError(lifecycle.Denied)
	runUntilCrash(t, s, j, func(r journal.Record) bool { return r.Step == "z" })
	delete(s.fail, "do c")
	err := engine.Resume(t.Context(), "run-1", newTestPlanner(s), engine.WithJournal(j))
	require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
	require.ErrorIs(t, err, lifecycle.Denied)
	require.Equal(t, slices.Concat([]string{planned}, expectedCalls("z")), s.calls)
}

func TestResumeRefuses(t *testing.T) {
	for name, c := range map[string]struct {
		planner func(*scriptedPlan) lifecycle.Planner
		run     string
		kind    lifecycle.Kind
	}{
		"an unknown run": {run: "run-9", planner: newTestPlanner, kind: lifecycle.NotFound},
		"no planner": {
			run: "run-1", planner: func(*scriptedPlan) lifecycle.Planner { return nil }, kind: lifecycle.Invalid,
		},
		"other steps": {run: "run-1", kind: lifecycle.Conflict,
			planner: func(s *scriptedPlan) lifecycle.Planner {
				return func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
					p := s.newPlan()
					p.Steps[1].ID = "x"
					return p, nil
				}
			}},
		"a step more": {run: "run-1", kind: lifecycle.Conflict,
			planner: func(s *scriptedPlan) lifecycle.Planner {
				return func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
					p := s.newPlan()
					p.Finally = append(p.Finally, s.newStep("y", lifecycle.Read))
					return p, nil
				}
			}},
	} {
		t.Run(name, func(t *testing.T) {
			s, j := newScriptedPlan(), journal.NewMemory()
			runUntilCrash(t, s, j, func(r journal.Record) bool { return r.Step == "a" })
			err := engine.Resume(t.Context(), c.run, c.planner(s), engine.WithJournal(j))
			require.ErrorIs(t, err, c.kind)
			require.Equal(t, c.kind == lifecycle.Conflict, engine.NeedsOnlyNewSteps(err))
			require.NotContains(t, s.calls, "do b")
		})
	}
}

func TestResumeEndedRun(t *testing.T) {
	s, j := newScriptedPlan(), journal.NewMemory()
	require.NoError(t, engine.Run(t.Context(), s.newPlan(), engine.WithJournal(j)))
	require.ErrorIs(t, engine.Resume(t.Context(), "run-1", newTestPlanner(s), engine.WithJournal(j)),
		lifecycle.Precondition)
	require.ErrorIs(t, engine.Run(t.Context(), s.newPlan(), engine.WithJournal(j)), lifecycle.Conflict,
		"the same run again")
}

// A canceled context interrupts the run, which stays open. Resume checks whether the interrupted
// step took effect.
func TestInterrupted(t *testing.T) {
	s, j := newScriptedPlan(), journal.NewMemory()
	ctx, cancel := context.WithCancel(t.Context())
	s.on["do c"] = func(context.Context) { cancel() }
	s.fail["do c"] = context.Canceled
	err := engine.Run(ctx, s.newPlan(), engine.WithJournal(j))
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
	require.ErrorIs(t, err, lifecycle.Canceled)
	delete(s.fail, "do c")
	delete(s.on, "do c")
	s.calls = nil
	require.NoError(t, engine.Resume(t.Context(), "run-1", newTestPlanner(s), engine.WithJournal(j)))
	require.Equal(t, slices.Concat([]string{planned}, expectedCalls("c", "z")), s.calls)
}

// A request to cancel reaches a run that somebody is executing at its next safe point.
func TestCancelWhileExecuted(t *testing.T) {
	s, j := newScriptedPlan(), journal.NewMemory()
	other := j.Process("other")
	s.on["do b"] = func(ctx context.Context) {
		require.NoError(t, engine.Cancel(ctx, "run-1", newTestPlanner(s), "no more", engine.WithJournal(other),
			lifecycle.WithActor("ops")))
	}
	err := engine.Run(t.Context(), s.newPlan(), engine.WithJournal(j.Process("owner")))
	require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err), "%v", err)
	require.ErrorContains(t, err, "ops: no more")
	require.NotContains(t, s.calls, "do c")
	require.Contains(t, s.calls, "do z")
}

// Canceling a run that was killed inside a step first checks whether the step took effect, so that
// every intent has a result (I14).
func TestCancelAfterCrashInAStep(t *testing.T) {
	for name, c := range map[string]struct {
		set   func(*scriptedPlan)
		step  string
		state lifecycle.State
		want  lifecycle.Outcome
	}{
		"it had happened": {
			set: func(s *scriptedPlan) { s.done["c"] = true }, step: "c", state: lifecycle.StateCanceled,
			want: lifecycle.OutcomeUnchanged,
		},
		"it happens a moment later": {set: func(s *scriptedPlan) {
			looks := 0
			s.on["done c"] = func(context.Context) { looks++; s.done["c"] = looks > 3 }
		}, step: "c", state: lifecycle.StateCanceled, want: lifecycle.OutcomeUnchanged},
		"it had not happened": {
			set: func(*scriptedPlan) {}, step: "c", state: lifecycle.StateCanceled, want: lifecycle.OutcomeFailed,
		},
		"an idempotent step": {
			set: func(*scriptedPlan) {}, step: "b", state: lifecycle.StateCanceled, want: lifecycle.OutcomeFailed,
		},
		"it cannot be looked at": {
			set: func(s *scriptedPlan) { s.fail["done c"] = newTestError(lifecycle.Denied) }, step: "c",
			state: lifecycle.StateUnknown, want: lifecycle.OutcomeFailed,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			t.Log(name)
			s, j := newScriptedPlan(), journal.NewMemory()
			runUntilCrash(t, s, j, func(r journal.Record) bool {
				return r.Type == journal.RecordIntent && r.Step == c.step
			})
			c.set(s)
			err := engine.Cancel(t.Context(), "run-1", newTestPlanner(s), "no more", engine.WithJournal(j))
			if c.state == lifecycle.StateCanceled {
				require.NoError(t, err)
			} else {
				require.Equal(t, c.state, lifecycle.StateOf(err))
			}
			require.NotContains(t, s.calls, "do "+c.step)
			require.Contains(t, s.calls, "do z", "Finally runs")
			status, err := journal.ReadStatus(t.Context(), j, "run-1")
			require.NoError(t, err)
			require.Equal(t, c.state, status.State)
			for _, step := range status.Steps {
				require.False(t, step.Begun, "%s has an intent without a result", step.ID)
				if step.ID == c.step {
					require.Equal(t, c.want, step.Outcome)
				}
			}
		})
	}
}

// A dry run calls Done and Precondition, and neither Do nor the journal.
func TestDryRun(t *testing.T) {
	s := newScriptedPlan()
	s.done["b"] = true
	s.fail["before c"] = lifecycle.NotYet
	s.fail["before z"] = newTestError(lifecycle.Precondition)
	previews, err := engine.DryRun(t.Context(), s.newPlan(), engine.WithJournal(untouchableJournal{}))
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
	for _, call := range s.calls {
		require.NotContains(t, call, "do ")
	}
}

// untouchableJournal is a journal that must not be touched.
type untouchableJournal struct{ journal.Journal }

// A wait tells observers what it waits for, and names it when it times out (I11).
func TestWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScriptedPlan()
		var waited []string
		s.on["do b"] = func(ctx context.Context) {
			n := 0
			s.fail["do b"] = lifecycle.Wait(ctx, "the node to respond", time.Second, time.Minute,
				func(context.Context) (bool, string, error) {
					n++
					if n > 30 {
						return false, "", newTestError(lifecycle.Unavailable)
					}
					return false, "it is booting", nil
				})
		}
		err := engine.Run(t.Context(), s.newPlan(), lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventWait {
				waited = append(waited, e.Step+": "+e.Detail)
			}
		}))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(
			t,
			err,
			"timed out after 1m0s waiting for the node to respond: unavailable here",
		)
		require.Equal(t, []string{
			"b: the node to respond: it is booting", "b: the node to respond: unavailable here",
		}, waited)
	})
}

// A wait that ends early, because its caller's time is over, tells how long it took.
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

func TestCheckLease(t *testing.T) {
	s, j := newScriptedPlan(), journal.NewMemory()
	first, second := j.Process("first"), j.Process("second")
	s.on["do b"] = func(ctx context.Context) {
		require.NoError(t, lifecycle.CheckLease(ctx))
		first.ExpireLeases()
		s.on["do b"] = nil
		s.fail["do b"] = nil
		require.NoError(t, engine.Resume(context.WithoutCancel(t.Context()), "run-1", newTestPlanner(s),
			engine.WithJournal(second)))
		s.fail["do b"] = lifecycle.CheckLease(ctx)
	}
	err := engine.Run(t.Context(), s.newPlan(), engine.WithJournal(first))
	require.ErrorIs(t, err, lifecycle.Conflict)
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err), "the run is the other owner's")
	require.NoError(t, lifecycle.CheckLease(t.Context()), "outside a run there is nothing to lose")
}

// Once a run has changed its target, a check that gets no response is retried. Before the first
// change, the run ends at once.
func TestChecksAreRetriedAfterAChange(t *testing.T) {
	for name, changed := range map[string]bool{"half-way": true, "at the beginning": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began, looks := time.Now(), 0
				away := func(context.Context) (bool, error) {
					looks++
					if time.Since(began) < 3*time.Minute {
						return false, newTestError(lifecycle.Unavailable)
					}
					return false, nil
				}
				nothing := func(context.Context) error { return nil }
				p := &lifecycle.Plan{ID: "r", Kind: "toy", Target: "n", Steps: []lifecycle.Step{
					{ID: "b", Effect: lifecycle.Idempotent, Done: away, Do: nothing},
				}}
				if changed {
					p.Steps = append([]lifecycle.Step{{ID: "a", Effect: lifecycle.Idempotent, Do: nothing}}, p.Steps...)
				}
				err := engine.Run(t.Context(), p, engine.WithJournal(journal.NewMemory()))
				if changed {
					require.NoError(t, err)
					require.InDelta(t, 180, time.Since(began).Seconds(), 5)
					return
				}
				require.ErrorIs(t, err, lifecycle.Unavailable)
				require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(err))
				require.Equal(t, 1, looks)
			})
		})
	}
}

func TestEventString(t *testing.T) {
	for want, e := range map[string]lifecycle.Event{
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
	} {
		require.Equal(t, want, e.String())
	}
}

func TestCheckThatUsesUpTheTimeoutKeepsItsError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, cause := newScriptedPlan(), lifecycle.Timeout.Errorf("the node is still on")
		s.on["done z"], s.fail["done z"] = func(ctx context.Context) { <-ctx.Done() }, cause
		require.ErrorIs(t, engine.Run(t.Context(), s.newPlan()), cause)
	})
}
