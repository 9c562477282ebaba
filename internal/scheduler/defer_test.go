package scheduler_test

import (
	"context"
	"errors"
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

// reopen lets a rollout that has ended run again.
func reopen(t *testing.T, j journal.Journal, id string) {
	t.Helper()
	old, err := scheduler.Load(t.Context(), j, id)
	require.NoError(t, err)
	admit := func(scheduler.Status) error { return nil }
	require.NoError(t, scheduler.Reopen(t.Context(), old, scheduler.Reopening{}, admit, engine.WithJournal(j)))
}

// reopenAndRun continues a rollout that has ended.
func reopenAndRun(t *testing.T, r *scheduler.Rollout, j journal.Journal) error {
	t.Helper()
	reopen(t, j, r.ID)
	return r.Run(t.Context(), engine.WithJournal(j))
}

func TestDeferredHostHoldsBackOnlyTheGroupsAfterIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		hosts := hostNames(4)
		r := fleet.newRollout(rollout.Policy{After: map[string][]string{"w002": {"w001"}, "w003": {"w002"}}}, hosts)
		r.Group = func(host string) string { return host }
		r.Deferred = map[string]error{"w001": errors.New("busy")}

		require.ErrorIs(t, r.Run(t.Context(), engine.WithJournal(j)), lifecycle.Deferred)
		require.Equal(t, map[string]int{"w004": 1}, fleet.wiped)

		r.Deferred = nil
		require.NoError(t, reopenAndRun(t, r, j))
		fleet.assertEachHostRanOnce(t, hosts)
	})
}

func TestContinueKeepsTheHealthGateOfAReplacedCanary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		r := fleet.newRollout(rollout.Policy{Canary: 1}, hostNames(4))
		r.Deferred = map[string]error{"w001": errors.New("busy")}
		r.Health = func(context.Context) error { return errors.New("the canary is broken") }
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(r.Run(t.Context(), engine.WithJournal(j))))

		r.Deferred = nil
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(reopenAndRun(t, r, j)))

		require.Equal(t, map[string]int{"w002": 1}, fleet.wiped)
	})
}

func TestJobPhasesEncloseDeferredHostsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		r := fleet.newRollout(rollout.Policy{}, withJobPhases(hostNames(2)))
		r.Deferred = map[string]error{"w001": errors.New("busy")}
		require.ErrorIs(t, r.Run(t.Context(), engine.WithJournal(j)), lifecycle.Deferred)

		r.Deferred = nil
		require.NoError(t, reopenAndRun(t, r, j))

		require.Equal(t, map[string]int{rollout.BeforeJob: 2, "w001": 1, "w002": 1, rollout.AfterJob: 2}, fleet.tidied)
	})
}

func TestFailedHostIsContinuedPastNotAfter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		fleet.fail = map[string]error{"w001": errors.New("broken")}
		r := fleet.newRollout(rollout.Policy{NotAfter: time.Now().Add(time.Hour)}, hostNames(2))
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(r.Run(t.Context(), engine.WithJournal(j))))

		time.Sleep(time.Hour) // past NotAfter
		fleet.fail = nil
		require.ErrorIs(t, reopenAndRun(t, r, j), lifecycle.Deferred)

		require.Equal(t, map[string]int{"w001": 1}, fleet.wiped)
	})
}

func TestLastHostWaitsForTheCanaryWhileAfterJobIsDeferred(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		r := fleet.newRollout(rollout.Policy{Canary: 1, MaxConcurrent: 2}, withJobPhases(hostNames(3)))
		r.Group = func(string) string { return "workers" }
		r.Needs = map[string][]string{rollout.AfterJob: {"workers"}}
		r.Deferred = map[string]error{"w001": errors.New("busy")}
		r.Health = func(context.Context) error { return errors.New("the canary is broken") }

		err := r.Run(t.Context(), engine.WithJournal(journal.NewMemory()))

		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err))
		require.Zero(t, fleet.wiped["w003"])
	})
}

func TestContinueRunsTheHealthGateIfTheLastHostWasTheCanary(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		r := fleet.newRollout(rollout.Policy{Canary: 1, MaxConcurrent: 2}, hostNames(3))
		r.Deferred = map[string]error{"w001": errors.New("busy"), "w002": errors.New("busy")}
		r.Health = func(context.Context) error { return errors.New("the canary is broken") }
		require.ErrorIs(t, r.Run(t.Context(), engine.WithJournal(j)), lifecycle.Deferred)

		r.Deferred = nil
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(reopenAndRun(t, r, j)))
		require.Equal(t, map[string]int{"w003": 1}, fleet.wiped)

		r.Health = nil
		require.NoError(t, reopenAndRun(t, r, j))
	})
}

func TestContinueDoesNotWaitForACanaryOfALaterGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fleet := newTestFleet()
		j := journal.NewMemory()
		hosts := hostNames(4)
		policy := rollout.Policy{Canary: 2, After: map[string][]string{"workers": {"masters"}}}
		policy.NotAfter = time.Now().Add(24 * time.Hour) // ends a deadlock
		r := fleet.newRollout(policy, hosts)
		groups := map[string]string{"w001": "masters", "w002": "masters", "w003": "workers", "w004": "workers"}
		r.Group = func(host string) string { return groups[host] }
		r.Deferred = map[string]error{"w001": errors.New("busy")}
		require.ErrorIs(t, r.Run(t.Context(), engine.WithJournal(j)), lifecycle.Deferred)

		r.Deferred = nil
		require.NoError(t, reopenAndRun(t, r, j))

		fleet.assertEachHostRanOnce(t, hosts)
	})
}
