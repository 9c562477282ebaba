package ncn_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestOperationsRejectSharedReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		site, reads := cluster.Site(), ncn.SharedReads()

		rebootErr := ncn.Reboot(t.Context(), site.Host("ncn-w001"), reads)
		upgradeErr := ncn.Upgrade(t.Context(), site, []string{"ncn-w001"}, ncn.Worker, reads)

		for _, err := range []error{rebootErr, upgradeErr} {
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, "remove SharedReads")
		}
		require.Empty(t, cluster.Calls())
	})
}

func TestSharedReadsSaveCallsOnlyWithinOneSite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
		site, reads := cluster.Site(), ncn.SharedReads()
		otherSite := *site
		var calls atomic.Int64
		cluster.OnCall(func(fakes.Call) error {
			calls.Add(1)
			return nil
		}, nil)
		countCalls := func(s *ncn.Site) int64 {
			require.NoError(t, ncn.CheckSafeToDisrupt(t.Context(), s.Host("worker1"), reads))
			return calls.Swap(0)
		}

		first, second, atOtherSite := countCalls(site), countCalls(site), countCalls(&otherSite)

		require.Less(t, second, first)
		require.Equal(t, first, atOtherSite)
	})
}
