package bootsrv_test

import (
	"net/netip"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
)

func TestKnownForgetsTheOlderHalf(t *testing.T) {
	k := bootsrv.NewKnown(10)
	digest := func(i int) [32]byte { return [32]byte{byte(i), byte(i >> 8)} }
	for i := range 1_000 {
		k.Add(digest(i))
		require.True(t, k.Has(digest(i)))
		require.True(t, k.Has(digest(0)), "it is asked for all the time")
		require.LessOrEqual(t, k.Len(), 20)
	}
	require.False(t, k.Has(digest(900)))
}

func TestLimiter(t *testing.T) {
	a, b := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("2001:db8::1")
	l := bootsrv.NewLimiter(3, 2)
	require.True(t, l.Enter(a))
	require.True(t, l.Enter(a))
	require.False(t, l.Enter(a))
	require.True(t, l.Enter(b))
	require.False(t, l.Enter(b))
	l.Leave(a)
	require.True(t, l.Enter(b))
	l.Leave(a)
	l.Leave(b)
	l.Leave(b)
	require.Zero(t, l.Clients(), "clients that are gone are forgotten")

	var all sync.WaitGroup
	for range 8 {
		all.Go(func() {
			for range 1_000 {
				if l.Enter(a) {
					l.Leave(a)
				}
			}
		})
	}
	all.Wait()
	require.Zero(t, l.Clients())
	require.True(t, l.Enter(a))
}
