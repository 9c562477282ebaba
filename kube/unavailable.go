package kube

import (
	"strings"

	"github.com/ncnkit/lifecycle"
)

// CordonedOrUnreadyNodes returns the nodes that are cordoned or not ready. For a cordoned node, By
// is the owner that [Cordon] recorded, or "an administrator". For a node that is only not ready, By
// is empty.
func CordonedOrUnreadyNodes(nodes []Node) []lifecycle.Disruption {
	var list []lifecycle.Disruption
	for _, n := range nodes {
		if disruption, ok := cordonedOrUnreadyDisruption(n); ok {
			list = append(list, disruption)
		}
	}
	return list
}

func cordonedOrUnreadyDisruption(n Node) (disruption lifecycle.Disruption, isDisrupted bool) {
	var reasons []string
	if n.Unschedulable {
		disruption.By = cordonOwnerName(n)
		reasons = append(reasons, "cordoned")
	}
	if ready, reason := n.Ready(); !ready {
		reasons = append(reasons, reason)
	}

	disruption.Host = n.Name
	disruption.Reason = strings.Join(reasons, "; ")
	return disruption, disruption.Reason != ""
}
