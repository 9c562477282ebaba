package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// A ReplicaSet counts only the pods that it controls. A drain therefore "lends" the old pod to its
// Deployment, by changing the pod's owner reference. The ReplicaSet starts a replacement, while
// Services, budgets and network policies still select the old pod, whose labels are unchanged.
// Nothing changes that an autoscaler, a GitOps tool or an operator would revert.

// lentAnnotation holds the name and UID of a lent pod's ReplicaSet: the only record of a move.
const lentAnnotation = "lifecycle.ncnkit.io/lent-by"

// IsLent reports whether a drain with [Policy].StartFirst has lent the pod to its Deployment, and
// has neither evicted it nor given it back. Such a pod runs in addition to the Deployment's
// replicas, and is not affected by rollouts or scaling. See [AbandonMoves].
func (p Pod) IsLent() bool { return p.LentBy() != nil && p.Deleting.IsZero() }

// LentBy returns the ReplicaSet that controlled the pod before it was lent, or nil.
func (p Pod) LentBy() *Owner {
	name, uid, ok := strings.Cut(p.Annotations[lentAnnotation], " ")
	if !ok || !isAppsKind(p.ControlledBy(), "Deployment") {
		return nil
	}
	return &Owner{APIVersion: "apps/v1", Kind: "ReplicaSet", Name: name, UID: uid, Controller: true}
}

// formatLentBy returns the value of lentAnnotation that [Pod.LentBy] reads.
func formatLentBy(replicaSet Owner) string { return replicaSet.Name + " " + replicaSet.UID }

func queryForPod(ref PodRef) ObjectQuery {
	return ObjectQuery{Version: "v1", Resource: "pods", Namespace: ref.Namespace, Name: ref.Name}
}

func isAppsKind(o *Owner, kind string) bool {
	return o != nil && o.APIVersion == "apps/v1" && o.Kind == kind
}

// AbandonMoves gives the node's lent pods back to their ReplicaSets, which delete their surplus
// pods, unready ones first. Only a [Drain] that was killed leaves such pods, and the next Drain or
// [Uncordon] settles them too. Options: [WithTimeout], [WithPollInterval].
//
// Errors: Timeout if the server was unreachable, and any error from the API.
func AbandonMoves(ctx context.Context, api API, node string, opts ...Option) error {
	if err := validateArgs(api, node, opts); err != nil {
		return err
	}
	o := newOptions(ctx, opts, shortTimeout)
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()

	_, err := giveBackAll(ctx, api, node, o)
	return lifecycle.Wrap(err, node)
}

// giveBackAll gives back the node's lent pods, and returns their number.
func giveBackAll(ctx context.Context, api API, node string, o options) (int, error) {
	var list PodList
	err := retryChange(ctx, o, func() (err error) { // unlike retryRead, it outlasts a run's cancellation
		list, err = callWithTimeout(ctx, func(ctx context.Context) (PodList, error) {
			return api.Pods(ctx, PodQuery{Node: node})
		})
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("cannot look for lent pods: %w", err)
	}

	lent := slices.DeleteFunc(slices.Clone(list.Pods), func(p Pod) bool { return !p.IsLent() })
	for _, p := range lent {
		if lost := lifecycle.CheckLease(ctx); lost != nil { // the run's next owner may have resumed the move
			return len(lent), lost
		}
		err = cmp.Or(err, giveBack(ctx, api, p.Ref(), o)) // one failure must not strand the other pods
	}
	return len(lent), err
}

func giveBack(ctx context.Context, api API, ref PodRef, o options) error {
	err := changeController(ctx, api, ref, o, api.UpdateObject, func(p Pod) (*Owner, string) { return p.LentBy(), "" })
	if err != nil {
		return fmt.Errorf("pod %s is still lent to its Deployment: %w; delete the pod once it has a replacement",
			ref, err)
	}
	return nil
}

// updateFunc is [ObjectWriter].UpdateObject, or its dry run.
type updateFunc func(context.Context, ObjectQuery, json.RawMessage) error

func (m *move) lend(ctx context.Context, api API, o options, update updateFunc) error {
	err := changeController(ctx, api, m.pod.Ref(), o, update, func(p Pod) (*Owner, string) {
		if owner := p.ControlledBy(); owner == nil || owner.UID != m.replicaSet.UID {
			return nil, ""
		}
		return &m.deployment, formatLentBy(m.replicaSet)
	})
	return explainDenial(err, m.pod)
}

// changeController sets the pod's controller and lentAnnotation in one write, to what choose
// returns for the current pod. An empty value removes the annotation. Nothing is written if choose
// returns nil, or the pod is gone or terminating.
func changeController(
	ctx context.Context, api API, ref PodRef, o options, update updateFunc, choose func(Pod) (*Owner, string),
) error {
	q := queryForPod(ref)
	return ignoreNotFound(retryChange(ctx, o, func() error {
		found, err := callWithTimeout(ctx, func(ctx context.Context) ([]Object, error) { return api.Objects(ctx, q) })
		if err != nil {
			return err
		}
		if len(found) == 0 || found[0].UID != ref.UID || !found[0].Deleting.IsZero() {
			return nil
		}
		owner, lentBy := choose(Pod{Meta: found[0].Meta})
		if owner == nil {
			return nil
		}

		manifest, err := withController(found[0], *owner, lentBy)
		if err != nil {
			return lifecycle.Internal.Errorf("cannot parse pod %s: %w", ref, err)
		}
		return writeWithTimeout(ctx, func(ctx context.Context) error { return update(ctx, q, manifest) })
	}))
}

// withController returns the pod's manifest with another controller, and all other fields
// unchanged. It does not set blockOwnerDeletion, which can require permissions on the owner.
func withController(pod Object, owner Owner, lentBy string) (json.RawMessage, error) {
	var manifest, meta map[string]json.RawMessage
	var owners []json.RawMessage
	err := errors.Join(json.Unmarshal(pod.JSON, &manifest), json.Unmarshal(manifest["metadata"], &meta),
		json.Unmarshal(meta["ownerReferences"], &owners))
	if err != nil {
		return nil, err
	}

	owners[slices.IndexFunc(pod.Owners, func(o Owner) bool { return o.Controller })] = fmt.Appendf(nil,
		`{"apiVersion":%q,"kind":%q,"name":%q,"uid":%q,"controller":true}`,
		owner.APIVersion, owner.Kind, owner.Name, owner.UID)
	annotations := map[string]string{}
	maps.Copy(annotations, pod.Annotations)
	annotations[lentAnnotation] = lentBy
	if lentBy == "" {
		delete(annotations, lentAnnotation)
	}

	meta["ownerReferences"], err = json.Marshal(owners)
	meta["annotations"], _ = json.Marshal(annotations) // strings cannot fail
	manifest["metadata"], _ = json.Marshal(meta)       // nor can valid JSON
	changed, _ := json.Marshal(manifest)
	return changed, err
}
