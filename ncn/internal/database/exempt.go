package database

import (
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// IgnoreFaultsOf makes [CheckEtcdPods] and [CheckPostgres] accept faults that the node causes,
// so that these faults do not forbid the node's repair. All other members must be healthy. Accepted
// are:
//   - unhealthy members on the node;
//   - one missing or unscheduled member of each cluster, while the node is cordoned, not ready or
//     deleted, and has no other member of that cluster.
func IgnoreFaultsOf(node string) Option { return func(o *options) { o.without = node } }

// exemptNode is the node of [IgnoreFaultsOf]. The zero exemptNode exempts nothing.
type exemptNode struct {
	name string
	out  bool // no pod can be scheduled there
}

func readExemptNode(ctx context.Context, api kube.Nodes, name string) (exemptNode, error) {
	if name == "" {
		return exemptNode{}, nil
	}
	n, err := api.Node(ctx, name)
	if errors.Is(err, lifecycle.NotFound) {
		err = nil
	}
	return exemptNode{name, !isSchedulable(n)}, err
}

func (e exemptNode) matchesNode(node string) bool { return node != "" && node == e.name }

func isSchedulable(n kube.Node) bool {
	ready, _ := n.Ready()
	return ready && !n.Unschedulable
}
