package scheduler_test

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// reserver is a rollout of two hosts at once, with hooks that track the open turns.
type reserver struct {
	*testFleet
	t       *testing.T
	rollout *scheduler.Rollout
	control scheduler.Control
	respond func(ctx context.Context, host string) (string, error)

	turnsMu sync.Mutex
	turns   map[string]rollout.Turn
}

// withReserver runs test in a synctest bubble, starting at midnight. It then checks that each
// Reserve was followed by an Unreserve.
func withReserver(t *testing.T, test func(*testing.T, *reserver)) {
	synctest.Test(t, func(t *testing.T) {
		r := &reserver{testFleet: newTestFleet(), t: t, turns: map[string]rollout.Turn{}}
		r.control = scheduler.Control{Rollout: "r1", Journal: journal.NewMemory(), Actor: "ops"}
		r.rollout = r.newRollout(rollout.Policy{MaxConcurrent: 2}, hostNames(2))
		r.rollout.Reserve, r.rollout.Unreserve = r.reserve, r.unreserve
		r.rollout.PollInterval = time.Minute

		test(t, r)

		require.Empty(t, r.turns)
	})
}

func (r *reserver) reserve(ctx context.Context, turn rollout.Turn) (string, error) {
	r.turnsMu.Lock()
	r.turns[turn.Host] = turn
	r.turnsMu.Unlock()
	return r.respond(ctx, turn.Host)
}

func (r *reserver) unreserve(_ context.Context, host string) {
	r.turnsMu.Lock()
	defer r.turnsMu.Unlock()
	if _, isOpen := r.turns[host]; !isOpen || slices.Contains(r.runningHosts(), host) {
		r.t.Errorf("Unreserve of %s, which has no turn or still runs", host)
	}
	delete(r.turns, host)
}

// block makes Reserve report that another job blocks the host for d. Other hosts get their turn.
func (r *reserver) block(blocked string, d time.Duration) {
	until := time.Now().Add(d)
	r.respond = func(_ context.Context, host string) (string, error) {
		if host == blocked && time.Now().Before(until) {
			return "another job", nil
		}
		return "", nil
	}
}

func (r *reserver) start(opts ...lifecycle.Option) (wait func() error) {
	return r.startRollout(r.t, r.rollout, append(opts, engine.WithJournal(r.control.Journal))...)
}

// turnsAfter sleeps for d, and returns the hosts that hold a turn or are waiting for one.
func (r *reserver) turnsAfter(d time.Duration) []string {
	time.Sleep(d)
	synctest.Wait()
	r.turnsMu.Lock()
	defer r.turnsMu.Unlock()
	return slices.Sorted(maps.Keys(r.turns))
}

func TestHostStartsWhenItsTurnComes(t *testing.T) {
	withReserver(t, func(t *testing.T, r *reserver) {
		r.rollout.Policy.MaxConcurrent = 3
		r.markUnavailable("ops", "cordoned", "other")
		r.block("w001", time.Hour)

		began := time.Now()
		wait := r.start(lifecycle.WithActor("alice"))

		require.Equal(t, []string{"w001"}, r.turnsAfter(0))
		require.Equal(t, rollout.Turn{Host: "w001", Actor: "alice", Unavailable: []string{"other"}}, r.turns["w001"])
		r.requireEvent(t, "w001 is waiting for its turn: another job")

		require.Equal(t, hostNames(2), r.turnsAfter(89*time.Minute))
		require.NoError(t, wait())
		require.Equal(t, 90*time.Minute, time.Since(began))
	})
}

func TestDeadlineForATurnCountsWhileNothingRuns(t *testing.T) {
	withReserver(t, func(t *testing.T, r *reserver) {
		r.rollout.Policy.DisruptionDeadline = lifecycle.Duration(10 * time.Minute)
		r.block("w002", time.Hour)
		began := time.Now()

		err := r.start()()

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.ErrorContains(t, err, "another job")
		require.Equal(t, 40*time.Minute, time.Since(began))
		require.Equal(t, 1, r.countStartedHosts())
	})
}

func TestRequestGivesUpTheTurn(t *testing.T) {
	tests := map[string]func(context.Context, string) (string, error){
		"Reserve blocks": func(context.Context, string) (string, error) { return "another job", nil },
		"Reserve hangs": func(ctx context.Context, _ string) (string, error) {
			<-ctx.Done()
			return "", nil
		},
	}
	for name, respond := range tests {
		t.Run(name, func(t *testing.T) {
			withReserver(t, func(t *testing.T, r *reserver) {
				r.respond = respond
				ctx := t.Context()
				wait := r.start()
				require.Equal(t, []string{"w001"}, r.turnsAfter(time.Minute))

				require.NoError(t, r.control.Pause(ctx, "a test"))
				require.Empty(t, r.turnsAfter(time.Minute))

				require.NoError(t, r.control.Resume(ctx, "a test"))
				require.Equal(t, []string{"w001"}, r.turnsAfter(time.Minute))

				require.NoError(t, r.control.Hold(ctx, "w001", "a test"))
				require.Equal(t, []string{"w002"}, r.turnsAfter(time.Minute))

				require.NoError(t, r.control.Cancel(ctx, "a test"))
				require.ErrorIs(t, wait(), lifecycle.Canceled)
				require.Zero(t, r.countStartedHosts())
			})
		})
	}
}

func TestHaltGivesUpTheTurn(t *testing.T) {
	withReserver(t, func(t *testing.T, r *reserver) {
		r.rollout.Hosts, r.rollout.Policy.MaxConcurrent = hostNames(3), 3
		r.fail["w001"] = lifecycle.Denied // after 20 minutes
		r.block("w003", time.Hour)

		wait := r.start()

		require.Equal(t, hostNames(3), r.turnsAfter(19*time.Minute))
		require.Equal(t, []string{"w002"}, r.turnsAfter(time.Minute))
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(wait()))
	})
}

func TestStopGivesUpAllTurns(t *testing.T) {
	withReserver(t, func(t *testing.T, r *reserver) {
		r.block("w002", time.Hour)
		stop := make(chan struct{})
		wait := r.start(lifecycle.WithStop(stop))
		require.Equal(t, hostNames(2), r.turnsAfter(time.Minute))

		close(stop)

		require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(wait()))
	})
}

func TestClosedWindowGivesUpTheTurn(t *testing.T) {
	tests := map[string]func(*reserver){
		"Reserve blocks": func(r *reserver) { r.block("w001", 2*time.Hour) },
		"Reserve grants too late": func(r *reserver) {
			afterWindow := time.Now().Add(61 * time.Minute)
			r.respond = func(ctx context.Context, _ string) (string, error) {
				return "", clock.Sleep(ctx, time.Until(afterWindow))
			}
		},
	}
	for name, delayTurn := range tests {
		t.Run(name, func(t *testing.T) {
			withReserver(t, func(t *testing.T, r *reserver) {
				r.rollout.Policy.Windows = []rollout.Window{{Start: "00:00", End: "01:00"}}
				began := time.Now()
				delayTurn(r)

				wait := r.start()

				require.Equal(t, []string{"w001"}, r.turnsAfter(59*time.Minute))
				require.Empty(t, r.turnsAfter(2*time.Minute))
				require.NoError(t, wait())
				require.Equal(t, 24*time.Hour, r.started["w001"].Sub(began))
			})
		})
	}
}

func TestErrorOfReserveRefusesTheHost(t *testing.T) {
	refuse := func(context.Context, string) (string, error) { return "", lifecycle.Precondition.Errorf("no room") }
	t.Run("in the first run", func(t *testing.T) {
		withReserver(t, func(t *testing.T, r *reserver) {
			r.respond = refuse

			require.ErrorContains(t, r.start()(), "no room")
			require.Zero(t, r.countStartedHosts())
		})
	})

	t.Run("in the retry of a run", func(t *testing.T) {
		withReserver(t, func(t *testing.T, r *reserver) {
			r.respond = func(context.Context, string) (string, error) { return "", nil }
			r.fail["w001"] = lifecycle.Denied
			require.ErrorIs(t, r.start()(), lifecycle.Denied)

			clear(r.fail)
			r.respond = refuse
			reopen(t, r.control.Journal, "r1")

			require.ErrorContains(t, r.start()(), "no room")
			require.Zero(t, r.wiped["w001"])
		})
	})
}

// panickingJournal panics when it is asked for records after isBroken was set.
type panickingJournal struct {
	journal.Journal
	isBroken atomic.Bool
}

func (j *panickingJournal) Records(ctx context.Context, run string) ([]journal.Record, error) {
	if j.isBroken.Load() {
		panic("a bug in the journal")
	}
	return j.Journal.Records(ctx, run)
}

// A turn that is never given up keeps its node reserved for as long as the process lives.
func TestHostGivesUpItsTurnAfterTheJournalPanics(t *testing.T) {
	withReserver(t, func(t *testing.T, r *reserver) {
		broken := &panickingJournal{Journal: r.control.Journal}
		r.control.Journal = broken
		r.respond = func(context.Context, string) (string, error) { return "", nil }
		r.rollout.Policy.MaxConcurrent = 1
		r.rollout.Plan = func(context.Context, string) (*lifecycle.Plan, error) {
			broken.isBroken.Store(true)
			return nil, lifecycle.Invalid.Errorf("the host has no role")
		}

		err := r.start()()

		require.Error(t, err)
		require.Empty(t, r.turnsAfter(0))
	})
}
