package engine_test

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

// faultyJournal is a journal with optional hooks that inject errors.
type faultyJournal struct {
	journal.Journal
	canceled bool // reports a request to cancel that is not stored, and so dies with the controller
	acquire  func(target, run string) error
	records  func(run string) error // for all reads, including checks of the lease
}

func (j *faultyJournal) Acquire(ctx context.Context, target, run, owner string) (journal.Lease, error) {
	if j.acquire != nil {
		if err := j.acquire(target, run); err != nil {
			return journal.Lease{}, err
		}
	}
	return j.Journal.Acquire(ctx, target, run, owner)
}

func (j *faultyJournal) Records(ctx context.Context, run string) ([]journal.Record, error) {
	if j.records != nil {
		if err := j.records(run); err != nil {
			return nil, err
		}
	}
	return j.Journal.Records(ctx, run)
}

func (j *faultyJournal) CheckLease(ctx context.Context, lease journal.Lease) error {
	if j.records != nil {
		if err := j.records(lease.Run); err != nil {
			return err
		}
	}
	return j.Journal.CheckLease(ctx, lease)
}

func (j *faultyJournal) Signals(ctx context.Context, run string) ([]journal.Request, error) {
	if j.canceled {
		return []journal.Request{{Action: journal.ActionCancel, Actor: "rollout", Reason: "too late"}}, nil
	}
	if j.records != nil {
		if err := j.records(run); err != nil {
			return nil, err
		}
	}
	return j.Journal.Signals(ctx, run)
}

// lastRecord returns the run's last record, without the fields that vary between executions.
func lastRecord(t *testing.T, j journal.Journal, run string) journal.Record {
	t.Helper()
	records, err := j.Records(t.Context(), run)
	require.NoError(t, err)
	last := records[len(records)-1]
	return journal.Record{Type: last.Type, State: last.State, Kind: last.Kind, Message: last.Message}
}

// Wherever a canceled or failed run is killed after its end has begun, the resumed run only ends,
// in the same state and for the same reason (I7, I12).
func TestResumedRunEndsInSameState(t *testing.T) {
	tests := map[string]func(*scriptedPlan, *faultyJournal){
		"canceled": func(s *scriptedPlan, j *faultyJournal) {
			s.on["do b"] = func(context.Context) { j.canceled = true }
		},
		"failed": func(s *scriptedPlan, _ *faultyJournal) {
			s.fail["before c"] = newTestError(lifecycle.Precondition)
		},
		"unknown": func(s *scriptedPlan, _ *faultyJournal) {
			s.fail["do c"] = newTestError(lifecycle.Unavailable)
			s.on["do c"] = func(context.Context) { s.fail["done c"] = newTestError(lifecycle.Denied) }
		},
	}
	for name, arrange := range tests {
		t.Run(name, func(t *testing.T) {
			// run kills the controller before or after the append with the number kill, or never
			// for 0. If the Finally steps had begun by then, it resumes the run.
			run := func(kill int, before bool) (end journal.Record, appends int, ending bool) {
				script := newScriptedPlan()
				j := journal.NewMemory()
				first := j.Process("first")
				ctx, die := context.WithCancel(t.Context())
				defer die()
				j.OnAppend(func(isBefore bool, _ journal.Lease, _ journal.Record) error {
					if isBefore {
						appends++
					}
					if appends == kill && isBefore == before {
						first.Kill()
						die()
					}
					return nil
				})

				faulty := &faultyJournal{Journal: first}
				arrange(script, faulty)
				require.Error(t, engine.Run(ctx, script.newPlan(), engine.WithJournal(faulty)))
				j.OnAppend(nil)

				ending = slices.Contains(script.calls, "done z")
				if ending && kill > 0 && lastRecord(t, j, "run-1").Type != journal.RecordEnd {
					script.calls = nil
					clear(script.fail) // the failed step would now succeed
					err := engine.Resume(t.Context(), "run-1", newTestPlanner(script), engine.WithJournal(j))
					require.Error(t, err, "killed at %d", kill)
					require.NotContains(t, script.calls, "do c", "killed at %d", kill)
					require.True(t, script.done["z"])
				}
				return lastRecord(t, j, "run-1"), appends, ending
			}

			const neverKilled, afterAppend, beforeAppend = 0, false, true
			want, total, _ := run(neverKilled, afterAppend)
			killed := 0
			for kill := 2; kill <= total; kill++ { // 1 is the plan
				for _, before := range []bool{beforeAppend, afterAppend} {
					if end, _, ending := run(kill, before); ending {
						require.Equal(t, want, end, "killed at %d", kill)
						killed++
					}
				}
			}
			require.GreaterOrEqual(t, killed, 5)
		})
	}
}

// A one-shot Finally step with an unknown outcome is not repeated when the run is resumed (I9).
func TestResumeDoesNotRepeatFinally(t *testing.T) {
	script := newScriptedPlan()
	j := journal.NewMemory()
	calls := 0
	plan := func() *lifecycle.Plan {
		p := script.newPlan()
		p.Finally = append([]lifecycle.Step{{ID: "once", Effect: lifecycle.OneShot, Do: func(context.Context) error {
			calls++
			return newTestError(lifecycle.Unknown)
		}}}, p.Finally...)
		return p
	}

	ctx, die := context.WithCancel(t.Context())
	first := j.Process("first")
	j.OnAppend(func(before bool, _ journal.Lease, r journal.Record) error {
		if !before && r.Type == journal.RecordResult && r.Step == "once" {
			first.Kill()
			die()
		}
		return nil
	})
	require.Error(t, engine.Run(ctx, plan(), engine.WithJournal(first)))
	j.OnAppend(nil)

	err := engine.Resume(t.Context(), "run-1", plannerOf(plan()), engine.WithJournal(j))

	require.Equal(t, lifecycle.StateNeedsAttention, lifecycle.StateOf(err), "%v", err)
	require.Equal(t, 1, calls)
	require.True(t, script.done["z"])
}

// One failed read of the journal is retried; a long outage stops the run, which can be resumed.
func TestCheckLeaseRetries(t *testing.T) {
	tests := map[string]struct {
		away  time.Duration
		state lifecycle.State
	}{
		"a moment": {time.Millisecond, lifecycle.StateDone},
		"an hour":  {time.Hour, lifecycle.StateOpen},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				script := newScriptedPlan()
				j := &faultyJournal{Journal: journal.NewMemory()}
				script.on["do b"] = func(ctx context.Context) {
					back := time.Now().Add(tt.away)
					j.records = func(string) error {
						if time.Now().Before(back) {
							return newTestError(lifecycle.Unavailable)
						}
						return nil
					}
					if err := lifecycle.CheckLease(ctx); err != nil {
						script.fail["do b"] = errors.New("the step does not say why: " + err.Error())
					}
				}

				err := engine.Run(t.Context(), script.newPlan(), engine.WithJournal(j))

				require.Equal(t, tt.state, lifecycle.StateOf(err), "%v", err)
				if tt.state == lifecycle.StateOpen {
					require.NotContains(t, script.calls, "do z")
					time.Sleep(time.Hour) // the journal is available again
					script.on, script.fail = nil, nil
					require.NoError(t, engine.Resume(t.Context(), "run-1", newTestPlanner(script),
						engine.WithJournal(j)))
				}
			})
		})
	}
}

// A step that reaches its timeout while it reads the journal has failed; its run does not stay
// open.
func TestTimeoutDuringCheckLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := &faultyJournal{Journal: journal.NewMemory()}
		step := lifecycle.Step{ID: "a", Effect: lifecycle.Idempotent, Timeout: time.Second}
		step.Do = func(ctx context.Context) error {
			j.records = func(string) error { <-ctx.Done(); return ctx.Err() }
			err := lifecycle.CheckLease(ctx)
			j.records = nil
			return err
		}
		p := &lifecycle.Plan{ID: "r", Kind: "test", Target: "ncn-w001", Steps: []lifecycle.Step{step}}

		err := engine.Run(t.Context(), p, engine.WithJournal(j))

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
	})
}

// A panic in the caller's code fails the run. The error names the place, the Finally steps run, and
// the target is released.
func TestPanicFailsTheRun(t *testing.T) {
	tests := map[string]struct {
		inCall      string                     // the call of the plan that panics
		onEvent     func(lifecycle.Event) bool // the events on which the observer panics
		state       lifecycle.State
		runsFinally bool
	}{
		"Do":           {inCall: "do c", state: lifecycle.StateFailed, runsFinally: true},
		"Done":         {inCall: "done c", state: lifecycle.StateFailed, runsFinally: true},
		"Precondition": {inCall: "before b", state: lifecycle.StateRefused},
		"Finally":      {inCall: "do z", state: lifecycle.StateNeedsAttention, runsFinally: true},
		"the observer": {onEvent: func(lifecycle.Event) bool { return true }, state: lifecycle.StateRefused},
		"the observer, half-way": {
			onEvent: func(e lifecycle.Event) bool { return e.Type == lifecycle.EventResult && e.Step == "b" },
			state:   lifecycle.StateFailed, runsFinally: true,
		},
		"the observer, at the end": {
			onEvent: func(e lifecycle.Event) bool { return e.Type == lifecycle.EventEnd },
			state:   lifecycle.StateDone, runsFinally: true,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			script := newScriptedPlan()
			j := journal.NewMemory()
			script.on[tt.inCall] = func(context.Context) { panic("a bug") }
			var observer lifecycle.Observer
			if tt.onEvent != nil {
				observer = func(e lifecycle.Event) {
					if tt.onEvent(e) {
						panic("a bug")
					}
				}
			}

			err := engine.Run(t.Context(), script.newPlan(), engine.WithJournal(j), lifecycle.WithObserver(observer))

			require.Equal(t, tt.state, lifecycle.StateOf(err))
			require.ErrorContains(t, err, "panicked: a bug")
			require.ErrorContains(t, err, "run_end_test.go:")
			require.Equal(t, tt.runsFinally, slices.Contains(script.calls, "do z"))
			end := lastRecord(t, j, "run-1")
			require.Equal(t, tt.state, end.State)
			if tt.state != lifecycle.StateDone {
				require.Contains(t, end.Message, "run_end_test.go:")
			}
			_, err = j.Process("other").Acquire(t.Context(), "node", "run-2", "other")
			require.NoError(t, err, "the target is free")
		})
	}
}

// Cancel returns a Conflict when no process executes the run and another run holds the target.
func TestCancelWhileAnotherRunHoldsLock(t *testing.T) {
	for holder, kind := range map[string]lifecycle.Kind{"run-1": "", "run-2": lifecycle.Conflict} {
		t.Run("held by "+holder, func(t *testing.T) {
			script := newScriptedPlan()
			j := journal.NewMemory()
			runUntilCrash(t, script, j, isResultOf("b"))
			faulty := &faultyJournal{Journal: j, acquire: func(string, string) error {
				return lifecycle.Conflict.Errorf("%w",
					&lifecycle.LockedError{Resource: "node", Run: holder, Owner: "other"})
			}}

			err := engine.Cancel(t.Context(), "run-1", newTestPlanner(script), "no more", engine.WithJournal(faulty))

			require.Equal(t, kind, lifecycle.KindOf(err), "%v", err)
		})
	}
}

// racingEndJournal is a journal with a run that another process ends right before or after a
// request to cancel it.
type racingEndJournal struct {
	journal.Journal
	before, after func() // optional
}

func (j racingEndJournal) Signal(ctx context.Context, run string, req journal.Request) error {
	if j.before != nil {
		j.before()
	}
	if j.after != nil {
		defer j.after()
	}
	return j.Journal.Signal(ctx, run, req)
}

// Cancel reports the state of a run that its own owner ends at the same time.
func TestCancelWhileTheRunEnds(t *testing.T) {
	t.Run("right after the request", func(t *testing.T) {
		script := newScriptedPlan()
		j := journal.NewMemory()
		runUntilCrash(t, script, j, isResultOf("b"))
		racing := racingEndJournal{Journal: j, after: func() {
			_ = engine.Resume(t.Context(), "run-1", newTestPlanner(script), engine.WithJournal(j))
		}}

		err := engine.Cancel(t.Context(), "run-1", newTestPlanner(script), "no more", engine.WithJournal(racing))

		require.NoError(t, err)
	})

	t.Run("right before the request", func(t *testing.T) {
		script := newScriptedPlan()
		j := journal.NewMemory()
		runUntilCrash(t, script, j, isResultOf("b"))
		racing := racingEndJournal{Journal: j, before: func() {
			_ = engine.Resume(t.Context(), "run-1", newTestPlanner(script), engine.WithJournal(j))
		}}

		err := engine.Cancel(t.Context(), "run-1", newTestPlanner(script), "no more", engine.WithJournal(racing))

		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "has ended done")
		require.Empty(t, lifecycle.StateOf(err))
	})
}

// A program that cannot restore the plan cannot end the run. The error says that the request stays:
// the program that has the plan ends the run when it resumes it.
func TestCancelWithoutTheSteps(t *testing.T) {
	script := newScriptedPlan()
	j := journal.NewMemory()
	runUntilCrash(t, script, j, isResultOf("b"))
	failingPlanner := func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
		return nil, lifecycle.Conflict
	}

	err := engine.Cancel(t.Context(), "run-1", failingPlanner, "no more", engine.WithJournal(j))

	require.ErrorIs(t, err, lifecycle.Conflict)
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
	require.ErrorContains(t, err, "the cancellation is recorded")

	err = engine.Resume(t.Context(), "run-1", newTestPlanner(script), engine.WithJournal(j))
	require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err))
}

// A run stops before its next effect when its journal was removed or replaced.
func TestRunStopsWhenJournalReplaced(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "journal")
	script := newScriptedPlan()
	script.on["do b"] = func(context.Context) { require.NoError(t, os.Rename(dir, dir+".old")) }

	err := engine.Run(t.Context(), script.newPlan(), engine.WithJournal(journal.NewDir(dir)))

	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
	require.ErrorContains(t, err, "removed or replaced")
	require.NotContains(t, script.calls, "do c")
	require.NoDirExists(t, dir)
}

// A retried run continues at the step that failed. Steps that are done are not repeated, the
// Finally steps run again, and older requests to cancel are ignored.
func TestRetry(t *testing.T) {
	tests := map[string]func(*scriptedPlan, *journal.Memory){
		"failed": func(s *scriptedPlan, _ *journal.Memory) {
			s.fail["before c"] = newTestError(lifecycle.Precondition)
		},
		"canceled": func(s *scriptedPlan, j *journal.Memory) {
			s.on["do b"] = func(ctx context.Context) {
				require.NoError(t, j.Signal(ctx, "run-1", journal.Request{Action: journal.ActionCancel}))
			}
		},
	}
	for name, fail := range tests {
		t.Run(name, func(t *testing.T) {
			script := newScriptedPlan()
			j := journal.NewMemory()
			fail(script, j)
			require.Error(t, engine.Run(t.Context(), script.newPlan(), engine.WithJournal(j)))
			script.calls = nil
			clear(script.fail)
			script.done["z"] = false

			require.NoError(t, engine.Retry(t.Context(), "run-1", newTestPlanner(script), engine.WithJournal(j)))

			require.Equal(t, slices.Concat([]string{planned}, expectedCalls("c", "z")), script.calls)
			status, err := journal.ReadStatus(t.Context(), j, "run-1")
			require.NoError(t, err)
			require.Equal(t, lifecycle.StateDone, status.State)

			require.ErrorIs(t, engine.Retry(t.Context(), "run-1", newTestPlanner(script), engine.WithJournal(j)),
				lifecycle.Precondition)
		})
	}
}

// A run is not resumed when a step's Args have changed.
func TestResumeComparesArguments(t *testing.T) {
	version := `{"version": "7.2"}`
	j := journal.NewMemory()
	plan := func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
		return &lifecycle.Plan{ID: "run-1", Kind: "flash", Target: "node", Steps: []lifecycle.Step{{
			ID: "flash", Effect: lifecycle.Idempotent, Args: json.RawMessage(version),
			Do: func(context.Context) error { return nil },
		}}}, nil
	}
	stop := make(chan struct{})
	close(stop)
	p, _ := plan(t.Context(), "", nil, nil)
	require.Equal(t, lifecycle.StateOpen,
		lifecycle.StateOf(engine.Run(t.Context(), p, engine.WithJournal(j), lifecycle.WithStop(stop))))

	version = `{ "version":"7.2" }`
	require.Equal(t, lifecycle.StateOpen,
		lifecycle.StateOf(engine.Resume(t.Context(), "run-1", plan, engine.WithJournal(j), lifecycle.WithStop(stop))))
	records, err := j.Records(t.Context(), "run-1")
	require.NoError(t, err)
	require.Nil(t, records[len(records)-1].Plan, "spaces make no difference")

	version = `{"version": "9.9"}`
	require.True(t, engine.NeedsOnlyNewSteps(engine.Resume(t.Context(), "run-1", plan, engine.WithJournal(j))))
}

// A run is not retried when a later run has changed the target.
func TestRetryOfASupersededRun(t *testing.T) {
	script := newScriptedPlan()
	j := journal.NewMemory()
	script.fail["before c"] = newTestError(lifecycle.Precondition)
	require.ErrorIs(t, engine.Run(t.Context(), script.newPlan(), engine.WithJournal(j)), lifecycle.Incomplete)
	script.fail = map[string]error{}
	later := script.newPlan()
	later.ID = "run-2"
	script.done["b"] = false
	require.NoError(t, engine.Run(t.Context(), later, engine.WithJournal(j)))

	err := engine.Retry(t.Context(), "run-1", newTestPlanner(script), engine.WithJournal(j))

	require.ErrorIs(t, err, lifecycle.Precondition)
	require.ErrorContains(t, err, "run-2 has changed node since")
}

func TestCancelEndsARunOnlyBeforeItCommits(t *testing.T) {
	tests := map[string]lifecycle.State{
		"drain": lifecycle.StateCanceled, "reboot": lifecycle.StateDone,
	}
	for canceledIn, want := range tests {
		t.Run("canceled in "+canceledIn, func(t *testing.T) {
			j := journal.NewMemory()
			p := &lifecycle.Plan{ID: "run", Kind: "toy", Target: "n1"}
			for _, id := range []string{"drain", "reboot", "resume"} {
				do := func(ctx context.Context) error {
					if id == canceledIn {
						require.NoError(t, j.Signal(ctx, p.ID,
							journal.Request{Action: journal.ActionCancel, Actor: "me"}))
					}
					return lifecycle.SafePoint(ctx)
				}
				p.Steps = append(p.Steps, lifecycle.Step{
					ID: id, Effect: lifecycle.Idempotent, Do: do, Commits: id == "reboot",
				})
			}

			err := engine.Run(t.Context(), p, engine.WithJournal(j))

			require.Equal(t, want, lifecycle.StateOf(err))
		})
	}
}

// A step that reads the journal during an outage says nothing about its target.
func TestJournalOutageInAStepLeavesTheRunOpen(t *testing.T) {
	script := newScriptedPlan()
	j := journal.NewMemory()
	script.fail["before c"] = lifecycle.Internal.Errorf("%w", &journal.OutageError{Err: errors.New("no quorum")})

	require.Equal(t, lifecycle.StateOpen,
		lifecycle.StateOf(engine.Run(t.Context(), script.newPlan(), engine.WithJournal(j))))

	clear(script.fail)
	require.NoError(t, engine.Resume(t.Context(), "run-1", newTestPlanner(script), engine.WithJournal(j)))
}

// withRolloutCancel puts a cancellation behind the stored requests, as a rollout does.
type withRolloutCancel struct {
	journal.Journal
	canceled bool
}

func (c *withRolloutCancel) Signals(ctx context.Context, run string) ([]journal.Request, error) {
	requests, err := c.Journal.Signals(ctx, run)
	if c.canceled {
		requests = append(requests, journal.Request{Action: journal.ActionCancel})
	}
	return requests, err
}

func TestRequestsOfAdaptersAreNoCancellations(t *testing.T) {
	j := &withRolloutCancel{Journal: journal.NewMemory()}
	var results []lifecycle.Kind
	step := func(id string) lifecycle.Step {
		return lifecycle.Step{ID: id, Effect: lifecycle.Idempotent, Do: func(ctx context.Context) error {
			require.NoError(t, j.Signal(ctx, "run", journal.Request{Action: "netboot/" + id}))
			if id == "admit" {
				j.canceled = true
			}
			err := lifecycle.SafePoint(ctx)
			results = append(results, lifecycle.KindOf(err))
			return err
		}}
	}

	err := engine.Run(t.Context(), &lifecycle.Plan{
		ID: "run", Kind: "toy", Target: "n1",
		Steps:   []lifecycle.Step{step("arm"), step("admit")},
		Finally: []lifecycle.Step{step("disarm")},
	}, engine.WithJournal(j))

	require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err))
	require.Equal(t, []lifecycle.Kind{"", lifecycle.Canceled, ""}, results)
}
