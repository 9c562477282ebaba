package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
)

// CephTolerance returns 1 if Ceph can do without any one further storage node, and else 0.
// CephTolerance changes nothing, and runs one command for each storage node.
//
// Errors: NotFound (the site has no storage node), Invalid, and those of the inventory and the
// nodes.
func CephTolerance(ctx context.Context, site *Site) (int, error) {
	if err := site.requireTransports(viaInventory, viaExec); err != nil {
		return 0, lifecycle.Wrap(err, "")
	}
	nodes, err := site.Inventory.Nodes(ctx)
	if err != nil {
		return 0, lifecycle.Wrap(err, "")
	}
	var hosts []string
	for _, n := range nodes {
		if n.Role == lifecycle.Storage {
			hosts = append(hosts, n.Name)
		}
	}
	if hosts == nil {
		return 0, lifecycle.NotFound.Errorf("the inventory has no storage node")
	}
	t, err := site.cephFailureTolerance(ctx, hosts)
	if err != nil {
		return 0, lifecycle.Wrap(err, "")
	}
	return t.Now, nil
}
