package kube

import (
	"context"

	"github.com/ncnkit/lifecycle"
)

// WaitReady waits until the node exists and its kubelet reports it as ready. Options:
// [WithTimeout], [WithPollInterval].
//
// A node still counts as ready for about 40 seconds after its machine is powered off, until the
// control plane notices the missing heartbeats. After a reboot, compare the node's BootID as well.
//
// Errors: Timeout with the last observation, and any error from the API.
func WaitReady(ctx context.Context, api Nodes, node string, opts ...Option) error {
	if err := validateArgs(api, node, opts); err != nil {
		return err
	}

	o := newOptions(ctx, opts, defaultTimeout)
	err := lifecycle.Wait(ctx, node+" to be ready", o.poll, o.timeout, func(ctx context.Context) (bool, string, error) {
		n, found, err := lookupNode(ctx, api, node)
		if err != nil {
			return false, "", err
		}
		if !found {
			return false, reasonNotRegistered, nil
		}
		ok, reason := n.Ready()
		return ok, reason, nil
	})
	return lifecycle.Wrap(err, node)
}

const reasonNotRegistered = "its kubelet has not registered it yet"

// lookupNode returns the node, and whether it exists.
func lookupNode(ctx context.Context, api Nodes, node string) (Node, bool, error) {
	n, err := callWithTimeout(ctx, func(ctx context.Context) (Node, error) { return api.Node(ctx, node) })
	if lifecycle.KindOf(err) == lifecycle.NotFound {
		return n, false, nil
	}
	return n, err == nil, err
}
