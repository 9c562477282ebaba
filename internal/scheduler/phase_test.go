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
		fleet := newTestFleet()
		began := time.Now()
		fleet.fail["w003"] = errors.New("no DHCP")
		policy := rollout.Policy{MaxConcurrent: 5, Canary: 1, Budget: unlimitedFailures}

		require.NoError(t, fleet.runRollout(t, fleet.newRollout(policy, withJobPhases(hostNames(3)))))

		wantStarts := map[string]float64{rollout.BeforeJob: 0, "w001": 30, "w002": 60, "w003": 60, rollout.AfterJob: 90}
		for host, minutes := range wantStarts {
			require.InDelta(t, minutes, fleet.started[host].Sub(began).Minutes(), 0.5, host)
		}
	})
}

func TestFailedJobPhaseHaltsDespiteTheBudget(t *testing.T) {
	for phase, started := range map[string]int{rollout.BeforeJob: 1, rollout.AfterJob: 4} {
		t.Run(phase, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fleet := newTestFleet()
				j := journal.NewMemory()
				fleet.fail[phase] = lifecycle.Denied.Errorf("no ticket")
				policy := rollout.Policy{MaxConcurrent: 2, Budget: unlimitedFailures}
				r := fleet.newRollout(policy, withJobPhases(hostNames(2)))

				err := fleet.runRollout(t, r, engine.WithJournal(j))

				require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err), phase)
				require.ErrorIs(t, err, lifecycle.Denied)
				require.Equal(t, started, fleet.countStartedHosts(), phase)

				control := scheduler.Control{Rollout: r.ID, Journal: j}
				require.ErrorIs(t, control.Skip(t.Context(), phase, "not today"), lifecycle.Precondition)
			})
		})
	}
}

func TestAfterJobWaitsForAHeldHostAndCannotBeSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		ctx := t.Context()
		control := scheduler.Control{Rollout: "r1", Journal: j.Process("other")}
		r := fleet.newRollout(rollout.Policy{}, withJobPhases(hostNames(2)))
		wait := fleet.startRollout(t, r, engine.WithJournal(j))
		synctest.Wait()

		require.NoError(t, control.Hold(ctx, "w002", "DIMM"))
		require.ErrorIs(t, control.Skip(ctx, rollout.AfterJob, "in a hurry"), lifecycle.Precondition)
		time.Sleep(3 * time.Hour) // long enough for the whole rollout
		require.Equal(t, 2, fleet.countStartedHosts())

		require.NoError(t, control.Skip(ctx, "w002", "DIMM"))
		require.NoError(t, wait())
		require.Equal(t, 1, fleet.wiped[rollout.AfterJob])
	})
}

func TestHaltedRolloutLeavesAfterJobOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		fleet.fail["w002"] = errors.New("no DHCP")

		err := fleet.runRollout(t, fleet.newRollout(rollout.Policy{}, withJobPhases(hostNames(2))))

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.NotContains(t, fleet.started, rollout.AfterJob)
	})
}

func TestJobPhaseNamesAreReserved(t *testing.T) {
	tests := map[string][]string{
		"BeforeJob is not first": {"a", rollout.BeforeJob},
		"AfterJob is not last":   {rollout.AfterJob, "a"},
	}
	for name, hosts := range tests {
		t.Run(name, func(t *testing.T) {
			require.ErrorIs(t, newTestFleet().newRollout(rollout.Policy{}, hosts).Check(), lifecycle.Invalid)
		})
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
		fleet := newTestFleet()
		fleet.fail["w001"] = errors.New("no DHCP")
		fleet.fail["w002"] = errors.New("the OSDs are down")
		r := fleet.newRollout(rollout.Policy{Budget: unlimitedFailures}, hostNames(3))
		r.IsFatal = func(failed journal.Status) bool { return failed.Target == "w002" }

		err := fleet.runRollout(t, r, engine.WithJournal(journal.NewMemory()))

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.Equal(t, 2, fleet.countStartedHosts())
		var end *rollout.EndError
		require.ErrorAs(t, err, &end)
		require.Len(t, end.Hosts, 2)
		require.ErrorIs(t, end.Hosts[1], fleet.fail["w002"])
	})
}

func TestHostLeftBehindFailsTheRollout(t *testing.T) {
	tests := map[lifecycle.State]error{
		lifecycle.StateDone: nil, lifecycle.StateFailed: errors.New("it is cordoned"),
	}
	for want, problem := range tests {
		t.Run(string(want), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fleet := newTestFleet()
				j := journal.NewMemory()
				fleet.fail["w001"] = errors.New("no DHCP")
				r := fleet.newRollout(rollout.Policy{Budget: unlimitedFailures}, hostNames(3))
				asked := map[string][]string{}
				r.CheckLeftBehind = func(_ context.Context, host string, runs []string) error {
					asked[host] = runs
					return problem
				}

				wait := fleet.startRollout(t, r, engine.WithJournal(j))
				synctest.Wait()
				control := scheduler.Control{Rollout: r.ID, Journal: j}
				require.NoError(t, control.Skip(t.Context(), "w003", "never started"))

				require.Equal(t, want, lifecycle.StateOf(wait()))
				require.Equal(t, map[string][]string{"w001": {"r1-w001"}}, asked)
				require.Equal(t, 1, fleet.wiped["w002"], "the other hosts continue")
			})
		})
	}
}
