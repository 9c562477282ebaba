package etcdjournal

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// The tests against real etcd are in internal/itest.

func TestWrongConfigIsRefused(t *testing.T) {
	plain := []string{"http://127.0.0.1:1"}
	for name, cfg := range map[string]Config{
		"no endpoint":               {},
		"no scheme":                 {Endpoints: []string{"etcd-1:2379"}},
		"two schemes":               {Endpoints: []string{"https://etcd-1:2379", "http://etcd-2:2379"}},
		"https without credentials": {Endpoints: []string{"https://etcd-1:2379"}},
		"prefix without a slash":    {Endpoints: plain, Prefix: "/site"},
		"lease below a second":      {Endpoints: plain, Lease: time.Millisecond},
		"negative timeout":          {Endpoints: plain, Timeout: -1},
	} {
		t.Run(name, func(t *testing.T) {
			j := New(cfg)
			_, err := j.Find(t.Context(), lifecycle.Query{})
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.NoError(t, j.Close())
		})
	}
}

func TestClosedJournalIsRefused(t *testing.T) {
	j := New(Config{Endpoints: []string{"http://127.0.0.1:1"}})
	require.NoError(t, j.Close())
	_, err := j.Acquire(t.Context(), "ncn-w001", "r1", "test")
	require.ErrorIs(t, err, lifecycle.Invalid)
}

func TestOrderKeySortsNewestFirst(t *testing.T) {
	noon := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	var keys []string
	for _, began := range []time.Time{noon.Add(time.Second), noon.Add(1), noon, time.Unix(-1, 0), {}} {
		for _, run := range []string{"z", "p1", "p", "a_", "aZ", "a0", "a.", "a-", "a"} {
			keys = append(keys, orderKey(lifecycle.Head{Run: run, Began: began}))
		}
	}
	require.True(t, slices.IsSorted(keys), "%q", keys)
}
