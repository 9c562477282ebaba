package bootsrv_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
)

// The URL of this server may have an IPv6 address.
func TestBaseIPv6(t *testing.T) {
	srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.BaseURL = "http://[fd00::1]:8080" })
	requireResponse(t, srv.get("10.0.0.1", "/kickstart/same.ks"), 200, "all of http://[fd00::1]:8080")
}

func TestDigestSetEvictsOlderHalf(t *testing.T) {
	set := bootsrv.NewDigestSet(10)
	digest := func(i int) [32]byte { return [32]byte{byte(i), byte(i >> 8)} }

	for i := range 1_000 {
		set.Add(digest(i))
		require.True(t, set.Has(digest(i)))
		require.True(t, set.Has(digest(0)), "a digest that is in use is never evicted")
		require.LessOrEqual(t, set.Len(), 20)
	}

	require.False(t, set.Has(digest(900)))
}
