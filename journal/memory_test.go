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
	require.Equal(t, []string{planRecord}, recordedSteps(t, &m))
}

func TestMemoryKill(t *testing.T) {
	process := journal.NewMemory().Process("a")
	lease, err := process.Acquire(t.Context(), host, "r1", owner)
	require.NoError(t, err)
	require.NoError(t, process.Append(t.Context(), lease, newPlanRecord(host)))

	process.Kill()

	_, err = process.Acquire(t.Context(), host, "r1", owner)
	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorIs(t, process.Append(t.Context(), lease, newIntentRecord("x")), lifecycle.Unavailable)
	require.ErrorIs(t, process.Release(t.Context(), lease), lifecycle.Unavailable)
	_, err = process.Records(t.Context(), "r1")
	require.ErrorIs(t, err, lifecycle.Unavailable)
	_, err = process.Find(t.Context(), journal.Query{})
	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorIs(t, process.Signal(t.Context(), "r1", journal.Request{}), lifecycle.Unavailable)
	_, err = process.Signals(t.Context(), "r1")
	require.ErrorIs(t, err, lifecycle.Unavailable)
}

func TestMemoryOnAppend(t *testing.T) {
	lost := errors.New("lost")
	tests := map[string]struct {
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
			before: func(process *journal.Process) error { process.Kill(); return nil },
			kind:   lifecycle.Unavailable,
		},
		"killed after": {
			after: func(process *journal.Process) error { process.Kill(); return nil },
			kind:  lifecycle.Unknown, written: true,
		},
		"expired before": {
			before: func(process *journal.Process) error { process.ExpireLeases(); return nil },
			kind:   lifecycle.Conflict,
		},
		"nothing": {written: true},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			m := journal.NewMemory()
			process := m.Process("a")
			lease, err := process.Acquire(t.Context(), host, "r1", owner)
			require.NoError(t, err)
			require.NoError(t, process.Append(t.Context(), lease, newPlanRecord(host)))
			m.OnAppend(func(before bool, got journal.Lease, rec journal.Record) error {
				require.Equal(t, lease, got)
				require.Equal(t, int64(2), rec.Rev)
				require.Equal(t, "r1", rec.Run)
				recs, err := m.Records(t.Context(), "r1")
				require.NoError(t, err)

				f, wantRecords := tc.after, 2
				if before {
					f, wantRecords = tc.before, 1
				}
				require.Len(t, recs, wantRecords)
				if f == nil {
					return nil
				}
				return f(process)
			})

			err = process.Append(t.Context(), lease, newIntentRecord("x"))

			require.Equal(t, tc.kind, lifecycle.KindOf(err), "%v", err)
			m.OnAppend(nil)
			wantSteps := []string{planRecord}
			if tc.written {
				wantSteps = append(wantSteps, "x")
			}
			require.Equal(t, wantSteps, recordedSteps(t, m))
		})
	}
}
