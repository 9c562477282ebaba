package rest_test

import (
	"context"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
)

// unlistableInventory fails the test if the server lists all nodes.
type unlistableInventory struct {
	lifecycle.Inventory
	t *testing.T
}

func (i unlistableInventory) Nodes(ctx context.Context) ([]lifecycle.Node, error) {
	i.t.Error("all nodes were listed")
	return i.Inventory.Nodes(ctx)
}

// A kubelet probes every ten seconds by default.
func TestReadyzDoesNotListAllNodes(t *testing.T) {
	for node, want := range map[string]int{"worker1": http.StatusOK, "rebuild": http.StatusServiceUnavailable} {
		t.Run(node, func(t *testing.T) {
			srv := newEmbeddedServer(t, fakes.Layout{Workers: 3})
			srv.Site.Inventory = unlistableInventory{lifecycle.StaticInventory{{Name: node, Role: lifecycle.Worker}}, t}

			reply := srv.sendRequest("", "GET", "/lifecycle/readyz", "")

			require.Equal(t, want, reply.Code, "a node must not be named like a route")
		})
	}
}
