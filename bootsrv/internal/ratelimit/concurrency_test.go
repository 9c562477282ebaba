package ratelimit

import (
	"net/netip"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

func countClients(l *ConcurrencyLimiter) (n int) {
	for i := range l.shards {
		n += len(l.shards[i].n)
	}
	return n
}

func TestLimiter(t *testing.T) {
	a, b := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("2001:db8::1")
	const total, perClient = 3, 2
	l := NewConcurrencyLimiter(total, perClient)

	require.True(t, l.TryAcquire(a))
	require.True(t, l.TryAcquire(a))
	require.False(t, l.TryAcquire(a), "the client's limit is reached")
	require.True(t, l.TryAcquire(b))
	require.False(t, l.TryAcquire(b), "the total limit is reached")

	l.Release(a)
	require.True(t, l.TryAcquire(b))

	l.Release(a)
	l.Release(b)
	l.Release(b)
	require.Zero(t, countClients(l), "clients that are gone are forgotten")

	// Concurrent use leaks no slot.
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 1_000 {
				if l.TryAcquire(a) {
					l.Release(a)
				}
			}
		})
	}
	wg.Wait()
	require.Zero(t, countClients(l))
	require.True(t, l.TryAcquire(a))
}
