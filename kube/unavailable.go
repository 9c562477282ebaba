package kube

import (
	"context"

	"github.com/ncnkit/lifecycle"
)

// NewOutageLister returns a function for [rollout.Rollout] that lists the nodes that are cordoned
// or not ready. For a cordoned node, By is the owner that [Cordon] recorded, or "an administrator".
// For a node that is only not ready, By is empty. The function reads the API at each call. Errors:
// Invalid without an API, and those of the API.
func NewOutageLister(api Nodes) func(context.Context) ([]lifecycle.Outage, error) {
	return func(ctx context.Context) ([]lifecycle.Outage, error) {
		if api == nil {
			return nil, lifecycle.Invalid.Errorf("the kube.API is nil: set one, such as kubeclient.New(…)")
		}
		nodes, err := callWithTimeout(ctx, api.Nodes)
		if err != nil {
			return nil, lifecycle.Wrap(err, "")
		}
		return CordonedOrUnreadyNodes(nodes), nil
	}
}

// CordonedOrUnreadyNodes returns the nodes that are cordoned or not ready, in the form that
// [NewOutageLister] documents.
func CordonedOrUnreadyNodes(nodes []Node) []lifecycle.Outage {
	var list []lifecycle.Outage
	for _, n := range nodes {
		if o, out := cordonedOrUnreadyOutage(n); out {
			list = append(list, o)
		}
	}
	return list
}

func cordonedOrUnreadyOutage(n Node) (o lifecycle.Outage, out bool) {
	o.Host = n.Name
	if n.Unschedulable {
		o.By, o.Reason = cordonOwnerName(n), "cordoned"
	}
	if ok, why := n.Ready(); !ok && o.Reason == "" {
		o.Reason = why
	} else if !ok {
		o.Reason += "; " + why
	}
	return o, o.Reason != ""
}
