package kube

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
)

// RemoveNode deletes the Node object from which m was read. If that Node is gone already, or has
// registered again with another UID, RemoveNode does nothing, and returns nil. Options:
// [WithPowerOffProof], [WithTimeout], [WithPollInterval].
//
// When a Node is deleted, the control plane removes its pods, and starts those of StatefulSets
// elsewhere. Pods that still run on the machine would then have duplicates. While such pods are
// bound to the node, RemoveNode refuses (Precondition), unless the machine is proven to be off.
//
// Errors: Invalid for an empty m, Timeout when the server could not be reached or the proof was not
// available, and those of the API.
func RemoveNode(ctx context.Context, api API, m NodeSnapshot, opts ...Option) error {
	if err := validateAPIAndNodeName(api, m.Node); err != nil {
		return err
	}
	if m.UID == "" {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf(
			"the node snapshot has no UID: pass the result of kube.SnapshotNode"), m.Node)
	}
	o := newOptions(ctx, opts, shortTimeout)
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	return lifecycle.Wrap(deleteNodeWithRetry(ctx, api, m, o), m.Node)
}

// deleteNodeWithRetry reads the node before each request, so that a request whose answer was lost
// is not repeated needlessly.
func deleteNodeWithRetry(ctx context.Context, api API, m NodeSnapshot, o options) error {
	defer lifecycle.NotifyWaitEnded(ctx, waitForServer)
	const maxConflicts = 10
	var last error
	for tries := 1; ; tries++ {
		n, found, err := lookupNode(ctx, api, m.Node)
		if err == nil && (!found || n.UID != m.UID) {
			return nil
		}
		if err == nil {
			if err = checkNoStatefulSetPods(ctx, api, m.Node, o); err == nil {
				_, err = callWithTimeout(ctx, func(ctx context.Context) (struct{}, error) {
					return struct{}{}, api.DeleteNode(ctx, m.Node, m.UID)
				})
			}
		}
		switch k := lifecycle.KindOf(err); {
		case err == nil || k == lifecycle.NotFound:
			return nil
		case k == lifecycle.Conflict && tries < maxConflicts:
			// the node has a different UID: the next read confirms that
		case ctx.Err() == nil && k != lifecycle.Unknown && !lifecycle.KindOf(err).Temporary():
			return err
		}
		last = lastErrorBeforeCancel(ctx, last, err)
		lifecycle.NotifyWaiting(ctx, waitForServer, last.Error())
		if clock.Sleep(ctx, o.retryDelay(tries)) != nil {
			return contextEndedError(ctx, last)
		}
	}
}

// checkNoStatefulSetPods returns an error while the node has pods that a StatefulSet would
// duplicate elsewhere, unless the machine is proven to be off.
func checkNoStatefulSetPods(ctx context.Context, api Pods, node string, o options) error {
	list, err := callWithTimeout(ctx, func(ctx context.Context) (PodList, error) {
		return api.Pods(ctx, PodQuery{Node: node})
	})
	if err != nil {
		return err
	}
	var pods []string
	for _, p := range list.Pods {
		if p.Node == node && isStatefulSetPod(p) && !p.IsFinished() {
			pods = append(pods, formatPodAndOwner(p.Ref(), controllerName(p)))
		}
	}
	if len(pods) == 0 {
		return nil
	}
	why := verifyPoweredOff(ctx, o)
	if why == nil {
		return nil
	}
	kind := lifecycle.Precondition
	if lifecycle.KindOf(why).Temporary() {
		kind = lifecycle.Unavailable
	}
	return kind.Errorf("not removed: duplicates of %s would be started, and %w; drain the node first, or turn the "+
		"machine off and prove it (WithPowerOffProof)",
		strings.Join(pods, ", "), why)
}

// verifyPoweredOff returns nil if the machine is proven to be off, and otherwise the reason.
func verifyPoweredOff(ctx context.Context, o options) error {
	if o.proof == nil {
		return errors.New("the machine is not proven to be off")
	}
	off, err := callWithTimeout(ctx, o.proof)
	switch {
	case err != nil:
		return fmt.Errorf("the machine's power state is unknown: %w", err)
	case !off:
		return errors.New("the machine is not off")
	}
	return nil
}
