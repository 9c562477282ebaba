package scaletest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/ncn"
)

// ownTime returns the time that a machine of the fakes needs for a rebuild by itself: off 3 s, on
// 3 s, self-test 90 s, boot 240 s, and configuration 65 s. Erasing and draining take 2 s each.
func ownTime(role lifecycle.Role) time.Duration {
	switch role {
	case lifecycle.Storage:
		return 401 * time.Second
	case lifecycle.Master:
		return 403 * time.Second
	}
	return 405 * time.Second
}

// An upgrade takes one node at a time. `make -C internal/test bench` prints the figure.
func TestUpgradeOf26Nodes(t *testing.T) {
	level.SkipIfQuick(t, "only measures")

	synctest.Test(t, func(t *testing.T) {
		site := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 20, Storage: 3}).Site()
		nodes, err := site.Inventory.Nodes(t.Context())
		require.NoError(t, err)
		var hosts []string
		var own time.Duration
		for _, n := range nodes {
			hosts = append(hosts, n.Name)
			own += ownTime(n.Role)
		}
		image, storageImage := fakes.CSM16.NextImages()

		began := time.Now()
		require.NoError(t, ncn.Upgrade(t.Context(), site, hosts,
			ncn.Image(image.Path, image.Version), ncn.StorageImage(storageImage.Path, storageImage.Version)))
		took := time.Since(began)

		t.Logf("upgrade of %d nodes: %v, the machines' own time: %v, ratio %.3f (target: 1.08)",
			len(hosts), took.Round(time.Second), own, took.Seconds()/own.Seconds())
	})
}

// A rebuild may take 10% longer than ownTime, plus two unavoidable waits.
func TestRebuildAddsATenthToTheMachinesTime(t *testing.T) {
	const (
		heartbeatSeconds = 10 // the kubelet's next heartbeat after the uncordon
		minReadySeconds  = 5  // the rest of the minute that pods must stay ready overlaps with the configuration
	)
	limit := 1.1*ownTime(lifecycle.Worker).Seconds() + heartbeatSeconds + minReadySeconds

	synctest.Test(t, func(t *testing.T) {
		site := fakes.NewCluster(t, fakes.Layout{Workers: 3}).Site()

		began := time.Now()
		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("ncn-w001"), ncn.Worker))

		require.LessOrEqual(t, time.Since(began).Seconds(), limit)
	})
}
