package journal_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/journaltest"
)

func TestMemoryConforms(t *testing.T) {
	journaltest.Run(subtestRunner(t), func(journaltest.TB) journaltest.Store {
		store := journal.NewMemory()
		return journaltest.Store{
			Open:   func() journal.Journal { return store.Process("test") },
			Crash:  func(j journal.Journal) { j.(*journal.Process).Kill() },
			Expire: func(j journal.Journal) { j.(*journal.Process).ExpireLeases() },
		}
	})
}

func TestMemoryZeroValue(t *testing.T) {
	var m journal.Memory
	lease, err := m.Acquire(t.Context(), host, "r1", "")
	require.NoError(t, err)
	require.NotEmpty(t, lease.Owner)
	require.NoError(t, m.Append(t.Context(), lease, newPlanRecord(host)))
	require.NoError(t, m.Signal(t.Context(), "r1", journal.Request{Action: "cancel"}))
	reqs, err := m.Signals(t.Context(), "r1")
	require.NoError(t, err)
	require.Len(t, reqs, 1)
	_, err = m.Process("other").Acquire(t.Context(), host, "r1", "")
	require.ErrorIs(t, err, lifecycle.Conflict)
	require.NoError(t, m.Release(t.Context(), lease))
	lease, err = m.Process("other").Acquire(t.Context(), host, "r1", "")
	require.NoError(t, err)
	require.Equal(t, journal.Lease{Target: host, Run: "r1", Owner: "other", Epoch: 2}, lease)
	runs, err := m.Find(t.Context(), journal.Query{})
	require.NoError(t, err)
	require.Equal(t, []string{"r1"}, runIDs(runs))
	require.Equal(t, []string{""}, recordedSteps(t, &m))
}

func TestMemoryKill(t *testing.T) {
	c := journal.NewMemory().Process("a")
	lease, err := c.Acquire(t.Context(), host, "r1", owner)
	require.NoError(t, err)
	require.NoError(t, c.Append(t.Context(), lease, newPlanRecord(host)))
	c.Kill()
	_, err = c.Acquire(t.Context(), host, "r1", owner)
	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorIs(t, c.Append(t.Context(), lease, newIntentRecord("x")), lifecycle.Unavailable)
	require.ErrorIs(t, c.Release(t.Context(), lease), lifecycle.Unavailable)
	_, err = c.Records(t.Context(), "r1")
	require.ErrorIs(t, err, lifecycle.Unavailable)
	_, err = c.Find(t.Context(), journal.Query{})
	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorIs(t, c.Signal(t.Context(), "r1", journal.Request{}), lifecycle.Unavailable)
	_, err = c.Signals(t.Context(), "r1")
	require.ErrorIs(t, err, lifecycle.Unavailable)
}

func TestMemoryOnAppend(t *testing.T) {
	lost := errors.New("lost")
	for name, tc := range map[string]struct {
		before, after func(*journal.Process) error
		kind          lifecycle.Kind
		written       bool
	}{
		"refused": {
			before: func(*journal.Process) error { return lifecycle.Timeout.Errorf("%w", lost) },
			kind:   lifecycle.Timeout,
		},
		"reply lost": {
			after: func(*journal.Process) error { return lost },
			kind:  lifecycle.Unknown, written: true,
		},
		"killed before": {
			before: func(c *journal.Process) error { c.Kill(); return nil },
			kind:   lifecycle.Unavailable,
		},
		"killed after": {
			after: func(c *journal.Process) error { c.Kill(); return nil },
			kind:  lifecycle.Unknown, written: true,
		},
		"expired before": {
			before: func(c *journal.Process) error { c.ExpireLeases(); return nil },
			kind:   lifecycle.Conflict,
		},
		"nothing": {written: true},
	} {
		t.Run(name, func(t *testing.T) {
			m := journal.NewMemory()
			c := m.Process("a")
			lease, err := c.Acquire(t.Context(), host, "r1", owner)
			require.NoError(t, err)
			require.NoError(t, c.Append(t.Context(), lease, newPlanRecord(host)))
			m.OnAppend(func(before bool, got journal.Lease, rec journal.Record) error {
				require.Equal(t, lease, got)
				require.Equal(t, int64(2), rec.Rev)
				require.Equal(t, "r1", rec.Run)
				recs, err := m.Records(t.Context(), "r1")
				require.NoError(t, err)
				f := tc.after
				if before {
					f = tc.before
				}
				require.Len(t, recs, map[bool]int{true: 1, false: 2}[before])
				if f == nil {
					return nil
				}
				return f(c)
			})
			err = c.Append(t.Context(), lease, newIntentRecord("x"))
			require.Equal(t, tc.kind, lifecycle.KindOf(err), "%v", err)
			m.OnAppend(nil)
			require.Len(t, recordedSteps(t, m), map[bool]int{true: 2, false: 1}[tc.written])
		})
	}
}
