package database

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// IgnoreFaultsOf makes [CheckEtcdPods] and [CheckPostgres] ignore the faults that the node causes,
// so that they do not block its repair. All other members must be healthy. The checks ignore:
//   - unhealthy members on the node;
//   - one missing or unscheduled member of each cluster, while the node is cordoned, not ready or
//     deleted, and has no other member of that cluster.
func IgnoreFaultsOf(node string) Option { return func(o *options) { o.ignoredNode = node } }

// TolerateLostMember accepts a cluster whose only fault is one lost member, unless the node passed
// to [IgnoreFaultsOf] hosts a member of that cluster. An etcd cluster still needs two healthy
// members.
//
// A member counts as lost once it has been unscheduled, or its node has not been ready, for 5
// minutes. A member from a drained or removed node stays unscheduled if a local volume or an
// anti-affinity rule keeps it off the other nodes.
func TolerateLostMember() Option { return func(o *options) { o.toleratesLost = true } }

// exemptLostMember returns the exemption that [TolerateLostMember] grants one cluster, or the zero
// value if there is none.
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
		n, err := api.Node(ctx, p.Node)
		switch {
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

// exemptNode is a node whose faults are ignored. The zero value exempts nothing.
type exemptNode struct {
	name          string
	unschedulable bool // no pod can be scheduled there
}

func readExemptNode(ctx context.Context, api kube.Nodes, name string) (exemptNode, error) {
	if name == "" {
		return exemptNode{}, nil
	}
	n, err := api.Node(ctx, name)
	if err != nil && !errors.Is(err, lifecycle.NotFound) {
		return exemptNode{}, err
	}
	return exemptNode{name, !isSchedulable(n)}, nil
}

func (e exemptNode) matchesNode(node string) bool { return node != "" && node == e.name }

func isSchedulable(n kube.Node) bool {
	ready, _ := n.Ready()
	return ready && !n.Unschedulable
}
