package rollout_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// around is a fleet whose rollouts have Before and After, which take 30 minutes each.
type around struct{ *fleet }

func newAround() *around {
	return &around{newFleet()}
}

func (a *around) rollout(p rollout.Policy, hosts []string) *rollout.Rollout {
	r := a.fleet.rollout(p, hosts)
	r.Before = func(context.Context) (*lifecycle.Plan, error) { return a.plan("first"), nil }
	r.After = func(context.Context) (*lifecycle.Plan, error) { return a.plan("last"), nil }
	return r
}

// offset returns the time from began to the start of a target.
func (a *around) offset(began time.Time, target string) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.started[target].Sub(began)
}

func stateOf(t *testing.T, j lifecycle.Journal, run string) lifecycle.State {
	t.Helper()
	status, err := lifecycle.StatusOf(t.Context(), j, run)
	if errors.Is(err, lifecycle.NotFound) {
		return ""
	}
	require.NoError(t, err)
	return status.State
}

func TestRolloutAround(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, j, began := newAround(), journal.NewMemory(), time.Now()
		r := a.rollout(rollout.Policy{Width: 2}, names(4))
		require.NoError(t, a.run(t, r, lifecycle.WithJournal(j), lifecycle.WithActor("ops"))())
		m := time.Minute
		var got []time.Duration
		for _, target := range []string{"first", "w001", "w002", "w003", "w004", "last"} {
			got = append(got, a.offset(began, target))
		}
		require.Empty(t, cmp.Diff([]time.Duration{0, 30 * m, 30 * m, 60 * m, 60 * m, 90 * m}, got))
		a.checkOnce(t, append(names(4), "first", "last"))

		status, err := lifecycle.StatusOf(t.Context(), j, "r1")
		require.NoError(t, err)
		require.Equal(t, lifecycle.Done, status.State)
		var steps []string
		for _, s := range status.Steps {
			require.Equal(t, lifecycle.OutcomeDone, s.Outcome, s.ID)
			steps = append(steps, s.ID)
		}
		require.Equal(t, []string{"before-all", "w001", "w002", "w003", "w004", "after-all"}, steps)
		for _, run := range []string{"r1-before-all", "r1-after-all"} {
			status, err := lifecycle.StatusOf(t.Context(), j, run)
			require.NoError(t, err)
			require.Equal(t, lifecycle.Done, status.State)
			require.Equal(t, "ops", status.Actor)
		}
		_, state, err := rollout.Load(t.Context(), j, "r1")
		require.NoError(t, err)
		require.Len(t, state.Hosts, 4)

		var told []string // by the rollout
		for _, e := range a.events {
			if e.Run == "r1" && e.Type == lifecycle.EventStep {
				told = append(told, fmt.Sprintf("%d/%d %s", e.Index, e.Total, e.Step))
			}
		}
		require.Equal(t, []string{"1/6 before-all", "2/6 w001", "3/6 w002", "4/6 w003", "5/6 w004", "6/6 after-all"}, told)
	})
}

func TestRolloutAroundWithoutJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAround()
		r := a.rollout(rollout.Policy{}, names(2))
		r.Planner = nil
		require.NoError(t, a.run(t, r)())
		a.checkOnce(t, []string{"first", "w001", "w002", "last"})
	})
}

// Unless Before ends Done, no host is started, and the rollout ends in the state of Before.
func TestRolloutBeforeFails(t *testing.T) {
	denied := lifecycle.Errorf(lifecycle.Denied, "wipe", "", "the tape robot says no")
	for name, c := range map[string]struct {
		change func(*around, *rollout.Rollout)
		state  lifecycle.State
		kind   lifecycle.Kind
		run    lifecycle.State // of Before
		says   string
	}{
		"not planned": {
			func(_ *around, r *rollout.Rollout) {
				r.Before = func(context.Context) (*lifecycle.Plan, error) { return nil, denied }
			}, lifecycle.Refused, lifecycle.Denied, "", "the tape robot says no",
		},
		"no plan": {
			func(_ *around, r *rollout.Rollout) {
				r.Before = func(context.Context) (*lifecycle.Plan, error) { return nil, nil }
			}, lifecycle.Refused, lifecycle.Invalid, "", "returned no plan",
		},
		"refused": {
			func(a *around, r *rollout.Rollout) {
				r.Before = func(context.Context) (*lifecycle.Plan, error) {
					p := a.plan("first")
					p.Steps[0].Before = func(context.Context) error { return denied }
					return p, nil
				}
			}, lifecycle.Refused, lifecycle.Denied, lifecycle.Refused, "nothing was changed",
		},
		"failed": {
			func(a *around, _ *rollout.Rollout) { a.fail["first"] = denied },
			lifecycle.Failed, lifecycle.Denied, lifecycle.Failed, "no host was started, because before-all ended failed",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, j := newAround(), journal.NewMemory()
				r := a.rollout(rollout.Policy{}, names(2))
				c.change(a, r)
				err := a.run(t, r, lifecycle.WithJournal(j))()
				require.Equal(t, c.state, lifecycle.StateOf(err), "%v", err)
				require.Equal(t, c.kind, lifecycle.KindOf(err), "%v", err)
				require.ErrorContains(t, err, c.says)
				require.Equal(t, c.state, stateOf(t, j, "r1"))
				require.Equal(t, c.run, stateOf(t, j, "r1-before-all"))
				require.Empty(t, stateOf(t, j, "r1-w001"))
				require.Empty(t, stateOf(t, j, "r1-after-all"), "After runs only when Before was done")
				require.ErrorIs(t, r.Run(t.Context(), lifecycle.WithJournal(j)), lifecycle.Precondition, "it has ended")
			})
		})
	}
}

// After runs whatever the results of the hosts, and a failed After makes the rollout end NeedsHuman.
func TestRolloutAfter(t *testing.T) {
	denied := lifecycle.Errorf(lifecycle.Denied, "wipe", "", "no")
	for name, c := range map[string]struct {
		change func(*around, *rollout.Rollout)
		state  lifecycle.State
		ran    bool
		says   []string
	}{
		"hosts failed": {func(a *around, _ *rollout.Rollout) { a.fail["w001"] = denied }, lifecycle.Failed, true, []string{"too many hosts failed"}},
		"it failed": {
			func(a *around, _ *rollout.Rollout) { a.fail["last"] = denied }, lifecycle.NeedsHuman, true,
			[]string{"after-all ended failed: finish its changes by hand"},
		},
		"both failed": {
			func(a *around, _ *rollout.Rollout) { a.fail["w001"], a.fail["last"] = denied, denied }, lifecycle.NeedsHuman, true,
			[]string{"too many hosts failed", "and then: ", "after-all ended failed"},
		},
		"not planned": {
			func(_ *around, r *rollout.Rollout) {
				r.After = func(context.Context) (*lifecycle.Plan, error) { return nil, denied }
			}, lifecycle.NeedsHuman, false, []string{"after-all ended refused"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, j := newAround(), journal.NewMemory()
				r := a.rollout(rollout.Policy{}, names(2))
				c.change(a, r)
				err := a.run(t, r, lifecycle.WithJournal(j))()
				require.Equal(t, c.state, lifecycle.StateOf(err), "%v", err)
				require.Equal(t, lifecycle.Denied, lifecycle.KindOf(err), "%v", err)
				for _, text := range c.says {
					require.ErrorContains(t, err, text)
				}
				require.Equal(t, c.state, stateOf(t, j, "r1"))
				require.Equal(t, c.ran, stateOf(t, j, "r1-after-all") != "")
			})
		})
	}
}

// After does not run when nothing was begun.
func TestRolloutAroundNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, j := newAround(), journal.NewMemory()
		p := rollout.Policy{Windows: []rollout.Window{{Start: "22:00", End: "05:00"}}}
		time.Sleep(12 * time.Hour) // from midnight
		ended := a.run(t, a.rollout(p, names(2)), lifecycle.WithJournal(j))
		time.Sleep(time.Minute)
		require.Zero(t, a.begun(), "Before waits for its time")
		require.NoError(t, rollout.Control{Rollout: "r1", Journal: j, Actor: "ops"}.Cancel(t.Context(), "enough"))
		require.Equal(t, lifecycle.CanceledBy, lifecycle.StateOf(ended()))
		require.Empty(t, stateOf(t, j, "r1-before-all"))
		require.Empty(t, stateOf(t, j, "r1-after-all"))
	})
}

// Canceling a rollout cancels Before and the hosts. After still runs if Before or a host was begun.
func TestRolloutAroundCancel(t *testing.T) {
	for at, want := range map[time.Duration]struct{ before, host, after lifecycle.State }{
		5 * time.Minute:  {lifecycle.CanceledBy, "", ""},
		35 * time.Minute: {lifecycle.Done, lifecycle.CanceledBy, lifecycle.Done},
		65 * time.Minute: {lifecycle.Done, lifecycle.Done, lifecycle.Done}, // too late
	} {
		t.Run(at.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, j := newAround(), journal.NewMemory()
				ended := a.run(t, a.rollout(rollout.Policy{}, names(1)), lifecycle.WithJournal(j))
				time.Sleep(at)
				require.NoError(t, rollout.Control{Rollout: "r1", Journal: j, Actor: "ops"}.Cancel(t.Context(), "enough"))
				err := ended()
				if want.host == lifecycle.Done {
					require.NoError(t, err)
				} else {
					require.Equal(t, lifecycle.CanceledBy, lifecycle.StateOf(err), "%v", err)
					require.ErrorContains(t, err, "by ops: enough")
				}
				require.Equal(t, want.before, stateOf(t, j, "r1-before-all"))
				require.Equal(t, want.host, stateOf(t, j, "r1-w001"))
				require.Equal(t, want.after, stateOf(t, j, "r1-after-all"))
			})
		})
	}
}

// A rollout that was stopped in Before or After resumes there.
func TestRolloutAroundStops(t *testing.T) {
	for _, at := range []time.Duration{5 * time.Minute, 95 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			a, j, stop := newAround(), journal.NewMemory(), make(chan struct{})
			time.AfterFunc(at, func() { close(stop) })
			r := a.rollout(rollout.Policy{}, names(2))
			err := r.Run(t.Context(), lifecycle.WithJournal(j), lifecycle.WithStop(stop))
			require.Equal(t, lifecycle.Open, lifecycle.StateOf(err), "%v", err)
			require.ErrorContains(t, err, "asked to stop")

			less := a.fleet.rollout(rollout.Policy{}, nil)
			if at < time.Hour {
				require.NoError(t, rollout.Control{Rollout: "r1", Journal: j}.Skip(t.Context(), "w002", "gone"))
			}
			err = less.Run(t.Context(), lifecycle.WithJournal(j))
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, "-all, and this one has none")
			without := a.rollout(rollout.Policy{}, nil)
			without.Planner = nil
			err = without.Run(t.Context(), lifecycle.WithJournal(j))
			require.Equal(t, lifecycle.Open, lifecycle.StateOf(err), "%v", err)
			require.ErrorContains(t, err, "the rollout has no Planner")

			require.NoError(t, a.rollout(rollout.Policy{}, nil).Run(t.Context(), lifecycle.WithJournal(j)))
			a.checkOnce(t, []string{"first", "w001", "last"})
		})
	}
}

// Wherever the controller is killed, the next one brings the rollout to the same end, and Before and After run once.
func TestRolloutAroundKills(t *testing.T) {
	hosts := names(2)
	for name, failing := range map[string]string{"well": "", "a host fails": "w001", "before fails": "first", "after fails": "last"} {
		t.Run(name, func(t *testing.T) {
			var clean string
			run := func(kill int, before bool) (appends int) {
				synctest.Test(t, func(t *testing.T) {
					a, j := newAround(), journal.NewMemory()
					if failing != "" {
						a.fail[failing] = lifecycle.Errorf(lifecycle.Denied, "wipe", "", "no")
					}
					ctx, die := context.WithCancel(t.Context())
					defer die()
					first := j.Controller("first")
					var mu sync.Mutex
					j.OnAppend(func(now bool, _ lifecycle.Lease, _ lifecycle.Record) error {
						mu.Lock()
						defer mu.Unlock()
						if !now {
							appends++
						}
						if kill > 0 && appends >= kill && now == before {
							first.Kill()
							die()
						}
						return nil
					})
					err := a.rollout(rollout.Policy{}, hosts).Run(ctx, lifecycle.WithJournal(first))
					j.OnAppend(nil)
					if kill > 0 {
						require.Error(t, err, "killed at %d", kill)
						err = a.rollout(rollout.Policy{}, hosts).Run(t.Context(), lifecycle.WithJournal(j.Controller("second")))
						if errors.Is(err, lifecycle.Precondition) {
							require.ErrorContains(t, err, "has ended") // the last record was durable
						}
					}
					if outcome := a.outcome(t, j); clean == "" {
						clean = outcome
					} else {
						require.Equal(t, clean, outcome, "killed at %d, %v", kill, err)
					}
					require.LessOrEqual(t, a.peak, 1, "killed at %d", kill)
				})
				return appends
			}
			total := run(-1, false)
			require.Greater(t, total, 8)
			for kill := 1; kill <= total; kill++ {
				if kill < total { // there is nothing after the last one to be killed before
					run(kill, true)
				}
				run(kill, false)
			}
		})
	}
}

// outcome returns the state of each run, and the number of executions of each one-shot step.
func (a *around) outcome(t *testing.T, j lifecycle.Journal) string {
	t.Helper()
	var text strings.Builder
	for _, run := range []string{"r1", "r1-before-all", "r1-w001", "r1-w002", "r1-after-all"} {
		fmt.Fprintln(&text, run, stateOf(t, j, run))
	}
	wiped, err := json.Marshal(a.wiped)
	require.NoError(t, err)
	return text.String() + string(wiped)
}

func TestRolloutHostNames(t *testing.T) {
	for _, name := range []string{"before-all", "after-all"} {
		r := newFleet().rollout(rollout.Policy{}, []string{name})
		require.ErrorIs(t, r.Run(t.Context()), lifecycle.Invalid)
	}
}

func TestPreviewNamesTheRunsAround(t *testing.T) {
	hour := func(string) time.Duration { return time.Hour }
	start := date("2026-11-20T12:00:00Z")
	r := newAround().rollout(rollout.Policy{}, names(2))
	schedule, err := r.Preview(hour, start)
	require.NoError(t, err)
	require.Equal(t, "before-all", schedule.Before)
	require.Equal(t, "after-all", schedule.After)
	schedule, err = r.Preview(hour, start, lifecycle.Outage{Host: "w001", By: "ops"}, lifecycle.Outage{Host: "w002", By: "ops"})
	require.NoError(t, err)
	require.Empty(t, schedule.Hosts)
	require.Empty(t, schedule.Before+schedule.After, "nothing is begun")
	schedule, err = newFleet().rollout(rollout.Policy{}, names(2)).Preview(hour, start)
	require.NoError(t, err)
	require.Empty(t, schedule.Before+schedule.After)
}

// The result of the hosts is final when After begins. Later requests to cancel are ignored, also after a crash.
func TestRolloutAroundLateCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, j, stop := newAround(), journal.NewMemory(), make(chan struct{})
		a.fail["w001"] = lifecycle.Errorf(lifecycle.Denied, "wipe", "", "no")
		r := a.rollout(rollout.Policy{Budget: failures}, names(1))
		time.AfterFunc(55*time.Minute, func() { close(stop) })
		require.Equal(t, lifecycle.Open, lifecycle.StateOf(r.Run(t.Context(), lifecycle.WithJournal(j), lifecycle.WithStop(stop))))
		require.Equal(t, lifecycle.Open, stateOf(t, j, "r1-after-all"))
		require.NoError(t, rollout.Control{Rollout: "r1", Journal: j, Actor: "ops"}.Cancel(t.Context(), "enough"))
		require.NoError(t, r.Run(t.Context(), lifecycle.WithJournal(j)))
		require.Equal(t, lifecycle.Done, stateOf(t, j, "r1"))
		a.checkOnce(t, []string{"first", "last"})
	})
}

// When Before could not be planned, a resumed rollout does not plan it again, and ends.
func TestRolloutAroundResultIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, j, planned := newAround(), journal.NewMemory(), 0
		r := a.rollout(rollout.Policy{}, names(1))
		r.Before = func(context.Context) (*lifecycle.Plan, error) {
			planned++
			return nil, lifecycle.Errorf(lifecycle.Denied, "plan", "", "no")
		}
		ctx, die := context.WithCancel(t.Context())
		first := j.Controller("first")
		j.OnAppend(func(before bool, _ lifecycle.Lease, rec lifecycle.Record) error {
			if !before && rec.Type == lifecycle.RecordResult && rec.Step == "before-all" {
				first.Kill()
				die()
			}
			return nil
		})
		require.Error(t, r.Run(ctx, lifecycle.WithJournal(first)))
		j.OnAppend(nil)
		require.Equal(t, lifecycle.Open, stateOf(t, j, "r1"))
		err := r.Run(t.Context(), lifecycle.WithJournal(j.Controller("second")))
		require.Equal(t, lifecycle.Refused, lifecycle.StateOf(err), "%v", err)
		require.ErrorIs(t, err, lifecycle.Denied)
		require.Equal(t, 1, planned)
	})
}

// Hosts that others take out while Before runs count before the first start.
func TestOutDuringBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAround()
		time.AfterFunc(10*time.Minute, func() { a.takeOut("ops", "disk", "x999") })
		time.AfterFunc(2*time.Hour, func() { a.takeOut("", "") })
		ended := a.run(t, a.rollout(rollout.Policy{Width: 1}, names(2)))
		time.Sleep(45 * time.Minute) // first ran from 0 to 30
		working := a.working()
		require.NoError(t, ended())
		require.Empty(t, working, "x999 is out, and 1 may be unavailable")
	})
}

// A pause that is requested at the end of Before takes effect before the first start.
func TestPauseDuringBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, j := newAround(), journal.NewMemory()
		r := a.rollout(rollout.Policy{}, names(2))
		r.Poll = 7 * time.Second
		ended := a.run(t, r, lifecycle.WithJournal(j))
		c := rollout.Control{Rollout: "r1", Journal: j, Actor: "ops"}
		time.Sleep(29*time.Minute + 59500*time.Millisecond)
		require.NoError(t, c.Pause(t.Context(), "wait"))
		time.Sleep(15 * time.Minute)
		working := a.working()
		require.NoError(t, c.Resume(t.Context(), "go"))
		require.NoError(t, ended())
		require.Empty(t, working, "it was paused before any host was started")
	})
}

// After waits for another run on its target.
func TestAfterHeldForAMoment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, j := newAround(), journal.NewMemory()
		ctl := j.Controller("other")
		other, err := ctl.Acquire(t.Context(), "last", "r0-after-all", "other rollout")
		require.NoError(t, err)
		time.AfterFunc(61*time.Minute, func() { _ = ctl.Release(t.Context(), other) }) // After's turn is at 60
		err = a.run(t, a.rollout(rollout.Policy{}, names(1)), lifecycle.WithJournal(j))()
		require.NoError(t, err)
		a.checkOnce(t, []string{"last"})
	})
}

// Planning After is retried after a temporary failure.
func TestAfterPlannedDuringAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, asked := newAround(), 0
		r := a.rollout(rollout.Policy{}, names(1))
		r.After = func(context.Context) (*lifecycle.Plan, error) {
			if asked++; asked == 1 {
				return nil, lifecycle.Errorf(lifecycle.Unavailable, "sls", "", "away for a second")
			}
			return a.plan("last"), nil
		}
		require.NoError(t, a.run(t, r)())
		a.checkOnce(t, []string{"last"})
	})
}

// While another driver holds the run of Before or After, the rollout stays open.
func TestHookOfAnotherDriver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, j := newAround(), journal.NewMemory()
		ctl := j.Controller("other") // the driver before this one holds Before's run, and has not written its plan yet
		_, err := ctl.Acquire(t.Context(), "first", "r1-before-all", "the driver before")
		require.NoError(t, err)
		err = a.run(t, a.rollout(rollout.Policy{}, names(1)), lifecycle.WithJournal(j))()
		require.Equal(t, lifecycle.Open, lifecycle.StateOf(err), "%v", err)
	})
}
