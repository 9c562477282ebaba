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

// faultyJournal is a journal that fails, or holds a request, as the test sets.
type faultyJournal struct {
	journal.Journal
	// a request to cancel that does not outlive the controller, as that of a host's deadline
	canceled bool
	acquire  func(target, run string) error // nil means no trouble
	records  func(run string) error         // nil means no trouble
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
	for name, set := range map[string]func(*scriptedPlan, *faultyJournal){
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
	} {
		t.Run(name, func(t *testing.T) {
			run := func(kill int, before bool) (end journal.Record, appends int, ending bool) {
				s, j := newScriptedPlan(), journal.NewMemory()
				first := j.Process("first")
				ctx, die := context.WithCancel(t.Context())
				defer die()
				j.OnAppend(func(now bool, _ journal.Lease, _ journal.Record) error {
					if now {
						appends++
					}
					if appends == kill && now == before {
						first.Kill()
						die()
					}
					return nil
				})
				in := &faultyJournal{Journal: first}
				set(s, in)
				require.Error(t, engine.Run(ctx, s.newPlan(), engine.WithJournal(in)))
				j.OnAppend(nil)
				if ending = slices.Contains(s.calls, "done z"); ending && kill > 0 &&
					lastRecord(t, j, "run-1").Type != journal.RecordEnd {
					s.calls, s.fail = nil, map[string]error{} // what failed would work now
					require.Error(t, engine.Resume(t.Context(), "run-1", newTestPlanner(s),
						engine.WithJournal(j)), "killed at %d", kill)
					require.NotContains(t, s.calls, "do c", "killed at %d", kill)
					require.True(t, s.done["z"])
				}
				return lastRecord(t, j, "run-1"), appends, ending
			}
			want, total, _ := run(0, false)
			killed := 0
			for kill := 2; kill <= total; kill++ { // 1 is the plan
				for _, before := range []bool{true, false} {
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
	s, j := newScriptedPlan(), journal.NewMemory()
	did := 0
	plan := func() *lifecycle.Plan {
		p := s.newPlan()
		p.Finally = append([]lifecycle.Step{{ID: "once", Effect: lifecycle.OneShot, Do: func(context.Context) error {
			did++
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
	err := engine.Resume(t.Context(), "run-1",
		func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
			return plan(), nil
		}, engine.WithJournal(j))
	require.Equal(t, lifecycle.StateNeedsAttention, lifecycle.StateOf(err), "%v", err)
	require.Equal(t, 1, did)
	require.True(t, s.done["z"])
}

// One failed read of the journal is retried; a long outage stops the run, which can be resumed.
func TestCheckLeaseRetries(t *testing.T) {
	for name, c := range map[string]struct {
		away  time.Duration
		state lifecycle.State
	}{
		"a moment": {time.Millisecond, lifecycle.StateDone},
		"an hour":  {time.Hour, lifecycle.StateOpen},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScriptedPlan()
				j := &faultyJournal{Journal: journal.NewMemory()}
				s.on["do b"] = func(ctx context.Context) {
					back := time.Now().Add(c.away)
					j.records = func(string) error {
						if time.Now().Before(back) {
							return newTestError(lifecycle.Unavailable)
						}
						return nil
					}
					if err := lifecycle.CheckLease(ctx); err != nil {
						s.fail["do b"] = errors.New("the step does not say why: " + err.Error())
					}
				}
				err := engine.Run(t.Context(), s.newPlan(), engine.WithJournal(j))
				require.Equal(t, c.state, lifecycle.StateOf(err), "%v", err)
				if c.state == lifecycle.StateOpen {
					require.NotContains(t, s.calls, "do z")
					time.Sleep(time.Hour)
					s.on, s.fail = nil, nil
					require.NoError(t, engine.Resume(t.Context(), "run-1", newTestPlanner(s),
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
		step := lifecycle.Step{ID: "a", Effect: lifecycle.Idempotent, Timeout: time.Second,
			Do: func(ctx context.Context) error {
				j.records = func(string) error { <-ctx.Done(); return ctx.Err() }
				err := lifecycle.CheckLease(ctx)
				j.records = nil
				return err
			}}
		p := &lifecycle.Plan{ID: "r", Kind: "test", Target: "ncn-w001", Steps: []lifecycle.Step{step}}
		require.Equal(t, lifecycle.StateFailed,
			lifecycle.StateOf(engine.Run(t.Context(), p, engine.WithJournal(j))))
	})
}

// A panic in the caller's code fails the run. The error names the place, the Finally steps run, and
// the target is released.
func TestPanicFailsTheRun(t *testing.T) {
	boom := func(context.Context) { panic("a bug") }
	for name, c := range map[string]struct {
		set   func(*scriptedPlan) lifecycle.Observer
		state lifecycle.State
		tidy  bool
	}{
		"Do": {
			func(s *scriptedPlan) lifecycle.Observer { s.on["do c"] = boom; return nil }, lifecycle.StateFailed, true,
		},
		"Done": {
			func(s *scriptedPlan) lifecycle.Observer { s.on["done c"] = boom; return nil }, lifecycle.StateFailed, true,
		},
		"Before": {
			func(s *scriptedPlan) lifecycle.Observer {
				s.on["before b"] = boom
				return nil
			}, lifecycle.StateRefused, false,
		},
		"Finally": {
			func(s *scriptedPlan) lifecycle.Observer {
				s.on["do z"] = boom
				return nil
			}, lifecycle.StateNeedsAttention, true,
		},
		"the observer": {
			func(*scriptedPlan) lifecycle.Observer {
				return func(lifecycle.Event) { panic("a bug") }
			}, lifecycle.StateRefused, false,
		},
		"the observer, half-way": {func(*scriptedPlan) lifecycle.Observer {
			return func(e lifecycle.Event) {
				if e.Type == lifecycle.EventResult && e.Step == "b" {
					panic("a bug")
				}
			}
		}, lifecycle.StateFailed, true},
		"the observer, at the end": {func(*scriptedPlan) lifecycle.Observer {
			return func(e lifecycle.Event) {
				if e.Type == lifecycle.EventEnd {
					panic("a bug")
				}
			}
		}, lifecycle.StateDone, true},
	} {
		t.Run(name, func(t *testing.T) {
			s, j := newScriptedPlan(), journal.NewMemory()
			observer := c.set(s)
			err := engine.Run(t.Context(), s.newPlan(), engine.WithJournal(j), lifecycle.WithObserver(observer))
			require.Equal(t, c.state, lifecycle.StateOf(err))
			require.ErrorContains(t, err, "panicked: a bug")
			require.ErrorContains(t, err, "run_end_test.go:")
			require.Equal(t, c.tidy, slices.Contains(s.calls, "do z"))
			end := lastRecord(t, j, "run-1")
			require.Equal(t, c.state, end.State)
			if c.state != lifecycle.StateDone {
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
		s, j := newScriptedPlan(), journal.NewMemory()
		runUntilCrash(t, s, j, func(r journal.Record) bool {
			return r.Type == journal.RecordResult && r.Step == "b"
		})
		in := &faultyJournal{Journal: j, acquire: func(string, string) error {
			return lifecycle.Conflict.Errorf("%w",
				&lifecycle.LockedError{Resource: "node", Run: holder, Owner: "other"})
		}}
		err := engine.Cancel(t.Context(), "run-1", newTestPlanner(s), "no more", engine.WithJournal(in))
		require.Equal(t, kind, lifecycle.KindOf(err), "%v", err)
	}
}

// racingEndJournal is a journal with a run that another process ends right before or after a
// request to cancel it.
type racingEndJournal struct {
	*faultyJournal
	before, after func()
}

func (j racingEndJournal) Signal(ctx context.Context, run string, req journal.Request) error {
	j.before()
	defer j.after()
	return j.faultyJournal.Signal(ctx, run, req)
}

// Cancel tells the state of a run that its own owner ends at the same time.
func TestCancelWhileTheRunEnds(t *testing.T) {
	for _, canceled := range []bool{true, false} {
		s, j := newScriptedPlan(), journal.NewMemory()
		runUntilCrash(t, s, j, func(r journal.Record) bool {
			return r.Type == journal.RecordResult && r.Step == "b"
		})
		end, never := func() {
			_ = engine.Resume(t.Context(), "run-1", newTestPlanner(s), engine.WithJournal(j))
		}, func() {}
		in := racingEndJournal{&faultyJournal{Journal: j}, end, never}
		if canceled {
			in.before, in.after = never, end
		}
		err := engine.Cancel(t.Context(), "run-1", newTestPlanner(s), "no more", engine.WithJournal(in))
		if canceled {
			require.NoError(t, err)
			continue
		}
		require.ErrorIs(t, err, lifecycle.Precondition)
		require.ErrorContains(t, err, "has ended done")
		require.Empty(t, lifecycle.StateOf(err))
	}
}

// A program that cannot restore the plan cannot end the run. The error says that the request stays:
// the program that has the plan ends the run when it resumes it.
func TestCancelWithoutTheSteps(t *testing.T) {
	s, j := newScriptedPlan(), journal.NewMemory()
	runUntilCrash(t, s, j, func(r journal.Record) bool { return r.Type == journal.RecordResult && r.Step == "b" })
	lacking := func(context.Context, string, json.RawMessage, json.RawMessage) (*lifecycle.Plan, error) {
		return nil, lifecycle.Conflict
	}
	err := engine.Cancel(t.Context(), "run-1", lacking, "no more", engine.WithJournal(j))
	require.ErrorIs(t, err, lifecycle.Conflict)
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
	require.ErrorContains(t, err, "the cancellation is recorded")
	err = engine.Resume(t.Context(), "run-1", newTestPlanner(s), engine.WithJournal(j))
	require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err))
}

// A run stops before its next effect when its journal was removed or replaced.
func TestRunStopsWhenJournalReplaced(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "journal")
	s := newScriptedPlan()
	s.on["do b"] = func(context.Context) { require.NoError(t, os.Rename(dir, dir+".old")) }
	err := engine.Run(t.Context(), s.newPlan(), engine.WithJournal(journal.NewDir(dir)))
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
	require.ErrorContains(t, err, "removed or replaced")
	require.NotContains(t, s.calls, "do c")
	require.NoDirExists(t, dir)
}

// A retried run continues at the step that failed. Steps that are done are not repeated, the
// Finally steps run again, and older requests to cancel are ignored.
func TestRetry(t *testing.T) {
	for name, fail := range map[string]func(*scriptedPlan, *journal.Memory){
		"failed": func(s *scriptedPlan, _ *journal.Memory) {
			s.fail["before c"] = newTestError(lifecycle.Precondition)
		},
		"canceled": func(s *scriptedPlan, j *journal.Memory) {
			s.on["do b"] = func(ctx context.Context) {
				require.NoError(t, j.Signal(ctx, "run-1", journal.Request{Action: journal.ActionCancel}))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, j := newScriptedPlan(), journal.NewMemory()
			fail(s, j)
			require.Error(t, engine.Run(t.Context(), s.newPlan(), engine.WithJournal(j)))
			s.calls, s.fail, s.done["z"] = nil, map[string]error{}, false
			require.NoError(t, engine.Retry(t.Context(), "run-1", newTestPlanner(s), engine.WithJournal(j)))
			require.Equal(t, slices.Concat([]string{planned}, expectedCalls("c", "z")), s.calls)
			status, err := journal.ReadStatus(t.Context(), j, "run-1")
			require.NoError(t, err)
			require.Equal(t, lifecycle.StateDone, status.State)
			require.ErrorIs(t, engine.Retry(t.Context(), "run-1", newTestPlanner(s), engine.WithJournal(j)),
				lifecycle.Precondition)
		})
	}
}

// A run is not resumed when a step's Args have changed.
func TestResumeComparesArguments(t *testing.T) {
	version, j := `{"version": "7.2"}`, journal.NewMemory()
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
	s, j := newScriptedPlan(), journal.NewMemory()
	s.fail["before c"] = newTestError(lifecycle.Precondition)
	require.Error(t, engine.Run(t.Context(), s.newPlan(), engine.WithJournal(j)))
	s.fail = map[string]error{}
	later := s.newPlan()
	later.ID = "run-2"
	s.done["b"] = false
	require.NoError(t, engine.Run(t.Context(), later, engine.WithJournal(j)))
	err := engine.Retry(t.Context(), "run-1", newTestPlanner(s), engine.WithJournal(j))
	require.ErrorIs(t, err, lifecycle.Precondition)
	require.ErrorContains(t, err, "run-2 has changed node since")
}

func TestCancelEndsARunOnlyBeforeItCommits(t *testing.T) {
	for canceledIn, want := range map[string]lifecycle.State{
		"drain": lifecycle.StateCanceled, "reboot": lifecycle.StateDone,
	} {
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
		require.Equal(t, want, lifecycle.StateOf(engine.Run(t.Context(), p, engine.WithJournal(j))), canceledIn)
	}
}

// A step that reads the journal during an outage says nothing about its target.
func TestJournalOutageInAStepLeavesTheRunOpen(t *testing.T) {
	s, j := newScriptedPlan(), journal.NewMemory()
	s.fail["before c"] = lifecycle.Internal.Errorf("%w", &journal.OutageError{Err: errors.New("no quorum")})
	require.Equal(t, lifecycle.StateOpen,
		lifecycle.StateOf(engine.Run(t.Context(), s.newPlan(), engine.WithJournal(j))))
	clear(s.fail)
	require.NoError(t, engine.Resume(t.Context(), "run-1", newTestPlanner(s), engine.WithJournal(j)))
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
	step := func(id string, cancels bool) lifecycle.Step {
		return lifecycle.Step{ID: id, Effect: lifecycle.Idempotent, Do: func(ctx context.Context) error {
			require.NoError(t, j.Signal(ctx, "run", journal.Request{Action: "netboot/" + id}))
			j.canceled = j.canceled || cancels
			err := lifecycle.SafePoint(ctx)
			results = append(results, lifecycle.KindOf(err))
			return err
		}}
	}
	err := engine.Run(t.Context(), &lifecycle.Plan{
		ID: "run", Kind: "toy", Target: "n1",
		Steps:   []lifecycle.Step{step("arm", false), step("admit", true)},
		Finally: []lifecycle.Step{step("disarm", false)},
	}, engine.WithJournal(j))
	require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err))
	require.Equal(t, []lifecycle.Kind{"", lifecycle.Canceled, ""}, results)
}
