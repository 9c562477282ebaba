package kube

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
)

// CheckMayReplaceNode returns nil if RBAC and admission control would allow [RemoveNode],
// [RecreateNode] and [Uncordon] for the snapshot. It sends server-side dry runs and changes
// nothing. If the snapshot has no UID, no deletion is checked. Until the node is cordoned, the
// check skips the uncordon and the pods that a drain evicts. If an admission webhook does not
// support dry runs, only RBAC is verified. Options: [WithOwner], [WithTimeout], [WithPollInterval].
//
// Errors: Denied, Timeout if the server or a webhook was unreachable, and any error from the API.
func CheckMayReplaceNode(ctx context.Context, api API, snapshot NodeSnapshot, opts ...Option) error {
	if err := validateArgs(api, snapshot.Node, opts); err != nil {
		return err
	}
	o := newOptions(ctx, opts, shortTimeout)
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()

	err := retryChange(ctx, o, func() error { return dryRunReplacement(ctx, api, snapshot, o) })
	return lifecycle.Wrap(err, snapshot.Node)
}

func dryRunReplacement(ctx context.Context, api API, snapshot NodeSnapshot, o options) error {
	err := sendDryRun(ctx, "creating the Node", func(ctx context.Context) error {
		return api.DryRun().CreateNode(ctx, snapshot.newCordonedNode(o))
	})
	if err != nil {
		return err
	}

	n, _, err := lookupNode(ctx, api, snapshot.Node)
	if err != nil {
		return err
	}
	if n.Unschedulable {
		err := sendDryRun(ctx, "patching the Node", func(ctx context.Context) error {
			_, err := api.DryRun().PatchNode(ctx, snapshot.Node, NodePatch{Unschedulable: &snapshot.Cordoned})
			return err
		})
		if err != nil {
			return err
		}
	}
	if snapshot.UID == "" {
		return nil
	}

	err = sendDryRun(ctx, "deleting the Node", func(ctx context.Context) error {
		return api.DryRun().DeleteNode(ctx, snapshot.Node, snapshot.UID)
	})
	if err != nil {
		return err
	}
	return dryRunPodDeletions(ctx, api, snapshot.Node, n.Unschedulable)
}

func dryRunPodDeletions(ctx context.Context, api API, node string, isCordoned bool) error {
	list, err := callWithTimeout(ctx, func(ctx context.Context) (PodList, error) {
		return api.Pods(ctx, PodQuery{Node: node})
	})
	if err != nil {
		return err
	}

	for _, p := range list.Pods {
		owner := p.ControlledBy()
		isDaemonSetPod := owner != nil && owner.Kind == "DaemonSet"
		if !isCordoned && !isDaemonSetPod && !p.IsMirror() {
			continue
		}
		err := sendDryRun(ctx, "deleting pod "+p.Ref().String(), func(ctx context.Context) error {
			return api.DryRun().DeletePod(ctx, p.Ref(), new(time.Duration))
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// sendDryRun returns nil if the server has allowed the request.
func sendDryRun(ctx context.Context, action string, send func(context.Context) error) error {
	err := writeWithTimeout(ctx, send)
	if err == nil || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}

	switch lifecycle.KindOf(err) {
	case lifecycle.Conflict, lifecycle.NotFound:
		// These errors come from the storage layer, so the request has already passed admission.
		return nil
	case lifecycle.Invalid: // the default status of a ValidatingAdmissionPolicy
		return lifecycle.Denied.Errorf("dry run of %s: %s; exempt this account from the policy", action, err.Error())
	case lifecycle.Unknown: // a dry run has no outcome to be uncertain about
		return lifecycle.Unavailable.Errorf("dry run of %s: %s", action, err.Error())
	}
	return fmt.Errorf("dry run of %s: %w", action, err)
}
