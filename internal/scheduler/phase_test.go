package scheduler_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

func withJobPhases(hosts []string) []string {
	return slices.Concat([]string{rollout.BeforeJob}, hosts, []string{rollout.AfterJob})
}

func TestJobPhasesEncloseTheHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, began := newTestFleet(), time.Now()
		f.fail["w003"] = errors.New("no DHCP")
		policy := rollout.Policy{MaxConcurrent: 5, Canary: 1, Budget: unlimitedFailures}
		require.NoError(t, f.startRollout(t, f.newRollout(policy, withJobPhases(hostNames(3))))())
		for host, minutes := range map[string]float64{
			rollout.BeforeJob: 0, "w001": 30, "w002": 60, "w003": 60, rollout.AfterJob: 90,
		} {
			require.InDelta(t, minutes, f.started[host].Sub(began).Minutes(), 0.5, host)
		}
	})
}

func TestFailedJobPhaseHaltsDespiteTheBudget(t *testing.T) {
	for phase, started := range map[string]int{rollout.BeforeJob: 1, rollout.AfterJob: 4} {
		synctest.Test(t, func(t *testing.T) {
			f, j := newTestFleet(), journal.NewMemory()
			f.fail[phase] = lifecycle.Denied.Errorf("no ticket")
			r := f.newRollout(rollout.Policy{MaxConcurrent: 2, Budget: unlimitedFailures}, withJobPhases(hostNames(2)))
			err := f.startRollout(t, r, engine.WithJournal(j))()
			require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err), phase)
			require.ErrorIs(t, err, lifecycle.Denied)
			require.Equal(t, started, f.countStartedHosts(), phase)

			ask := scheduler.Control{Rollout: r.ID, Journal: j}
			require.ErrorIs(t, ask.Skip(t.Context(), phase, "not today"), lifecycle.Precondition)
		})
	}
}

func TestAfterJobWaitsForAHeldHostAndCannotBeSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, j, ctx := newTestFleet(), journal.NewMemory(), t.Context()
		ask := scheduler.Control{Rollout: "r1", Journal: j.Process("other")}
		ended := f.startRollout(
			t,
			f.newRollout(rollout.Policy{}, withJobPhases(hostNames(2))),
			engine.WithJournal(j),
		)
		synctest.Wait()
		require.NoError(t, ask.Hold(ctx, "w002", "DIMM"))
		require.ErrorIs(t, ask.Skip(ctx, rollout.AfterJob, "in a hurry"), lifecycle.Precondition)
		time.Sleep(3 * time.Hour)
		require.Equal(t, 2, f.countStartedHosts())
		require.NoError(t, ask.Skip(ctx, "w002", "DIMM"))
		require.NoError(t, ended())
		require.Equal(t, 1, f.wiped[rollout.AfterJob])
	})
}

func TestHaltedRolloutLeavesAfterJobOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTestFleet()
		f.fail["w002"] = errors.New("no DHCP")
		err := f.startRollout(t, f.newRollout(rollout.Policy{}, withJobPhases(hostNames(2))))()
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.NotContains(t, f.started, rollout.AfterJob)
	})
}

func TestJobPhaseNamesAreReserved(t *testing.T) {
	for _, hosts := range [][]string{{"a", rollout.BeforeJob}, {rollout.AfterJob, "a"}} {
		require.ErrorIs(t, newTestFleet().newRollout(rollout.Policy{}, hosts).Check(), lifecycle.Invalid, "%v", hosts)
	}
}

// Under any policy, the phases only delay the hosts: they count for no wave, canary or percentage.
func TestJobPhasesOnlyShiftThePreview(t *testing.T) {
	start := mustParseTime("2026-11-20T00:00:00Z")
	takes := func(host string) time.Duration { return time.Duration(host[len(host)-1]) * time.Minute }
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 6))
		hosts := hostNames(1 + rng.IntN(20))
		policy := rollout.Policy{
			MaxConcurrent:  rng.IntN(8),
			MaxUnavailable: randomIntOrPercent(rng, len(hosts)),
			Canary:         rng.IntN(3),
			Waves: rollout.Waves{
				Size: randomIntOrPercent(rng, len(hosts)),
				Soak: lifecycle.Duration(time.Duration(rng.IntN(2)) * time.Hour),
			},
			MaxPerGroup: rng.IntN(3),
			Serial:      withProbability(rng, 20),
		}
		preview := func(hosts []string, start time.Time) scheduler.Timeline {
			r := newTestFleet().newRollout(policy, hosts)
			r.Group = func(host string) string { return host[:3] }
			timeline, err := r.Timeline(takes, start)
			require.NoError(t, err, "seed %d", seed)
			return timeline
		}
		plain := preview(hosts, start.Add(takes(rollout.BeforeJob)))
		phased := preview(withJobPhases(hosts), start)
		slots := phased.Hosts
		require.Len(t, slots, len(hosts)+2, "seed %d", seed)
		first, last := slots[0], slots[len(slots)-1]
		require.Equal(t, rollout.BeforeJob, first.Host, "seed %d", seed)
		require.Equal(t, plain.Hosts, slots[1:len(slots)-1], "seed %d", seed)
		require.Equal(t, plain.End, phased.Starts[last.Host], "seed %d", seed)
		for _, host := range hosts {
			require.Equal(t, plain.Starts[host], phased.Starts[host], "seed %d", seed)
		}
	}
}

func TestFatalFailureHaltsDespiteTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newTestFleet()
		f.fail["w001"] = errors.New("no DHCP")
		f.fail["w002"] = errors.New("the OSDs are down")
		r := f.newRollout(rollout.Policy{Budget: unlimitedFailures}, hostNames(3))
		r.IsFatal = func(failed journal.Status) bool { return failed.Target == "w002" }
		err := f.startRollout(t, r, engine.WithJournal(journal.NewMemory()))()
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.Equal(t, 2, f.countStartedHosts())
		var end *rollout.EndError
		require.ErrorAs(t, err, &end)
		require.Len(t, end.Hosts, 2)
		require.ErrorIs(t, end.Hosts[1], f.fail["w002"])
	})
}

func TestHostLeftBehindFailsTheRollout(t *testing.T) {
	for want, problem := range map[lifecycle.State]error{
		lifecycle.StateDone: nil, lifecycle.StateFailed: errors.New("it is cordoned"),
	} {
		synctest.Test(t, func(t *testing.T) {
			f, j := newTestFleet(), journal.NewMemory()
			f.fail["w001"] = errors.New("no DHCP")
			r := f.newRollout(rollout.Policy{Budget: unlimitedFailures}, hostNames(3))
			asked := map[string][]string{}
			r.CheckLeftBehind = func(_ context.Context, host string, runs []string) error {
				asked[host] = runs
				return problem
			}
			ended := f.startRollout(t, r, engine.WithJournal(j))
			synctest.Wait()
			require.NoError(t, scheduler.Control{Rollout: r.ID, Journal: j}.Skip(t.Context(), "w003", "never started"))
			require.Equal(t, want, lifecycle.StateOf(ended()))
			require.Equal(t, map[string][]string{"w001": {"r1-w001"}}, asked)
			require.Equal(t, 1, f.wiped["w002"], "the other hosts continue")
		})
	}
}
