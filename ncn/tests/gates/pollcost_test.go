package gates_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// nodeListCounter counts the requests for all Nodes.
type nodeListCounter struct {
	kube.API
	lists atomic.Int64
}

func (c *nodeListCounter) Nodes(ctx context.Context) ([]kube.Node, error) {
	c.lists.Add(1)
	return c.API.Nodes(ctx)
}

// The web page asks for the tolerance every five seconds.
func TestCephToleranceDoesNotListAllNodes(t *testing.T) {
	rig.Subtest(t, "without Ceph", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		api := &nodeListCounter{API: f.Kube()}
		site := &ncn.Site{Inventory: kube.Inventory{API: api}, Kube: api, Exec: f.Exec()}

		_, err := ncn.CephTolerance(t.Context(), site)

		require.ErrorIs(t, err, lifecycle.NotFound)
		require.Zero(t, api.lists.Load())
	})

	rig.Subtest(t, "with Ceph", rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		api := &nodeListCounter{API: f.Kube()}
		storage := map[string]lifecycle.Node{}
		for _, name := range []string{"ncn-s001", "ncn-s002", "ncn-s003"} {
			require.NoError(t, api.CreateNode(t.Context(), kube.Node{Meta: kube.Meta{Name: name}}))
			storage[name] = lifecycle.Node{Role: lifecycle.Storage}
		}
		site := &ncn.Site{Inventory: kube.Inventory{API: api, Overrides: storage}, Exec: f.Exec()}

		tolerance, err := ncn.CephTolerance(t.Context(), site)

		require.NoError(t, err)
		require.Equal(t, 1, tolerance)
		require.Zero(t, api.lists.Load())
	})
}
