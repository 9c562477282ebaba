package kube

import (
	"github.com/ncnkit/lifecycle"
)

// CordonedOrUnreadyNodes returns the nodes that are cordoned or not ready. For a cordoned node, By
// is the owner that [Cordon] recorded, or "an administrator". For a node that is only not ready, By
// is empty.
func CordonedOrUnreadyNodes(nodes []Node) []lifecycle.Disruption {
	var list []lifecycle.Disruption
	for _, n := range nodes {
		if o, ok := cordonedOrUnreadyDisruption(n); ok {
			list = append(list, o)
		}
	}
	return list
}

func cordonedOrUnreadyDisruption(n Node) (o lifecycle.Disruption, isDisrupted bool) {
	o.Host = n.Name
	if n.Unschedulable {
		o.By, o.Reason = cordonOwnerName(n), "cordoned"
	}
	if ok, reason := n.Ready(); !ok && o.Reason == "" {
		o.Reason = reason
	} else if !ok {
		o.Reason += "; " + reason
	}
	return o, o.Reason != ""
}
