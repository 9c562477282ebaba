package scheduler_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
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

var unlimitedFailures = rollout.Budget{Total: rollout.IntOrPercent{Percent: 100}}

func TestRolloutRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		began := time.Now()
		r := fleet.newRollout(rollout.Policy{MaxConcurrent: 3}, hostNames(10))

		require.NoError(t, fleet.runRollout(t, r, engine.WithJournal(j), lifecycle.WithActor("ops")))

		require.Equal(t, 3, fleet.peak)
		require.Equal(t, 2*time.Hour, time.Since(began))
		fleet.assertEachHostRanOnce(t, hostNames(10))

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
		fleet := newTestFleet()
		r := fleet.newRollout(rollout.Policy{}, hostNames(3))
		r.ID = ""
		r.Planner, r.Unavailable = nil, nil

		require.NoError(t, fleet.runRollout(t, r))

		require.Equal(t, 1, fleet.peak)
		require.NotEmpty(t, r.ID)
		fleet.assertEachHostRanOnce(t, hostNames(3))
	})
}

func TestRolloutRefuses(t *testing.T) {
	plan := func(context.Context, string) (*lifecycle.Plan, error) { return nil, errors.New("not called") }
	tests := map[string]rollout.Rollout{
		"no plan":        {Hosts: hostNames(1)},
		"no hosts":       {Plan: plan},
		"a host twice":   {Plan: plan, Hosts: []string{"a", "a"}},
		"a host unnamed": {Plan: plan, Hosts: []string{""}},
		"no file name":   {Plan: plan, Hosts: []string{"a/b"}},
		"negative":       {Plan: plan, Hosts: hostNames(1), Policy: rollout.Policy{MaxConcurrent: -1}},
		"only Reserve":   {Plan: plan, Hosts: hostNames(1), Reserve: new(reserver).reserve},
		"only Unreserve": {Plan: plan, Hosts: hostNames(1), Unreserve: new(reserver).unreserve},
		"over 100%": {
			Plan: plan, Hosts: hostNames(1),
			Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Percent: 101}},
		},
		"no such zone": {
			Plan: plan, Hosts: hostNames(1), Policy: rollout.Policy{
				Windows: []rollout.Window{{Location: "Mars/Base", Start: "01:00", End: "02:00"}},
			},
		},
		"local time zone": {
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
	}
	for name, described := range tests {
		t.Run(name, func(t *testing.T) {
			r := &scheduler.Rollout{Rollout: described, ID: "r"}
			j := journal.NewMemory()

			err := r.Run(t.Context(), engine.WithJournal(j))

			require.ErrorIs(t, err, lifecycle.Invalid)
			runs, err := j.Find(t.Context(), journal.Query{})
			require.NoError(t, err)
			require.Empty(t, runs)
		})
	}
}

// When an administrator takes 7 of 10 hosts out, no further host is started, the reason is
// reported, and the rollout continues when the hosts return.
func TestRolloutCountsDisruptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		began := time.Now()
		policy := rollout.Policy{MaxConcurrent: 2, MaxUnavailable: rollout.IntOrPercent{Count: 3}}
		r := fleet.newRollout(policy, hostNames(10))
		wait := fleet.startRollout(t, r, engine.WithJournal(journal.NewMemory()))
		time.Sleep(10 * time.Minute) // the first two hosts are running
		require.Equal(t, 2, fleet.countStartedHosts())

		fleet.markUnavailable("ops", "cordoned", hostNames(10)[:7]...) // two of which run
		time.Sleep(20*time.Minute + 10*time.Second)                    // until both have ended
		synctest.Wait()
		fleet.requireEvent(t, "7 unavailable, and the limit is 3: w001 (cordoned by ops), w002 (cordoned by ops)")
		time.Sleep(5 * time.Hour) // long enough for the whole rollout
		require.Equal(t, 2, fleet.countStartedHosts(), "started meanwhile")

		fleet.markUnavailable("ops", "cordoned") // no host
		time.Sleep(10 * time.Second)
		synctest.Wait()
		require.Equal(t, 4, fleet.countStartedHosts())

		require.NoError(t, wait())
		require.Less(t, time.Since(began), 8*time.Hour)
		fleet.assertEachHostRanOnce(t, hostNames(10))
	})
}

// Without MaxUnavailable, hosts that others took out reduce the number of running hosts. Broken
// hosts are started.
func TestRolloutOfBrokenHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		fleet.out = []lifecycle.Disruption{{Host: "w002", Reason: "NotReady"}, {Host: "elsewhere", By: "ops"}}
		r := fleet.newRollout(rollout.Policy{MaxConcurrent: 3}, hostNames(4))

		wait := fleet.startRollout(t, r)
		time.Sleep(time.Second)
		require.Equal(t, []string{"w001", "w002"}, fleet.runningHosts())

		fleet.markUnavailable("", "NotReady", "w002") // w002 stays broken after its run
		require.NoError(t, wait())
		require.LessOrEqual(t, fleet.peak, 3)
	})
}

// While Unavailable fails, no host is started, and the rollout halts after DisruptionDeadline.
func TestRolloutUnavailableHookFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		fleet.outErr = errors.New("connection refused")
		r := fleet.newRollout(rollout.Policy{DisruptionDeadline: lifecycle.Duration(time.Hour)}, hostNames(2))
		began := time.Now()

		err := fleet.runRollout(t, r, engine.WithJournal(journal.NewMemory()))

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.ErrorContains(t, err,
			"nothing could be started for 1h0m0s: cannot determine which nodes are out of service: connection refused")
		fleet.requireEvent(t,
			"not starting more nodes: cannot determine which nodes are out of service: connection refused")
		require.Zero(t, fleet.countStartedHosts())
		require.Equal(t, time.Hour, time.Since(began))
	})
}

func TestRolloutPauseHoldSkip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		control := scheduler.Control{Rollout: "r1", Journal: j.Process("another process"), Actor: "ops"}
		ctx := t.Context()
		require.ErrorIs(t, control.Pause(ctx, "x"), lifecycle.NotFound)
		wait := fleet.startRollout(t, fleet.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(8)),
			engine.WithJournal(j.Process("owner")))
		time.Sleep(time.Minute) // the first two hosts are running

		require.ErrorIs(t, control.Pause(ctx, ""), lifecycle.Invalid, "no reason")
		require.ErrorIs(t, control.Hold(ctx, "w099", "x"), lifecycle.NotFound)
		require.ErrorIs(t, control.Hold(ctx, "w001", "x"), lifecycle.Precondition, "it has begun")
		require.ErrorIs(t, control.Skip(ctx, "w001", "x"), lifecycle.Precondition, "it has begun")

		require.NoError(t, control.Pause(ctx, "a storm"))
		time.Sleep(5 * time.Hour) // long enough for the whole rollout
		require.Equal(t, 2, fleet.countStartedHosts())
		require.Empty(t, fleet.runningHosts(), "running hosts finish")
		fleet.requireEvent(t, "not starting more nodes: paused by ops: a storm")

		require.NoError(t, control.Hold(ctx, "w003", "its DIMM is replaced"))
		require.NoError(t, control.Skip(ctx, "w004", "it is gone"))
		require.NoError(t, control.Resume(ctx, "the storm is over"))
		time.Sleep(10 * time.Second)
		synctest.Wait()
		require.Equal(t, []string{"w005", "w006"}, fleet.runningHosts())

		time.Sleep(5 * time.Hour) // all hosts finish, except the held and the skipped one
		require.Equal(t, 6, fleet.countStartedHosts())
		fleet.requireEvent(t, "w003 is paused (by ops: its DIMM is replaced)")
		loaded, err := scheduler.Load(ctx, j, "r1")
		require.NoError(t, err)
		p, state := loaded.Policy, loaded.Hosts
		require.Equal(t, 2, p.MaxConcurrent)
		require.Equal(t, "by ops: its DIMM is replaced", state.Hosts[2].Held)
		require.Equal(t, lifecycle.OutcomeSkipped, state.Hosts[3].Outcome)
		require.Equal(t, "skipped by ops: it is gone", state.Hosts[3].Message)

		require.NoError(t, control.Unhold(ctx, "w003", "done"))
		require.NoError(t, wait())
		require.Zero(t, fleet.wiped["w004"])
		require.Equal(t, 1, fleet.wiped["w003"])
		require.ErrorIs(t, control.Pause(ctx, "x"), lifecycle.Precondition, "it has ended")
	})
}

// Canceling ends the runs of hosts between two steps, and their Finally steps run.
func TestRolloutCancel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		wait := fleet.startRollout(t, fleet.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(5)),
			engine.WithJournal(j))
		time.Sleep(5 * time.Minute) // in the first step of three

		control := scheduler.Control{Rollout: "r1", Journal: j, Actor: "ops"}
		require.NoError(t, control.Cancel(t.Context(), "wrong image"))
		err := wait()

		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err))
		require.ErrorIs(t, err, lifecycle.Canceled)
		require.ErrorContains(t, err, "canceled by ops: wrong image")
		require.Equal(t, map[string]int{"w001": 1, "w002": 1}, fleet.tidied)
		require.Empty(t, fleet.wiped)
		for _, h := range []string{"w001", "w002"} {
			status, err := journal.ReadStatus(t.Context(), j, "r1-"+h)
			require.NoError(t, err)
			require.Equal(t, lifecycle.StateCanceled, status.State)
			require.Equal(t, lifecycle.OutcomeDone, status.Steps[0].Outcome, "not in the middle of a step")
		}
	})
}

func TestRolloutBudget(t *testing.T) {
	tests := map[string]struct {
		budget      rollout.Budget
		canary      int
		fail        []int // numbers of the failing hosts
		wantStarted int
		wantErr     string
	}{
		"none accepted": {
			fail: []int{2}, wantStarted: 2, wantErr: "halted: w002 failed",
		},
		"within": {
			budget: rollout.Budget{Total: rollout.IntOrPercent{Count: 2}}, fail: []int{2, 5}, wantStarted: 10,
		},
		"a count": {
			budget: rollout.Budget{Total: rollout.IntOrPercent{Count: 1}}, fail: []int{2, 5}, wantStarted: 6,
			wantErr: "w002, w005 failed: 2 of 5 (the failure budget is 1)",
		},
		"a percentage": {
			budget: rollout.Budget{Total: rollout.IntOrPercent{Percent: 30}}, fail: []int{3}, wantStarted: 4,
			wantErr: "1 of 3 (the failure budget is 30%)",
		},
		"a percentage, before MinTried": {
			budget: rollout.Budget{
				Total:    rollout.IntOrPercent{Percent: 30},
				MinTried: 5,
			},
			fail:        []int{3},
			wantStarted: 10,
		},
		"a canary": {
			budget: unlimitedFailures, canary: 2, fail: []int{2}, wantStarted: 2, wantErr: "the canary w002 failed",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fleet := newTestFleet()
				j := journal.NewMemory()
				fleet.takes = func(host string) time.Duration { // so that one ends after the other
					return 30*time.Minute + time.Duration(host[3]-'0')*time.Second
				}
				for _, i := range tt.fail {
					fleet.fail[fmt.Sprintf("w%03d", i)] = lifecycle.Denied.Errorf("no")
				}
				policy := rollout.Policy{MaxConcurrent: 2, Budget: tt.budget, Canary: tt.canary}
				r := fleet.newRollout(policy, hostNames(10))

				err := fleet.runRollout(t, r, engine.WithJournal(j))

				status, readErr := journal.ReadStatus(t.Context(), j, "r1")
				require.NoError(t, readErr)
				require.Equal(t, lifecycle.StateOf(err), status.State)
				if tt.wantErr == "" {
					require.NoError(t, err)
					require.Contains(t, status.Message, fmt.Sprintf("%d failed", len(tt.fail)))
				} else {
					require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
					require.ErrorIs(t, err, lifecycle.Denied)
					require.ErrorContains(t, err, tt.wantErr)
				}
				require.Equal(t, tt.wantStarted, fleet.countStartedHosts())
				require.Empty(t, fleet.runningHosts(), "running hosts finish")
			})
		})
	}
}

// A halted rollout stays halted after a crash, and when the percentage of failures falls.
func TestRolloutStaysHalted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		fleet.takes = func(host string) time.Duration { return time.Duration(host[3]-'0') * 30 * time.Minute }
		fleet.fail["w001"] = lifecycle.Denied.Errorf("no")
		p := rollout.Policy{MaxConcurrent: 4, Budget: rollout.Budget{Total: rollout.IntOrPercent{Percent: 30}}}
		ctx, die := context.WithCancel(t.Context())
		first := j.Process("first")
		time.AfterFunc(91*time.Minute, func() { first.Kill(); die() })
		require.Equal(t, lifecycle.StateOpen,
			lifecycle.StateOf(fleet.newRollout(p, hostNames(8)).Run(ctx, engine.WithJournal(first))))

		err := fleet.runRollout(t, fleet.newRollout(p, hostNames(8)), engine.WithJournal(j))

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.ErrorContains(t, err, "w001 failed: 1 of 1 (the failure budget is 30%)")
		require.Equal(t, 4, fleet.countStartedHosts())
	})
}

func TestRolloutWavesAndHealth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		fleet.takes = func(string) time.Duration { return time.Hour }
		p := rollout.Policy{
			MaxConcurrent: 10, Canary: 1,
			Waves: rollout.Waves{Size: rollout.IntOrPercent{Count: 4}, Soak: lifecycle.Duration(10 * time.Minute)},
		}
		r := fleet.newRollout(p, hostNames(10))
		var sick atomic.Bool
		sick.Store(true)
		r.Health = func(context.Context) error {
			if sick.Load() {
				return errors.New("2 pods are pending")
			}
			return nil
		}

		began := time.Now()
		wait := fleet.startRollout(t, r, engine.WithJournal(journal.NewMemory()))
		time.Sleep(90 * time.Minute) // the first wave has ended
		require.Equal(t, 1, fleet.countStartedHosts())
		fleet.requireEvent(t,
			"not starting more nodes: the health gate before wave 2 of 4 has not passed: 2 pods are pending")

		sick.Store(false)
		require.NoError(t, wait())

		var got []time.Duration
		for _, h := range hostNames(10) {
			got = append(got, fleet.started[h].Sub(began).Round(time.Minute))
		}
		second := 90 * time.Minute
		third, fourth := second+70*time.Minute, second+140*time.Minute // an hour's work, and the soak
		want := []time.Duration{0, second, second, second, second, third, third, third, third, fourth}
		require.Empty(t, cmp.Diff(want, got))
	})
}

func TestSlowHealthChecksAreNotReportedAsAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		r := fleet.newRollout(rollout.Policy{Canary: 1}, hostNames(2))
		r.Health = func(context.Context) error {
			time.Sleep(10 * time.Minute)
			return nil
		}

		require.NoError(t, fleet.startRollout(t, r, engine.WithJournal(journal.NewMemory()))())

		fleet.requireEvent(t, "not starting more nodes: wave 2 of 2 is waiting for the health checks")
	})
}

func TestRolloutHealthDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		r := fleet.newRollout(rollout.Policy{Canary: 1}, hostNames(3))
		r.Health = func(context.Context) error { return errors.New("2 pods are pending") }
		began := time.Now()

		err := fleet.runRollout(t, r, engine.WithJournal(journal.NewMemory()))

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.ErrorContains(t, err,
			"the health gate before wave 2 of 2 did not pass within 1h0m0s: 2 pods are pending")
		require.Equal(t, 90*time.Minute, time.Since(began))
	})
}

// An observer shows the last wait until a host starts, so a wait that has ended must be replaced.
func TestTakingTurnsIsReportedOnlyAfterAnotherWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		control := scheduler.Control{Rollout: "r1", Journal: j.Process("another process"), Actor: "ops"}
		wait := fleet.startRollout(t, fleet.newRollout(rollout.Policy{MaxConcurrent: 2, Canary: 1}, hostNames(2)),
			engine.WithJournal(j.Process("owner")))
		time.Sleep(time.Minute) // the canary is running

		require.NoError(t, control.Pause(t.Context(), "a storm"))
		time.Sleep(time.Minute) // until the next poll
		require.NoError(t, control.Resume(t.Context(), "it is over"))
		require.NoError(t, wait())

		waits := slices.DeleteFunc(fleet.events, func(e lifecycle.Event) bool { return e.Type != lifecycle.EventWait })
		require.Len(t, waits, 2)
		require.Contains(t, waits[0].Detail, "a storm")
		require.Contains(t, waits[1].Detail, "wave 1 of 2")
	})
}

// MaxPerGroup limits the hosts of one group, and Serial runs one group after the other.
func TestRolloutGroups(t *testing.T) {
	rack := func(host string) string { return string(host[3]%2 + 'a') }
	t.Run("spread", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			fleet := newTestFleet()
			r := fleet.newRollout(rollout.Policy{MaxConcurrent: 5, MaxPerGroup: 1}, hostNames(8))
			r.Group = rack
			began := time.Now()

			wait := fleet.startRollout(t, r)
			time.Sleep(time.Minute) // the first hosts are running

			require.Equal(t, []string{"w001", "w002"}, fleet.runningHosts())
			require.NoError(t, wait())
			require.Equal(t, 2*time.Hour, time.Since(began))
		})
	})

	t.Run("serial", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			fleet := newTestFleet()
			r := fleet.newRollout(rollout.Policy{MaxConcurrent: 3, Serial: true}, hostNames(8))
			r.Group = rack

			require.NoError(t, fleet.runRollout(t, r))

			for _, first := range []string{"w001", "w003", "w005", "w007"} {
				for _, second := range []string{"w002", "w004", "w006", "w008"} {
					require.GreaterOrEqual(t, fleet.started[second].Sub(fleet.started[first]), 30*time.Minute)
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
		fleet := newTestFleet()
		fleet.takes = func(string) time.Duration { return time.Hour }
		p := rollout.Policy{Windows: []rollout.Window{{Location: "Europe/Zurich", Start: "22:00", End: "05:00"}}}

		err := fleet.runRollout(t, fleet.newRollout(p, hostNames(8)), engine.WithJournal(journal.NewMemory()))

		require.NoError(t, err)
		fleet.requireEvent(t, "not starting more nodes: the windows are closed until 2000-03-25T22:00:00+01:00")
		var got []string
		for _, h := range hostNames(8) {
			got = append(got, fleet.started[h].In(zurich).Format("02 15:04"))
		}
		require.Equal(t, []string{
			"25 22:00", "25 23:00", "26 00:00", "26 01:00", "26 03:00", "26 04:00", "26 22:00", "26 23:00",
		}, got)
	})
}

func TestRolloutStops(t *testing.T) {
	const early, never = 15 * time.Minute, 1000 * time.Hour
	tests := map[string]struct{ stopAfter, cancelAfter time.Duration }{
		"stop":      {stopAfter: early, cancelAfter: never},
		"interrupt": {stopAfter: never, cancelAfter: early},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fleet := newTestFleet()
				j := journal.NewMemory()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				time.AfterFunc(tt.cancelAfter, cancel)
				r := fleet.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(5))

				err := r.Run(ctx, engine.WithJournal(j), stopAfter(tt.stopAfter))

				require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
				require.ErrorIs(t, err, lifecycle.Canceled)
				require.Empty(t, fleet.tidied)

				status, err := journal.ReadStatus(t.Context(), j, "r1-w001")
				require.NoError(t, err)
				require.Equal(t, lifecycle.StateOpen, status.State)

				// A resumed rollout takes its policy and hosts from the journal.
				other := fleet.newRollout(rollout.Policy{MaxConcurrent: 9}, hostNames(9))
				require.NoError(t, fleet.runRollout(t, other, engine.WithJournal(j)))
				require.Equal(t, 2, fleet.peak)
				fleet.assertEachHostRanOnce(t, hostNames(5))
				require.Len(t, fleet.wiped, 5)
			})
		})
	}
}

// Only one process runs a rollout.
func TestRolloutHasOneOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		wait := fleet.startRollout(t, fleet.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(3)),
			engine.WithJournal(j.Process("first")))
		time.Sleep(time.Minute) // the first process has the lease

		second := fleet.newRollout(rollout.Policy{}, hostNames(3))
		err := second.Run(t.Context(), engine.WithJournal(j.Process("second")))

		var held *lifecycle.LockedError
		require.ErrorAs(t, err, &held)
		require.ErrorIs(t, err, lifecycle.Conflict)
		require.NoError(t, wait())
	})
}

// An owner whose lease has expired stops at the next safe point. The next owner waits until the
// hosts are released.
func TestRolloutIsTakenOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		first := j.Process("first")
		wait := fleet.startRollout(t, fleet.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(4)),
			engine.WithJournal(first))
		time.Sleep(5 * time.Minute) // the first two hosts are running

		first.ExpireLeases()
		second := fleet.newRollout(rollout.Policy{}, nil)
		require.NoError(t, second.Run(t.Context(), engine.WithJournal(j.Process("second"))))

		err := wait()
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
		require.ErrorIs(t, err, lifecycle.Conflict)
		fleet.assertEachHostRanOnce(t, hostNames(4))
	})
}

// The run of a host is resumed after a short failure of its journal.
func TestRolloutSurvivesAJournalFault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		faults := 2
		j.OnAppend(func(before bool, l journal.Lease, rec journal.Record) error {
			if before && l.Run == "r1-w001" && rec.Type == journal.RecordResult && faults > 0 {
				faults--
				return lifecycle.Unavailable.Errorf("the disk is full")
			}
			return nil
		})

		require.NoError(t, fleet.runRollout(t, fleet.newRollout(rollout.Policy{}, hostNames(2)), engine.WithJournal(j)))

		require.Zero(t, faults)
		fleet.requireEvent(t, "resuming the run")
		fleet.assertEachHostRanOnce(t, hostNames(2))
	})
}

// One failed read of the journal stops neither the rollout nor its hosts.
func TestRolloutSurvivesOneFailedRead(t *testing.T) {
	for _, run := range []string{"r1", "r1-w001"} {
		t.Run(run, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fleet := newTestFleet()
				j := journal.NewMemory()
				began := time.Now()
				failed := false
				var mu sync.Mutex
				faulty := &faultyJournal{Memory: j, records: func(id string) error {
					mu.Lock()
					defer mu.Unlock()
					if failed || id != run || time.Since(began) < 5*time.Minute {
						return nil
					}
					failed = true
					return lifecycle.Unavailable.Errorf("here")
				}}
				r := fleet.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(4))

				require.NoError(t, fleet.runRollout(t, r, engine.WithJournal(faulty)))

				require.True(t, failed)
				for _, id := range []string{"r1", "r1-w001", "r1-w002"} {
					records, err := j.Records(t.Context(), id)
					require.NoError(t, err)
					for _, r := range records {
						require.NotEqual(t, journal.RecordResume, r.Type, "%s was stopped", id)
					}
				}
			})
		})
	}
}

// Wherever the controller is killed, the next one brings the rollout to the same end.
func TestRolloutKills(t *testing.T) {
	const noKill = -1
	const beforeNextAppend, atOnce = true, false
	hosts := hostNames(3)
	// run kills the first controller once it has appended kill records, and lets another finish.
	run := func(t *testing.T, kill int, before bool) (appends int) {
		synctest.Test(t, func(t *testing.T) {
			fleet := newTestFleet()
			j := journal.NewMemory()
			ctx, die := context.WithCancel(t.Context())
			defer die()
			first := j.Process("first")
			var mu sync.Mutex
			j.OnAppend(func(isBefore bool, _ journal.Lease, _ journal.Record) error {
				mu.Lock()
				defer mu.Unlock()
				if !isBefore {
					appends++
				}
				if kill > 0 && appends >= kill && isBefore == before { // appends may overlap
					first.Kill()
					die()
				}
				return nil
			})

			err := fleet.newRollout(rollout.Policy{MaxConcurrent: 2}, hosts).Run(ctx, engine.WithJournal(first))
			j.OnAppend(nil)
			if kill > 0 {
				require.Error(t, err, "killed at %d of %d", kill, appends)
				second := fleet.newRollout(rollout.Policy{MaxConcurrent: 2}, hosts)
				require.NoError(t, second.Run(t.Context(), engine.WithJournal(j.Process("second"))))
			} else {
				require.NoError(t, err)
			}

			require.LessOrEqual(t, fleet.peak, 2)
			fleet.assertEachHostRanOnce(t, hosts)
			for _, h := range hosts {
				require.Positive(t, fleet.tidied[h])
			}

			loaded, err := scheduler.Load(t.Context(), j, "r1")
			require.NoError(t, err)
			state := loaded.Hosts
			for _, h := range state.Hosts {
				require.Equal(t, lifecycle.OutcomeDone, h.Outcome)
			}
		})
		return appends
	}

	total := run(t, noKill, atOnce)
	require.Greater(t, total, 30)
	for kill := 1; kill < total; kill++ {
		t.Run(fmt.Sprint("after record ", kill), func(t *testing.T) { run(t, kill, atOnce) })
		t.Run(fmt.Sprint("before record ", kill+1), func(t *testing.T) { run(t, kill, beforeNextAppend) })
	}
}

// Requests survive a crash of the controller.
func TestRolloutKillsAndRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		ctx, die := context.WithCancel(t.Context())
		first := j.Process("first")
		wait := make(chan error, 1)
		go func() {
			wait <- fleet.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(6)).Run(ctx, engine.WithJournal(first))
		}()
		time.Sleep(5 * time.Minute) // the first two hosts are running
		control := scheduler.Control{Rollout: "r1", Journal: j, Actor: "ops"}
		require.NoError(t, control.Hold(t.Context(), "w003", "not now"))
		require.NoError(t, control.Skip(t.Context(), "w004", "gone"))
		time.Sleep(time.Minute) // the first process sees both requests

		first.Kill()
		die()
		require.Error(t, <-wait)

		require.NoError(t, control.Skip(t.Context(), "w005", "gone"))
		require.NoError(t, control.Pause(t.Context(), "a storm"))

		second := fleet.startRollout(t, fleet.newRollout(rollout.Policy{}, nil), engine.WithJournal(j))
		time.Sleep(5 * time.Hour) // long enough for the whole rollout
		require.Equal(t, 2, fleet.countStartedHosts(), "running hosts finish, and no others start")
		fleet.assertEachHostRanOnce(t, hostNames(2))

		require.NoError(t, control.Resume(t.Context(), "over"))
		time.Sleep(5 * time.Hour) // until only the held host is left
		require.NoError(t, control.Cancel(t.Context(), "enough"))
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(second()))
		require.Equal(t, []string{"w001", "w002", "w006"}, slices.Sorted(maps.Keys(fleet.wiped)))
	})
}

// A rollout that was canceled while no process ran it does no further step.
func TestRolloutIsCanceledWhileDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		r := fleet.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(4))
		err := r.Run(t.Context(), engine.WithJournal(j), stopAfter(5*time.Minute))
		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
		control := scheduler.Control{Rollout: "r1", Journal: j, Actor: "ops"}
		require.NoError(t, control.Cancel(t.Context(), "wrong image"))

		at := time.Now()
		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(r.Run(t.Context(), engine.WithJournal(j))))

		require.Equal(t, at, time.Now())
		require.Equal(t, map[string]int{"w001": 1, "w002": 1}, fleet.tidied)
		require.Empty(t, fleet.wiped)
	})
}

// No host is started when the rollout was stopped before.
func TestRolloutIsStoppedAtOnce(t *testing.T) {
	fleet := newTestFleet()
	j := journal.NewMemory()
	stop := make(chan struct{})
	close(stop)
	r := fleet.newRollout(rollout.Policy{}, hostNames(2))

	err := r.Run(t.Context(), engine.WithJournal(j), lifecycle.WithStop(stop))

	require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(err))
	require.Zero(t, fleet.countStartedHosts())
}

// Without a Planner, an interrupted host is not resumed, and the error explains why.
func TestRolloutWithoutPlanner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		r := fleet.newRollout(rollout.Policy{}, hostNames(2))
		require.ErrorIs(t, r.Run(t.Context(), engine.WithJournal(j), stopAfter(5*time.Minute)), lifecycle.Canceled)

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
	tests := map[string]struct {
		held  time.Duration
		state lifecycle.State
	}{
		"a moment": {time.Minute, lifecycle.StateDone},
		"for long": {time.Hour, lifecycle.StateOpen},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				j := journal.NewMemory()
				r := newTestFleet().newRollout(rollout.Policy{}, hostNames(2))
				stopErr := r.Run(t.Context(), engine.WithJournal(j), stopAfter(5*time.Minute))
				require.ErrorIs(t, stopErr, lifecycle.Canceled)
				free := time.Now().Add(tt.held)
				withHeldHost := &faultyJournal{Memory: j, acquire: func(target string) error {
					if target != "w001" || !time.Now().Before(free) {
						return nil
					}
					locked := &lifecycle.LockedError{Resource: target, Run: "other", Owner: "other"}
					return lifecycle.Conflict.Errorf("%w", locked)
				}}

				err := r.Run(t.Context(), engine.WithJournal(withHeldHost))

				require.Equal(t, tt.state, lifecycle.StateOf(err), "%v", err)
				loaded, err := scheduler.Load(t.Context(), j, "r1")
				require.NoError(t, err)
				state := loaded.Hosts
				require.NotEqual(t, lifecycle.OutcomeFailed, state.Hosts[0].Outcome)
			})
		})
	}
}

// A host that another run holds for hours is no failure, even if it cannot be planned meanwhile.
// The rollout waits until the host is free, or until it is canceled.
func TestRolloutWaitsForAnotherRun(t *testing.T) {
	tests := map[string]struct {
		cancel bool
		state  lifecycle.State
	}{
		"until it ends":  {state: lifecycle.StateDone},
		"until canceled": {cancel: true, state: lifecycle.StateCanceled},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fleet := newTestFleet()
				j := journal.NewMemory()
				began := time.Now()
				other, err := j.Acquire(t.Context(), "w001", "rebuild-of-w001", "ops")
				require.NoError(t, err)
				time.AfterFunc(5*time.Hour, func() { _ = j.Release(t.Context(), other) })
				r := fleet.newRollout(rollout.Policy{}, hostNames(2))
				plan := r.Plan
				r.Plan = func(ctx context.Context, host string) (*lifecycle.Plan, error) {
					if since := time.Since(began); host == "w001" && since > time.Hour && since < 4*time.Hour {
						return nil, lifecycle.Wrap(lifecycle.Unavailable.Errorf("the node is being rebooted"), host)
					}
					return plan(ctx, host)
				}
				if tt.cancel {
					control := scheduler.Control{Rollout: r.ID, Journal: j, Actor: "me", Now: time.Now}
					time.AfterFunc(2*time.Hour, func() { _ = control.Cancel(t.Context(), "no time") })
				}

				err = fleet.runRollout(t, r, engine.WithJournal(j))

				require.Equal(t, tt.state, lifecycle.StateOf(err), "%v", err)
				require.Equal(t, tt.cancel, time.Since(began) < 3*time.Hour)
				fleet.requireEvent(t, "rebuild-of-w001")
			})
		})
	}
}

// A panic in the caller's code fails the host, and the rollout continues.
func TestRolloutSurvivesPanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		r := fleet.newRollout(rollout.Policy{Budget: unlimitedFailures}, hostNames(3))
		r.Plan = func(_ context.Context, host string) (*lifecycle.Plan, error) {
			if host == "w001" {
				panic("a bug")
			}
			p := fleet.newPlan(host)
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
				panic("a bug in Unavailable")
			}
			return out(ctx)
		}

		require.NoError(t, fleet.runRollout(t, r, engine.WithJournal(j)))

		loaded, err := scheduler.Load(t.Context(), j, "r1")
		require.NoError(t, err)
		state := loaded.Hosts
		require.Contains(t, state.Hosts[0].Message, "panicked: a bug")
		require.Contains(t, state.Hosts[1].Message, "panicked: another bug")
		require.Equal(t, lifecycle.OutcomeDone, state.Hosts[2].Outcome)
		require.Equal(t, 1, fleet.tidied["w002"])
		fleet.requireEvent(t, "panicked: a bug in Unavailable")
	})
}

// When a controller whose clock was a month ahead is replaced, the soak time and the interval of
// Health are not prolonged.
func TestRolloutAfterClockWentBack(t *testing.T) {
	p := rollout.Policy{Waves: rollout.Waves{Size: rollout.IntOrPercent{Count: 1}, Soak: lifecycle.Duration(time.Hour)}}
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		back := time.Now().Add(45 * time.Minute) // when the clock is corrected
		clock := func() time.Time {
			if time.Now().Before(back) {
				return time.Now().AddDate(0, 1, 0)
			}
			return time.Now()
		}
		r := fleet.newRollout(p, hostNames(3))
		r.Health = func(context.Context) error { return nil }
		began := time.Now()

		require.NoError(t, fleet.runRollout(t, r, engine.WithJournal(j), engine.WithClock(clock)))

		require.LessOrEqual(t, fleet.started["w002"].Sub(back), time.Hour+rollout.DefaultPollInterval)
		require.Greater(t, fleet.started["w002"].Sub(began), time.Hour)
		require.Less(t, time.Since(began), 6*time.Hour)
	})
}

func TestHostIsPlannedAgainAfterAJournalOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		r := fleet.newRollout(rollout.Policy{}, hostNames(1))
		plan := r.Plan
		isDown := true
		r.Plan = func(ctx context.Context, host string) (*lifecycle.Plan, error) {
			if isDown {
				isDown = false
				return nil, &lifecycle.StateError{
					State: lifecycle.StateRefused, Err: &journal.OutageError{Err: errors.New("no quorum")},
				}
			}
			return plan(ctx, host)
		}

		require.NoError(t, fleet.runRollout(t, r, engine.WithJournal(journal.NewMemory())))

		fleet.assertEachHostRanOnce(t, hostNames(1))
	})
}

func TestHostThatReturnsDuringASoakJoinsItsWave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const soak = 12 * time.Hour
		fleet := newTestFleet()
		began := time.Now()
		r := fleet.newRollout(rollout.Policy{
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

		require.NoError(t, fleet.runRollout(t, r))

		require.Less(t, time.Since(began), 2*soak)
		require.Less(t, laterLists, 10)
	})
}
