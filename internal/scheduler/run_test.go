package scheduler_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

var unlimitedFailures = rollout.Budget{Total: rollout.IntOrPercent{Percent: 100}} // any number of them

func TestRolloutRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, j, began := newTestFleet(), journal.NewMemory(), time.Now()
		r := f.newRollout(rollout.Policy{MaxConcurrent: 3}, hostNames(10))
		require.NoError(t, f.startRollout(t, r, engine.WithJournal(j), lifecycle.WithActor("ops"))())
		require.Equal(t, 3, f.peak)
		require.Equal(t, 2*time.Hour, time.Since(began))
		f.assertEachHostRanOnce(t, hostNames(10))

		status, err := journal.ReadStatus(t.Context(), j, "r1")
		require.NoError(t, err)
		require.Equal(t, lifecycle.StateDone, status.State)
		require.Equal(t, "job/rollout", status.Kind)
		require.Equal(t, "ops", status.Actor)
		require.Len(t, status.Steps, 10)
		for _, s := range status.Steps {
			require.Equal(t, lifecycle.OutcomeDone, s.Outcome)
			host, err := journal.ReadStatus(t.Context(), j, "r1-"+s.ID)
			require.NoError(t, err)
			require.Equal(t, lifecycle.StateDone, host.State)
			require.Equal(t, "ops", host.Actor)
		}
		require.ErrorIs(t, r.Run(t.Context(), engine.WithJournal(j)), lifecycle.Precondition, "it has ended")
	})
}

func TestRolloutWithoutJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTestFleet()
		r := f.newRollout(rollout.Policy{}, hostNames(3))
		r.ID, r.Planner, r.Unavailable = "", nil, nil
		require.NoError(t, f.startRollout(t, r)())
		require.Equal(t, 1, f.peak)
		require.NotEmpty(t, r.ID)
		f.assertEachHostRanOnce(t, hostNames(3))
	})
}

func TestRolloutRefuses(t *testing.T) {
	plan := func(context.Context, string) (*lifecycle.Plan, error) { return nil, errors.New("not called") }
	for name, described := range map[string]rollout.Rollout{
		"no plan":        {Hosts: hostNames(1)},
		"no hosts":       {Plan: plan},
		"a host twice":   {Plan: plan, Hosts: []string{"a", "a"}},
		"a host unnamed": {Plan: plan, Hosts: []string{""}},
		"no file name":   {Plan: plan, Hosts: []string{"a/b"}},
		"negative":       {Plan: plan, Hosts: hostNames(1), Policy: rollout.Policy{MaxConcurrent: -1}},
		"only Reserve":   {Plan: plan, Hosts: hostNames(1), Reserve: new(reserver).reserve},
		"only Unreserve": {Plan: plan, Hosts: hostNames(1), Unreserve: new(reserver).unreserve},
		"too much": {
			Plan: plan, Hosts: hostNames(1),
			Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Percent: 101}},
		},
		"no such zone": {
			Plan: plan, Hosts: hostNames(1), Policy: rollout.Policy{
				Windows: []rollout.Window{{Location: "Mars/Base", Start: "01:00", End: "02:00"}},
			},
		},
		"this machine zone": {
			Plan: plan, Hosts: hostNames(1),
			Policy: rollout.Policy{Windows: []rollout.Window{{Location: "Local", Start: "01:00", End: "02:00"}}},
		},
		"no such time": {
			Plan: plan, Hosts: hostNames(1),
			Policy: rollout.Policy{Windows: []rollout.Window{{Start: "25:00", End: "02:00"}}},
		},
		"no such day": {
			Plan: plan, Hosts: hostNames(1), Policy: rollout.Policy{
				Windows: []rollout.Window{{Start: "01:00", End: "02:00", Days: []time.Weekday{7}}},
			},
		},
	} {
		r := &scheduler.Rollout{Rollout: described, ID: "r"}
		j := journal.NewMemory()
		require.ErrorIs(t, r.Run(t.Context(), engine.WithJournal(j)), lifecycle.Invalid, name)
		runs, err := j.Find(t.Context(), journal.Query{})
		require.NoError(t, err)
		require.Empty(t, runs, name)
	}
}

// When an administrator takes 7 of 10 hosts out, no further host is started, the reason is
// reported, and the rollout continues when the hosts return.
func TestRolloutCountsDisruptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, began := newTestFleet(), time.Now()
		r := f.newRollout(rollout.Policy{
			MaxConcurrent: 2, MaxUnavailable: rollout.IntOrPercent{Count: 3},
		}, hostNames(10))
		ended := f.startRollout(t, r, engine.WithJournal(journal.NewMemory()))
		time.Sleep(10 * time.Minute)
		require.Equal(t, 2, f.countStartedHosts())
		f.markUnavailable("ops", "cordoned", hostNames(10)[:7]...) // two of which run
		time.Sleep(20*time.Minute + 10*time.Second)                // until both have ended
		synctest.Wait()
		require.True(t,
			f.hasEventText("7 unavailable, and the limit is 3: w001 (cordoned by ops), w002 (cordoned by ops)"))
		time.Sleep(5 * time.Hour)
		require.Equal(t, 2, f.countStartedHosts(), "started meanwhile")
		f.markUnavailable("ops", "cordoned")
		time.Sleep(10 * time.Second)
		synctest.Wait()
		require.Equal(t, 4, f.countStartedHosts())
		require.NoError(t, ended())
		require.Less(t, time.Since(began), 8*time.Hour)
		f.assertEachHostRanOnce(t, hostNames(10))
	})
}

// Without MaxUnavailable, hosts that others took out reduce the number of running hosts. Broken
// hosts are started.
func TestRolloutOfBrokenHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTestFleet()
		f.out = []lifecycle.Disruption{{Host: "w002", Reason: "NotReady"}, {Host: "elsewhere", By: "ops"}}
		r := f.newRollout(rollout.Policy{MaxConcurrent: 3}, hostNames(4))
		ended := f.startRollout(t, r)
		time.Sleep(time.Second)
		require.Equal(t, []string{"w001", "w002"}, f.runningHosts())
		f.markUnavailable("", "NotReady", "w002") // its repair does not help
		require.NoError(t, ended())
		require.LessOrEqual(t, f.peak, 3)
	})
}

// While Unavailable fails, no host is started, and the rollout halts after DisruptionDeadline.
func TestRolloutUnavailableHookFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTestFleet()
		f.outErr = errors.New("connection refused")
		r := f.newRollout(rollout.Policy{DisruptionDeadline: lifecycle.Duration(time.Hour)}, hostNames(2))
		began := time.Now()
		err := f.startRollout(t, r, engine.WithJournal(journal.NewMemory()))()
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.ErrorContains(t, err,
			"nothing could be started for 1h0m0s: cannot determine which nodes are out of service: connection refused")
		require.True(
			t,
			f.hasEventText(
				"not starting more nodes: cannot determine which nodes are out of service: connection refused",
			),
		)
		require.Zero(t, f.countStartedHosts())
		require.Equal(t, time.Hour, time.Since(began))
	})
}

func TestRolloutPauseHoldSkip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, j := newTestFleet(), journal.NewMemory()
		ask := scheduler.Control{Rollout: "r1", Journal: j.Process("another process"), Actor: "ops"}
		ctx := t.Context()
		require.ErrorIs(t, ask.Pause(ctx, "x"), lifecycle.NotFound)
		ended := f.startRollout(t, f.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(8)),
			engine.WithJournal(j.Process("owner")))
		time.Sleep(time.Minute)

		require.ErrorIs(t, ask.Pause(ctx, ""), lifecycle.Invalid, "no reason")
		require.ErrorIs(t, ask.Hold(ctx, "w099", "x"), lifecycle.NotFound)
		require.ErrorIs(t, ask.Hold(ctx, "w001", "x"), lifecycle.Precondition, "it has begun")
		require.ErrorIs(t, ask.Skip(ctx, "w001", "x"), lifecycle.Precondition, "it has begun")

		require.NoError(t, ask.Pause(ctx, "a storm"))
		time.Sleep(5 * time.Hour)
		require.Equal(t, 2, f.countStartedHosts())
		require.Empty(t, f.runningHosts(), "what runs continues to its end")
		require.True(t, f.hasEventText("not starting more nodes: paused by ops: a storm"))

		require.NoError(t, ask.Hold(ctx, "w003", "its DIMM is replaced"))
		require.NoError(t, ask.Skip(ctx, "w004", "it is gone"))
		require.NoError(t, ask.Resume(ctx, "the storm is over"))
		time.Sleep(10 * time.Second)
		synctest.Wait()
		require.Equal(t, []string{"w005", "w006"}, f.runningHosts())

		time.Sleep(5 * time.Hour)
		require.Equal(t, 6, f.countStartedHosts())
		require.True(t, f.hasEventText("w003 is paused (by ops: its DIMM is replaced)"))
		loaded, err := scheduler.Load(ctx, j, "r1")
		p, state := loaded.Policy, loaded.Hosts
		require.NoError(t, err)
		require.Equal(t, 2, p.MaxConcurrent)
		require.Equal(t, "by ops: its DIMM is replaced", state.Hosts[2].Held)
		require.Equal(t, lifecycle.OutcomeSkipped, state.Hosts[3].Outcome)
		require.Equal(t, "skipped by ops: it is gone", state.Hosts[3].Message)

		require.NoError(t, ask.Unhold(ctx, "w003", "done"))
		require.NoError(t, ended())
		require.Zero(t, f.wiped["w004"])
		require.Equal(t, 1, f.wiped["w003"])
		require.ErrorIs(t, ask.Pause(ctx, "x"), lifecycle.Precondition, "it has ended")
	})
}

// Canceling ends the runs of hosts between two steps, and their Finally steps run.
func TestRolloutCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, j := newTestFleet(), journal.NewMemory()
		ended := f.startRollout(t, f.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(5)),
			engine.WithJournal(j))
		time.Sleep(5 * time.Minute) // in the first step of three
		require.NoError(
			t,
			scheduler.Control{Rollout: "r1", Journal: j, Actor: "ops"}.Cancel(t.Context(), "wrong image"),
		)
		err := ended()
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err))
		require.ErrorIs(t, err, lifecycle.Canceled)
		require.ErrorContains(t, err, "canceled by ops: wrong image")
		require.Equal(t, map[string]int{"w001": 1, "w002": 1}, f.tidied)
		require.Empty(t, f.wiped)
		for _, h := range []string{"w001", "w002"} {
			status, err := journal.ReadStatus(t.Context(), j, "r1-"+h)
			require.NoError(t, err)
			require.Equal(t, lifecycle.StateCanceled, status.State)
			require.Equal(t, lifecycle.OutcomeDone, status.Steps[0].Outcome, "not in the middle of a step")
		}
	})
}

func TestRolloutBudget(t *testing.T) {
	for name, c := range map[string]struct {
		budget rollout.Budget
		canary int
		fail   []int
		begun  int // how many hosts were
		says   string
	}{
		"none accepted": {
			fail: []int{2}, begun: 2, says: "halted: w002 failed",
		},
		"within": {
			budget: rollout.Budget{Total: rollout.IntOrPercent{Count: 2}}, fail: []int{2, 5}, begun: 10,
		},
		"a count": {
			budget: rollout.Budget{Total: rollout.IntOrPercent{Count: 1}}, fail: []int{2, 5}, begun: 6,
			says: "w002, w005 failed: 2 of 5 (the failure budget is 1)",
		},
		"a share": {
			budget: rollout.Budget{Total: rollout.IntOrPercent{Percent: 30}}, fail: []int{3}, begun: 4,
			says: "1 of 3 (the failure budget is 30%)",
		},
		"a share, not so soon": {
			budget: rollout.Budget{Total: rollout.IntOrPercent{Percent: 30}, MinTried: 5}, fail: []int{3}, begun: 10,
		},
		"a canary": {
			budget: unlimitedFailures, canary: 2, fail: []int{2}, begun: 2, says: "the canary w002 failed",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, j := newTestFleet(), journal.NewMemory()
				f.takes = func(host string) time.Duration { // so that one ends after the other
					return 30*time.Minute + time.Duration(host[3]-'0')*time.Second
				}
				for _, i := range c.fail {
					f.fail[fmt.Sprintf("w%03d", i)] = lifecycle.Denied.Errorf("no")
				}
				err := f.startRollout(t, f.newRollout(rollout.Policy{MaxConcurrent: 2, Budget: c.budget,
					Canary: c.canary}, hostNames(10)), engine.WithJournal(j))()
				status, read := journal.ReadStatus(t.Context(), j, "r1")
				require.NoError(t, read)
				require.Equal(t, lifecycle.StateOf(err), status.State)
				if c.says == "" {
					require.NoError(t, err)
					require.Contains(t, status.Message, fmt.Sprintf("%d failed", len(c.fail)))
				} else {
					require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
					require.ErrorIs(t, err, lifecycle.Denied)
					require.ErrorContains(t, err, c.says)
				}
				require.Equal(t, c.begun, f.countStartedHosts())
				require.Empty(t, f.runningHosts(), "what runs continues to its end")
			})
		})
	}
}

// A halted rollout stays halted after a crash, and when the percentage of failures falls.
func TestRolloutStaysHalted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, j := newTestFleet(), journal.NewMemory()
		f.takes = func(host string) time.Duration { return time.Duration(host[3]-'0') * 30 * time.Minute }
		f.fail["w001"] = lifecycle.Denied.Errorf("no")
		p := rollout.Policy{MaxConcurrent: 4, Budget: rollout.Budget{Total: rollout.IntOrPercent{Percent: 30}}}
		ctx, die := context.WithCancel(t.Context())
		first := j.Process("first")
		time.AfterFunc(91*time.Minute, func() { first.Kill(); die() })
		require.Equal(t, lifecycle.StateOpen,
			lifecycle.StateOf(f.newRollout(p, hostNames(8)).Run(ctx, engine.WithJournal(first))))
		err := f.startRollout(t, f.newRollout(p, hostNames(8)), engine.WithJournal(j))()
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.ErrorContains(t, err, "w001 failed: 1 of 1 (the failure budget is 30%)")
		require.Equal(t, 4, f.countStartedHosts())
	})
}

func TestRolloutWavesAndHealth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTestFleet()
		f.takes = func(string) time.Duration { return time.Hour }
		p := rollout.Policy{
			MaxConcurrent: 10, Canary: 1,
			Waves: rollout.Waves{Size: rollout.IntOrPercent{Count: 4}, Soak: lifecycle.Duration(10 * time.Minute)},
		}
		r := f.newRollout(p, hostNames(10))
		var sick atomic.Bool
		sick.Store(true)
		r.Health = func(context.Context) error {
			if sick.Load() {
				return errors.New("2 pods are pending")
			}
			return nil
		}
		began := time.Now()
		ended := f.startRollout(t, r, engine.WithJournal(journal.NewMemory()))
		time.Sleep(90 * time.Minute)
		require.Equal(t, 1, f.countStartedHosts())
		require.True(
			t,
			f.hasEventText(
				"not starting more nodes: the health gate before wave 2 of 4 has not passed: 2 pods are pending",
			),
		)
		sick.Store(false)
		require.NoError(t, ended())
		var got []time.Duration
		for _, h := range hostNames(10) {
			got = append(got, f.started[h].Sub(began).Round(time.Minute))
		}
		second := 90 * time.Minute
		third, fourth := second+70*time.Minute, second+140*time.Minute
		require.Empty(t, cmp.Diff([]time.Duration{
			0, second, second, second, second, third, third, third, third, fourth,
		}, got))
	})
}

func TestRolloutHealthDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTestFleet()
		r := f.newRollout(rollout.Policy{Canary: 1}, hostNames(3))
		r.Health = func(context.Context) error { return errors.New("2 pods are pending") }
		began := time.Now()
		err := f.startRollout(t, r, engine.WithJournal(journal.NewMemory()))()
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.ErrorContains(t, err,
			"the health gate before wave 2 of 2 did not pass within 1h0m0s: 2 pods are pending")
		require.Equal(t, 90*time.Minute, time.Since(began))
	})
}

// MaxPerGroup limits the hosts of one group, and Serial runs one group after the other.
func TestRolloutGroups(t *testing.T) {
	rack := func(host string) string { return string(host[3]%2 + 'a') }
	t.Run("spread", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newTestFleet()
			r := f.newRollout(rollout.Policy{MaxConcurrent: 5, MaxPerGroup: 1}, hostNames(8))
			r.Group = rack
			began := time.Now()
			ended := f.startRollout(t, r)
			time.Sleep(time.Minute)
			require.Equal(t, []string{"w001", "w002"}, f.runningHosts())
			require.True(t, f.hasEventText("not starting more nodes: the group's limit of 1 is reached: w003, w004"))
			require.NoError(t, ended())
			require.Equal(t, 2*time.Hour, time.Since(began))
		})
	})
	t.Run("serial", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			f := newTestFleet()
			r := f.newRollout(rollout.Policy{MaxConcurrent: 3, Serial: true}, hostNames(8))
			r.Group = rack
			require.NoError(t, f.startRollout(t, r)())
			for _, first := range []string{"w001", "w003", "w005", "w007"} {
				for _, second := range []string{"w002", "w004", "w006", "w008"} {
					require.GreaterOrEqual(t, f.started[second].Sub(f.started[first]), 30*time.Minute)
				}
			}
		})
	})
}

// No host starts at the end of a window or later, even in a night in which the clocks change.
func TestRolloutWindow(t *testing.T) {
	zurich, err := time.LoadLocation("Europe/Zurich")
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		// the clocks change in the night that follows
		time.Sleep(time.Until(time.Date(2000, 3, 25, 12, 0, 0, 0, zurich)))
		f := newTestFleet()
		f.takes = func(string) time.Duration { return time.Hour }
		p := rollout.Policy{Windows: []rollout.Window{{Location: "Europe/Zurich", Start: "22:00", End: "05:00"}}}
		ended := f.startRollout(t, f.newRollout(p, hostNames(8)), engine.WithJournal(journal.NewMemory()))
		require.NoError(t, ended())
		require.True(
			t,
			f.hasEventText("not starting more nodes: the windows are closed until 2000-03-25T22:00:00+01:00"),
		)
		var got []string
		for _, h := range hostNames(8) {
			got = append(got, f.started[h].In(zurich).Format("02 15:04"))
		}
		require.Equal(t, []string{
			"25 22:00", "25 23:00", "26 00:00", "26 01:00", "26 03:00", "26 04:00", "26 22:00", "26 23:00",
		}, got)
	})
}

func TestRolloutStops(t *testing.T) {
	for _, how := range []string{"stop", "interrupt"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, j := newTestFleet(), journal.NewMemory()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				stop := make(chan struct{})
				time.AfterFunc(15*time.Minute, func() {
					if how == "stop" {
						close(stop)
					} else {
						cancel()
					}
				})
				r := f.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(5))
				err := r.Run(ctx, engine.WithJournal(j), lifecycle.WithStop(stop))
				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
				require.ErrorIs(t, err, lifecycle.Canceled)
				require.Empty(t, f.tidied)

				status, err := journal.ReadStatus(t.Context(), j, "r1-w001")
				require.NoError(t, err)
				require.Equal(t, lifecycle.StateOpen, status.State)

				other := f.newRollout(rollout.Policy{MaxConcurrent: 9}, hostNames(9)) // which the journal knows better
				require.NoError(t, f.startRollout(t, other, engine.WithJournal(j))())
				require.Equal(t, 2, f.peak)
				f.assertEachHostRanOnce(t, hostNames(5))
				require.Len(t, f.wiped, 5)
			})
		})
	}
}

// Only one process runs a rollout.
func TestRolloutHasOneOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, j := newTestFleet(), journal.NewMemory()
		ended := f.startRollout(t, f.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(3)),
			engine.WithJournal(j.Process("first")))
		time.Sleep(time.Minute)
		err := f.newRollout(rollout.Policy{}, hostNames(3)).Run(t.Context(),
			engine.WithJournal(j.Process("second")))
		var held *lifecycle.LockedError
		require.ErrorAs(t, err, &held)
		require.ErrorIs(t, err, lifecycle.Conflict)
		require.NoError(t, ended())
	})
}

// An owner whose lease has expired stops at the next safe point. The next owner waits until the
// hosts are released.
func TestRolloutIsTakenOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, j := newTestFleet(), journal.NewMemory()
		first := j.Process("first")
		ended := f.startRollout(t, f.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(4)),
			engine.WithJournal(first))
		time.Sleep(5 * time.Minute)
		first.ExpireLeases()
		second := f.newRollout(rollout.Policy{}, nil)
		require.NoError(t, second.Run(t.Context(), engine.WithJournal(j.Process("second"))))
		err := ended()
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
		require.ErrorIs(t, err, lifecycle.Conflict)
		f.assertEachHostRanOnce(t, hostNames(4))
	})
}

// The run of a host is resumed after a short failure of its journal.
func TestRolloutOutlivesAJournalFault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, j := newTestFleet(), journal.NewMemory()
		faults := 2
		j.OnAppend(func(before bool, l journal.Lease, rec journal.Record) error {
			if before && l.Run == "r1-w001" && rec.Type == journal.RecordResult && faults > 0 {
				faults--
				return lifecycle.Unavailable.Errorf("the disk is full")
			}
			return nil
		})
		require.NoError(t, f.startRollout(t, f.newRollout(rollout.Policy{}, hostNames(2)), engine.WithJournal(j))())
		require.Zero(t, faults)
		require.True(t, f.hasEventText("resuming the run"))
		f.assertEachHostRanOnce(t, hostNames(2))
	})
}

// One failed read of the journal stops neither the rollout nor its hosts.
func TestRolloutOutlivesOneFailedRead(t *testing.T) {
	for _, run := range []string{"r1", "r1-w001"} {
		synctest.Test(t, func(t *testing.T) {
			f, j, began, failed := newTestFleet(), journal.NewMemory(), time.Now(), false
			var mu sync.Mutex
			in := &faultyJournal{Memory: j, records: func(id string) error {
				mu.Lock()
				defer mu.Unlock()
				if failed || id != run || time.Since(began) < 5*time.Minute {
					return nil
				}
				failed = true
				return lifecycle.Unavailable.Errorf("here")
			}}
			require.NoError(t, f.startRollout(t, f.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(4)),
				engine.WithJournal(in))())
			require.True(t, failed)
			for _, id := range []string{"r1", "r1-w001", "r1-w002"} {
				records, err := j.Records(t.Context(), id)
				require.NoError(t, err)
				for _, r := range records {
					require.NotEqual(t, journal.RecordResume, r.Type, "%s was stopped", id)
				}
			}
		})
	}
}

// Wherever the controller is killed, the next one brings the rollout to the same end.
func TestRolloutKills(t *testing.T) {
	hosts := hostNames(3)
	run := func(t *testing.T, kill int, before bool) (appends int) {
		synctest.Test(t, func(t *testing.T) {
			f, j := newTestFleet(), journal.NewMemory()
			ctx, die := context.WithCancel(t.Context())
			defer die()
			first := j.Process("first")
			var mu sync.Mutex
			j.OnAppend(func(now bool, _ journal.Lease, _ journal.Record) error {
				mu.Lock()
				defer mu.Unlock()
				if !now {
					appends++
				}
				if kill > 0 && appends >= kill && now == before { // appends may overlap
					first.Kill()
					die()
				}
				return nil
			})
			err := f.newRollout(rollout.Policy{MaxConcurrent: 2}, hosts).Run(ctx, engine.WithJournal(first))
			j.OnAppend(nil)
			if kill > 0 {
				require.Error(t, err, "killed at %d of %d", kill, appends)
				second := f.newRollout(rollout.Policy{MaxConcurrent: 2}, hosts)
				require.NoError(t, second.Run(t.Context(), engine.WithJournal(j.Process("second"))),
					"killed at %d", kill)
			} else {
				require.NoError(t, err)
			}
			require.LessOrEqual(t, f.peak, 2, "killed at %d", kill)
			f.assertEachHostRanOnce(t, hosts)
			for _, h := range hosts {
				require.Equal(t, 1, min(f.tidied[h], 1), "killed at %d", kill)
			}
			loaded, err := scheduler.Load(t.Context(), j, "r1")
			state := loaded.Hosts
			require.NoError(t, err)
			for _, h := range state.Hosts {
				require.Equal(t, lifecycle.OutcomeDone, h.Outcome, "killed at %d", kill)
			}
		})
		return appends
	}
	total := run(t, -1, false)
	require.Greater(t, total, 30)
	for kill := 1; kill < total; kill++ {
		run(t, kill, true)
		run(t, kill, false)
	}
}

// Requests survive a crash of the controller.
func TestRolloutKillsAndRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, j := newTestFleet(), journal.NewMemory()
		ctx, die := context.WithCancel(t.Context())
		first := j.Process("first")
		ended := make(chan error, 1)
		go func() {
			ended <- f.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(6)).Run(ctx, engine.WithJournal(first))
		}()
		time.Sleep(5 * time.Minute)
		ask := scheduler.Control{Rollout: "r1", Journal: j, Actor: "ops"}
		require.NoError(t, ask.Hold(t.Context(), "w003", "not now"))
		require.NoError(t, ask.Skip(t.Context(), "w004", "gone"))
		time.Sleep(time.Minute)
		first.Kill()
		die()
		require.Error(t, <-ended)
		require.NoError(t, ask.Skip(t.Context(), "w005", "gone"))
		require.NoError(t, ask.Pause(t.Context(), "a storm"))

		second := f.startRollout(t, f.newRollout(rollout.Policy{}, nil), engine.WithJournal(j))
		time.Sleep(5 * time.Hour)
		require.Equal(t, 2, f.countStartedHosts(), "those that were begun continue to their end, and no others begin")
		f.assertEachHostRanOnce(t, hostNames(2))
		require.NoError(t, ask.Resume(t.Context(), "over"))
		time.Sleep(5 * time.Hour)
		require.NoError(t, ask.Cancel(t.Context(), "enough"))
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(second()))
		done := []string{}
		for h := range f.wiped {
			done = append(done, h)
		}
		slices.Sort(done)
		require.Equal(t, []string{"w001", "w002", "w006"}, done)
	})
}

// A rollout that was canceled while no process ran it does no further step.
func TestRolloutIsCanceledWhileDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, j := newTestFleet(), journal.NewMemory()
		stop := make(chan struct{})
		time.AfterFunc(5*time.Minute, func() { close(stop) })
		r := f.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(4))
		require.Equal(t, lifecycle.StateOpen,
			lifecycle.StateOf(r.Run(t.Context(), engine.WithJournal(j), lifecycle.WithStop(stop))))
		require.NoError(
			t,
			scheduler.Control{Rollout: "r1", Journal: j, Actor: "ops"}.Cancel(t.Context(), "wrong image"),
		)
		at := time.Now()
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(r.Run(t.Context(), engine.WithJournal(j))))
		require.Equal(t, at, time.Now())
		require.Equal(t, map[string]int{"w001": 1, "w002": 1}, f.tidied)
		require.Empty(t, f.wiped)
	})
}

// No host is started when the rollout was stopped before.
func TestRolloutIsStoppedAtOnce(t *testing.T) {
	f, j, stop := newTestFleet(), journal.NewMemory(), make(chan struct{})
	close(stop)
	err := f.newRollout(rollout.Policy{}, hostNames(2)).Run(t.Context(), engine.WithJournal(j),
		lifecycle.WithStop(stop))
	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
	require.Zero(t, f.countStartedHosts())
}

// Without a Planner, an interrupted host is not resumed, and the error tells what to do.
func TestRolloutWithoutPlanner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, j, stop := newTestFleet(), journal.NewMemory(), make(chan struct{})
		time.AfterFunc(5*time.Minute, func() { close(stop) })
		r := f.newRollout(rollout.Policy{}, hostNames(2))
		require.Error(t, r.Run(t.Context(), engine.WithJournal(j), lifecycle.WithStop(stop)))
		r.Planner = nil
		err := r.Run(t.Context(), engine.WithJournal(j))
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
		require.ErrorIs(t, err, lifecycle.Invalid)
		require.ErrorContains(t, err, "run r1-w001 was interrupted, but the rollout has no Planner")
	})
}

// The rollout waits for a host with an open run, even while another run holds the host, and never
// counts it as failed.
func TestRolloutWaitsForHeldHost(t *testing.T) {
	for name, c := range map[string]struct {
		held  time.Duration
		state lifecycle.State
	}{
		"a moment": {time.Minute, lifecycle.StateDone},
		"for long": {time.Hour, lifecycle.StateOpen},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, j, stop := newTestFleet(), journal.NewMemory(), make(chan struct{})
				time.AfterFunc(5*time.Minute, func() { close(stop) })
				r := f.newRollout(rollout.Policy{}, hostNames(2))
				require.Error(t, r.Run(t.Context(), engine.WithJournal(j), lifecycle.WithStop(stop)))
				free := time.Now().Add(c.held)
				err := r.Run(t.Context(),
					engine.WithJournal(&faultyJournal{Memory: j, acquire: func(target string) error {
						if target != "w001" || !time.Now().Before(free) {
							return nil
						}
						return lifecycle.Conflict.Errorf("%w",
							&lifecycle.LockedError{Resource: target, Run: "other", Owner: "other"})
					}}))
				require.Equal(t, c.state, lifecycle.StateOf(err), "%v", err)
				loaded, err := scheduler.Load(t.Context(), j, "r1")
				state := loaded.Hosts
				require.NoError(t, err)
				require.NotEqual(t, lifecycle.OutcomeFailed, state.Hosts[0].Outcome)
			})
		})
	}
}

// A host that another run holds for hours is no failure, even if it cannot be planned meanwhile.
// The rollout waits for the host until somebody cancels the rollout.
func TestRolloutWaitsForAnotherRun(t *testing.T) {
	for name, c := range map[string]struct {
		cancel bool
		state  lifecycle.State
	}{"until it ends": {false, lifecycle.StateDone}, "until canceled": {true, lifecycle.StateCanceled}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, j, began := newTestFleet(), journal.NewMemory(), time.Now()
				other, err := j.Acquire(t.Context(), "w001", "rebuild-of-w001", "ops")
				require.NoError(t, err)
				time.AfterFunc(5*time.Hour, func() { _ = j.Release(t.Context(), other) })
				r := f.newRollout(rollout.Policy{}, hostNames(2))
				plan := r.Plan
				r.Plan = func(ctx context.Context, host string) (*lifecycle.Plan, error) {
					if since := time.Since(began); host == "w001" && since > time.Hour && since < 4*time.Hour {
						return nil, lifecycle.Wrap(lifecycle.Unavailable.Errorf("the node is being rebooted"), host)
					}
					return plan(ctx, host)
				}
				if c.cancel {
					control := scheduler.Control{Rollout: r.ID, Journal: j, Actor: "me", Now: time.Now}
					time.AfterFunc(2*time.Hour, func() { _ = control.Cancel(t.Context(), "no time") })
				}
				err = f.startRollout(t, r, engine.WithJournal(j))()
				require.Equal(t, c.state, lifecycle.StateOf(err), "%v", err)
				require.Equal(t, c.cancel, time.Since(began) < 3*time.Hour)
				require.True(t, f.hasEventText("rebuild-of-w001"))
			})
		})
	}
}

// A panic in the caller's code fails the host, and the rollout continues.
func TestRolloutOutlivesPanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, j := newTestFleet(), journal.NewMemory()
		r := f.newRollout(rollout.Policy{Budget: unlimitedFailures}, hostNames(3))
		r.Plan = func(_ context.Context, host string) (*lifecycle.Plan, error) {
			if host == "w001" {
				panic("a bug")
			}
			p := f.newPlan(host)
			if host == "w002" {
				p.Steps[1].Do = func(context.Context) error { panic("another bug") }
			}
			return p, nil
		}
		asked := false
		out := r.Unavailable
		r.Unavailable = func(ctx context.Context) ([]lifecycle.Disruption, error) {
			if !asked {
				asked = true
				panic("a bug in Out")
			}
			return out(ctx)
		}
		require.NoError(t, f.startRollout(t, r, engine.WithJournal(j))())
		loaded, err := scheduler.Load(t.Context(), j, "r1")
		state := loaded.Hosts
		require.NoError(t, err)
		require.Contains(t, state.Hosts[0].Message, "panicked: a bug")
		require.Contains(t, state.Hosts[1].Message, "panicked: another bug")
		require.Equal(t, lifecycle.OutcomeDone, state.Hosts[2].Outcome)
		require.Equal(t, 1, f.tidied["w002"])
		require.True(t, f.hasEventText("panicked: a bug in Out"))
	})
}

// When a controller whose clock was a month ahead is replaced, the soak time and the interval of
// Health are not prolonged.
func TestRolloutAfterClockWentBack(t *testing.T) {
	p := rollout.Policy{Waves: rollout.Waves{Size: rollout.IntOrPercent{Count: 1}, Soak: lifecycle.Duration(time.Hour)}}
	synctest.Test(t, func(t *testing.T) {
		f, j := newTestFleet(), journal.NewMemory()
		var back time.Time
		clock := func() time.Time {
			if back.IsZero() || time.Now().Before(back) {
				return time.Now().AddDate(0, 1, 0)
			}
			return time.Now()
		}
		back = time.Now().Add(45 * time.Minute)
		r := f.newRollout(p, hostNames(3))
		r.Health = func(context.Context) error { return nil }
		began := time.Now()
		require.NoError(t, f.startRollout(t, r, engine.WithJournal(j), engine.WithClock(clock))())
		require.LessOrEqual(t, f.started["w002"].Sub(back), time.Hour+rollout.DefaultPollInterval)
		require.Greater(t, f.started["w002"].Sub(began), time.Hour)
		require.Less(t, time.Since(began), 6*time.Hour)
	})
}

// faultyJournal is a journal that fails as the test sets.
type faultyJournal struct {
	*journal.Memory
	acquire func(target string) error // nil means no trouble
	records func(run string) error    // nil means no trouble
}

func (j *faultyJournal) Records(ctx context.Context, run string) ([]journal.Record, error) {
	if j.records != nil {
		if err := j.records(run); err != nil {
			return nil, err
		}
	}
	return j.Memory.Records(ctx, run)
}

func (j *faultyJournal) Signals(ctx context.Context, run string) ([]journal.Request, error) {
	if j.records != nil {
		if err := j.records(run); err != nil {
			return nil, err
		}
	}
	return j.Memory.Signals(ctx, run)
}

func (j *faultyJournal) Acquire(ctx context.Context, target, run, owner string) (journal.Lease, error) {
	if j.acquire != nil {
		if err := j.acquire(target); err != nil {
			return journal.Lease{}, err
		}
	}
	return j.Memory.Acquire(ctx, target, run, owner)
}

func TestHostIsPlannedAgainAfterAJournalOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTestFleet()
		r := f.newRollout(rollout.Policy{}, hostNames(1))
		plan, isDown := r.Plan, true
		r.Plan = func(ctx context.Context, host string) (*lifecycle.Plan, error) {
			if isDown {
				isDown = false
				return nil, &lifecycle.StateError{
					State: lifecycle.StateRefused, Err: &journal.OutageError{Err: errors.New("no quorum")},
				}
			}
			return plan(ctx, host)
		}
		require.NoError(t, f.startRollout(t, r, engine.WithJournal(journal.NewMemory()))())
		f.assertEachHostRanOnce(t, hostNames(1))
	})
}

func TestHostThatReturnsDuringASoakJoinsItsWave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const soak = 12 * time.Hour
		f, began := newTestFleet(), time.Now()
		r := f.newRollout(rollout.Policy{
			MaxConcurrent: 2, MaxUnavailable: rollout.IntOrPercent{Count: 4},
			Waves: rollout.Waves{Size: rollout.IntOrPercent{Count: 2}, Soak: lifecycle.Duration(soak)},
		}, hostNames(4))
		laterLists := 0
		r.Unavailable = func(context.Context) ([]lifecycle.Disruption, error) {
			if time.Since(began) < 40*time.Minute {
				return []lifecycle.Disruption{{Host: "w002", By: "ops", Reason: "cordoned"}}, nil
			}
			laterLists++
			return nil, nil
		}
		require.NoError(t, f.startRollout(t, r)())
		require.Less(t, time.Since(began), 2*soak)
		require.Less(t, laterLists, 10)
	})
}
