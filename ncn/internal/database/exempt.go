package database

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// IgnoreFaultsOf makes [CheckEtcdPods] and [CheckPostgres] accept faults that the node causes,
// so that these faults do not forbid the node's repair. All other members must be healthy. Accepted
// are:
//   - unhealthy members on the node;
//   - one missing or unscheduled member of each cluster, while the node is cordoned, not ready or
//     deleted, and has no other member of that cluster.
func IgnoreFaultsOf(node string) Option { return func(o *options) { o.ignoredNode = node } }

// TolerateLostMember accepts a cluster whose only fault is one lost member, unless the node of
// [IgnoreFaultsOf] has a member of that cluster. An etcd cluster needs two members that serve.
// A member is lost after 5 minutes on a node that is not ready, or without a node. A local volume
// or an anti-affinity keeps the member of a drained or removed node from being scheduled.
func TolerateLostMember() Option { return func(o *options) { o.toleratesLost = true } }

// exemptLostMember returns the exemption of [TolerateLostMember] for one cluster, or zero.
func (o options) exemptLostMember(ctx context.Context, api kube.Nodes, members []kube.Pod) (exemptNode, error) {
	isOnIgnoredNode := func(p kube.Pod) bool { return p.Node != "" && p.Node == o.ignoredNode }
	if !o.toleratesLost || slices.ContainsFunc(members, isOnIgnoredNode) {
		return exemptNode{}, nil
	}

	var lost []exemptNode
	for _, p := range members {
		if p.Node == "" {
			if time.Since(p.Created) < kube.DeadAfter {
				return exemptNode{}, nil
			}
			lost = append(lost, exemptNode{unschedulable: true})
			continue
		}
		switch n, err := api.Node(ctx, p.Node); {
		case errors.Is(err, lifecycle.NotFound): // its pods are about to be replaced
			return exemptNode{}, nil
		case err != nil:
			return exemptNode{}, err
		case n.IsDead():
			lost = append(lost, exemptNode{name: p.Node})
		}
	}
	if len(lost) != 1 {
		return exemptNode{}, nil
	}
	return lost[0], nil
}

// exemptNode is the node of [IgnoreFaultsOf]. The zero exemptNode exempts nothing.
type exemptNode struct {
	name          string
	unschedulable bool // no pod can be scheduled there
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
