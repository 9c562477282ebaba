package kube

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// RemoveNode deletes the Node object from which the snapshot was taken. If that Node is already
// gone, or has registered again with a different UID, RemoveNode does nothing and returns nil.
// Options: [WithPowerOffCheck], [WithTimeout], [WithPollInterval].
//
// A Node with finalizers can still exist when the call returns. [RecreateNode] waits for them.
//
// When a Node is deleted, the control plane removes its pods and starts StatefulSet pods elsewhere,
// which would duplicate any that are still running on the machine. RemoveNode therefore fails with
// Precondition while StatefulSet pods are bound to the node, unless the machine is confirmed to be
// off.
//
// Errors: Invalid for an empty snapshot, Timeout if the server was unreachable or the power check
// was unavailable, and any error from the API.
func RemoveNode(ctx context.Context, api API, snapshot NodeSnapshot, opts ...Option) error {
	if err := validateArgs(api, snapshot.Node, opts); err != nil {
		return err
	}
	if snapshot.UID == "" {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf(
			"the node snapshot has no UID: pass the result of kube.SnapshotNode"), snapshot.Node)
	}
	o := newOptions(ctx, opts, shortTimeout)
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()

	err := retryChange(ctx, o, func() error {
		n, found, err := lookupNode(ctx, api, snapshot.Node)
		if err != nil {
			return err
		}
		if !found || n.UID != snapshot.UID {
			return nil
		}

		if _, err := listRemovablePods(ctx, api, snapshot.Node, o); err != nil {
			return err
		}
		err = writeWithTimeout(ctx, func(ctx context.Context) error {
			return api.DeleteNode(ctx, snapshot.Node, snapshot.UID)
		})
		if lifecycle.KindOf(err) == lifecycle.NotFound {
			return nil
		}
		return err
	})
	return lifecycle.Wrap(err, snapshot.Node)
}

// listRemovablePods returns the pods of a node, if they pass checkNoStatefulSetPods.
func listRemovablePods(ctx context.Context, api Pods, node string, o options) ([]Pod, error) {
	list, err := callWithTimeout(ctx, func(ctx context.Context) (PodList, error) {
		return api.Pods(ctx, PodQuery{Node: node})
	})
	if err != nil {
		return nil, err
	}
	bound := slices.DeleteFunc(slices.Clone(list.Pods), func(p Pod) bool { return p.Node != node })
	return bound, checkNoStatefulSetPods(ctx, bound, o)
}

// checkNoStatefulSetPods returns an error for pods that a StatefulSet would duplicate elsewhere,
// unless their machine is confirmed to be off.
func checkNoStatefulSetPods(ctx context.Context, bound []Pod, o options) error {
	var pods []string
	for _, p := range bound {
		if isStatefulSetPod(p) && !p.IsFinished() {
			pods = append(pods, formatPodAndOwner(p.Ref(), controllerName(p)))
		}
	}
	if len(pods) == 0 {
		return nil
	}

	err := verifyPoweredOff(ctx, o)
	if err == nil {
		return nil
	}
	kind := lifecycle.Precondition
	if lifecycle.KindOf(err).Temporary() {
		kind = lifecycle.Unavailable
	}
	return kind.Errorf("cannot delete Node: StatefulSet pods %s may still be running (%w); drain the node first, "+
		"or power off the machine and verify that it is off (WithPowerOffCheck)",
		strings.Join(pods, ", "), err)
}

// verifyPoweredOff returns nil if the machine is confirmed to be off, and otherwise the reason.
func verifyPoweredOff(ctx context.Context, o options) error {
	if o.isOff == nil {
		return errors.New("the machine is not confirmed to be off")
	}
	off, err := callWithTimeout(ctx, o.isOff)
	switch {
	case err != nil:
		return fmt.Errorf("the machine's power state is unknown: %w", err)
	case !off:
		return errors.New("the machine is not off")
	}
	return nil
}
