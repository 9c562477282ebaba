package cache

import (
	"context"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
)

// singleflight.Group.DoChan fails this test: it keeps a channel for each caller until the fetch
// ends.
func TestHungFetchCostsNoMemoryPerCaller(t *testing.T) {
	var g SingleFlight[string, int]
	hung := make(chan struct{})
	defer close(hung)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := heap()

	for range 100_000 {
		_, _ = g.Do(canceled, "a", func(context.Context) (int, error) { <-hung; return 0, nil })
	}

	require.Less(t, heap()-before, int64(1<<20))
}

func TestHungFetchesAreLimited(t *testing.T) {
	g := SingleFlight[int, int]{Limit: 2}
	hung := make(chan struct{})
	fetch := func(context.Context) (int, error) { <-hung; return 7, nil }
	canceled, cancel := context.WithCancel(t.Context())
	cancel()

	// The third call joins the first fetch, so two are running.
	for _, key := range []int{1, 2, 1} {
		_, err := g.Do(canceled, key, fetch)
		require.ErrorIs(t, err, context.Canceled)
	}
	_, err := g.Do(canceled, 3, fetch)
	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.ErrorIs(t, g.Wait(canceled), context.Canceled)

	close(hung)
	require.NoError(t, g.Wait(t.Context()))
	got, err := g.Do(t.Context(), 3, fetch)
	require.NoError(t, err)
	require.Equal(t, 7, got)
}
