package fakes_test

import (
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestRebuildWithAnOwnJournalBreaksNoInvariant(t *testing.T) {
	csm := fakes.Layout{Masters: 3, Workers: 3, Storage: 3}
	kubeadm := fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3}
	layouts := map[string]fakes.Layout{
		"ncn-w001": csm, "ncn-m002": csm, "ncn-s002": csm, "worker1": kubeadm, "master2": kubeadm,
	}
	for node, layout := range layouts {
		t.Run(node, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, layout)
				site := cluster.Site()
				site.Journal = journal.NewMemory()
				if layout.Kubeadm {
					site.Installer = cluster.Netboot(site.Journal)
				}

				require.NoError(t, ncn.Rebuild(t.Context(), site.Host(node), ncn.AnyRole))
			})
		})
	}
}

func TestArmedNodeOfAnUnknownJournalNamesTheRemedy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.New(fakes.Layout{Workers: 3})
		site := cluster.Site()
		site.Journal = journal.NewMemory()
		require.NoError(t, ncn.Drain(t.Context(), site.Host("ncn-w001")))
		require.NoError(t, ncn.Wipe(t.Context(), site.Host("ncn-w001"), ncn.Worker))

		violations := cluster.Check()

		require.Len(t, violations, 1)
		require.Contains(t, violations[0].Detail, "SetStoresForChecks")
	})
}
