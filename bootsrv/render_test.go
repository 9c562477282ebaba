package bootsrv_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
)

// The URL of this server may have an IPv6 address.
func TestBaseIPv6(t *testing.T) {
	c := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.BaseURL = "http://[fd00::1]:8080" })
	c.requireResponse(c.get("10.0.0.1", "/kickstart/same.ks"), 200, "all of http://[fd00::1]:8080")
}

func TestDigestSetEvictsOlderHalf(t *testing.T) {
	k := bootsrv.NewDigestSet(10)
	digest := func(i int) [32]byte { return [32]byte{byte(i), byte(i >> 8)} }
	for i := range 1_000 {
		k.Add(digest(i))
		require.True(t, k.Has(digest(i)))
		require.True(t, k.Has(digest(0)), "it is asked for all the time")
		require.LessOrEqual(t, k.Len(), 20)
	}
	require.False(t, k.Has(digest(900)))
}
