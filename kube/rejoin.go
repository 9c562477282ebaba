package kube

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// HasRejoined reports whether the node has registered again, is ready, and has everything that
// [AwaitAndRestoreNode] restores from the snapshot. If not, reason says why. If the snapshot has a
// UID, the new Node must have a different one.
func HasRejoined(ctx context.Context, api Nodes, snapshot NodeSnapshot) (ok bool, reason string, err error) {
	if err := validateArgs(api, snapshot.Node, nil); err != nil {
		return false, "", err
	}
	n, reason, err := findRejoinedNode(ctx, api, snapshot)
	if err != nil {
		return false, "", lifecycle.Wrap(err, snapshot.Node)
	}
	if reason != "" {
		return false, reason, nil
	}

	if _, missing := snapshot.buildRestorePatch(n); len(missing) > 0 {
		return false, "the new Node is still missing: " + strings.Join(missing, ", "), nil
	}
	ok, reason = n.Ready()
	return ok, reason, nil
}

// AwaitAndRestoreNode waits until the node has registered again, restores the snapshot, and waits
// until the node is ready. Options: [WithTimeout], [WithPollInterval].
//
// Missing labels and taints, and another owner's cordon, are restored as soon as the node
// registers, so that no pod starts on a node that should not run it. Missing annotations, including
// [NodeSnapshot.NetworkSettings], are restored once the node is ready. The new Node keeps its own
// labels, annotations and taints.
//
// The following are not restored: transient taints (see [Taint.IsTransient]), annotations in which
// network plugins, volume plugins and kubeadm record their own state, and the [EvictedHostPaths].
//
// If the snapshot has no UID, no Node was removed, and AwaitAndRestoreNode accepts any
// registration.
//
// Errors: Timeout with the last observed state, and any error from the API.
func AwaitAndRestoreNode(ctx context.Context, api API, snapshot NodeSnapshot, opts ...Option) error {
	if err := validateArgs(api, snapshot.Node, opts); err != nil {
		return err
	}

	o := newOptions(ctx, opts, defaultTimeout)
	what := snapshot.Node + " to rejoin"
	err := lifecycle.Wait(ctx, what, o.poll, o.timeout, func(ctx context.Context) (bool, string, error) {
		_, reason, err := findRejoinedNode(ctx, api, snapshot)
		if err != nil {
			return false, "", err
		}
		if reason != "" {
			return false, reason, nil
		}

		n, err := restoreNodeMetadata(ctx, api, snapshot, o)
		if lifecycle.KindOf(err) == lifecycle.NotFound {
			return false, reasonNotRegistered, nil
		}
		if err != nil {
			return false, "", err
		}

		ok, reason := n.Ready()
		if _, missing := snapshot.buildRestorePatch(n); len(missing) > 0 { // the node has just become ready
			return false, "the new Node is still missing: " + strings.Join(missing, ", "), nil
		}
		return ok, reason, nil
	})
	return lifecycle.Wrap(err, snapshot.Node)
}

// RestoreNode is like [AwaitAndRestoreNode], but restores only what it can now and does not wait.
//
// Errors: NotFound (the node has not registered again), and any error from the API.
func RestoreNode(ctx context.Context, api API, snapshot NodeSnapshot, opts ...Option) error {
	if err := validateArgs(api, snapshot.Node, opts); err != nil {
		return err
	}

	_, reason, err := findRejoinedNode(ctx, api, snapshot)
	if err != nil {
		return lifecycle.Wrap(err, snapshot.Node)
	}
	if reason != "" {
		return lifecycle.Wrap(lifecycle.NotFound.Errorf("%s", reason), snapshot.Node)
	}

	_, err = restoreNodeMetadata(ctx, api, snapshot, newOptions(ctx, opts, defaultTimeout))
	return lifecycle.Wrap(err, snapshot.Node)
}

// restoreNodeMetadata patches the new Node. It retries for at most callTimeout, so that the caller
// can report the problem.
func restoreNodeMetadata(ctx context.Context, api Nodes, snapshot NodeSnapshot, o options) (Node, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return patchNodeWithRetry(ctx, api, snapshot.Node, o, func(n Node) (*NodePatch, error) {
		if n.UID == snapshot.UID {
			return nil, lifecycle.Unavailable.Errorf(reasonOldNodeExists)
		}
		p, missing := snapshot.buildRestorePatch(n)
		if len(missing) == 0 {
			return nil, nil
		}
		return p, nil
	})
}

const reasonOldNodeExists = "the old Node still exists; remove it so that the node can register again"

// findRejoinedNode returns the newly registered Node, or the reason why there is none.
func findRejoinedNode(ctx context.Context, api Nodes, snapshot NodeSnapshot) (n Node, reason string, err error) {
	n, found, err := lookupNode(ctx, api, snapshot.Node)
	switch {
	case err != nil:
		return n, "", err
	case !found:
		return n, reasonNotRegistered, nil
	case n.UID == snapshot.UID:
		return n, reasonOldNodeExists, nil
	}
	return n, "", nil
}

// buildRestorePatch returns a patch that restores what n is missing, and the names of those items.
func (s NodeSnapshot) buildRestorePatch(n Node) (*NodePatch, []string) {
	p := &NodePatch{}
	var names []string

	p.Labels = missingEntries(s.Labels, n.Labels)
	for _, key := range sortedKeys(p.Labels) {
		names = append(names, "label "+key)
	}

	if ready, _ := n.Ready(); ready { // by then, the node's agents have written their annotations
		p.Annotations = missingEntries(s.restorableAnnotations(), withoutScaleDownBlock(n.Annotations))
		for _, key := range sortedKeys(p.Annotations) {
			names = append(names, "annotation "+key)
			if marker, ok := scaleDownMarkers[key]; ok { // the operator's annotation replaces ours
				p.Annotations[marker] = nil
			}
		}
	}

	if taints := s.missingTaints(n); len(taints) > 0 {
		p.Taints = new(slices.Concat(n.Taints, taints))
		for _, t := range taints {
			names = append(names, fmt.Sprintf("taint %s:%s", t.Key, t.Effect))
		}
	}

	if s.Cordoned && !n.Unschedulable {
		p.Unschedulable = new(true)
		names = append(names, "cordon")
		if s.CordonedBy != "" {
			if p.Annotations == nil {
				p.Annotations = map[string]*string{}
			}
			p.Annotations[cordonAnnotation] = new(s.CordonedBy)
		}
	}
	return p, names
}

// missingEntries returns a patch with the saved entries whose keys are not in current, or nil.
func missingEntries(saved, current map[string]string) map[string]*string {
	patch := map[string]*string{}
	for key, value := range saved {
		if _, ok := current[key]; !ok {
			patch[key] = new(value)
		}
	}
	if len(patch) == 0 {
		return nil
	}
	return patch
}

// restorableAnnotations returns the annotations to restore. It omits those in which node agents,
// such as network and volume plugins, recorded the state of the old installation.
func (s NodeSnapshot) restorableAnnotations() map[string]string {
	agentPrefixes := []string{
		"node.alpha.kubernetes.io/", "volumes.kubernetes.io/", "csi.volume.kubernetes.io/",
		"kubeadm.alpha.kubernetes.io/",
		"flannel.alpha.coreos.com/", "projectcalico.org/", "network.cilium.io/", "io.cilium.network.", "k8s.ovn.org/",
	}
	restorable := withoutScaleDownBlock(s.Annotations)
	maps.DeleteFunc(restorable, func(key, _ string) bool {
		isAgentState := slices.ContainsFunc(agentPrefixes, func(p string) bool { return strings.HasPrefix(key, p) })
		return isAgentState && !isNetworkSetting(key)
	})
	delete(restorable, hostPathsAnnotation)
	return restorable
}

func (s NodeSnapshot) missingTaints(n Node) []Taint {
	var list []Taint
	for _, t := range s.Taints {
		has := slices.ContainsFunc(n.Taints, func(x Taint) bool { return x.Key == t.Key && x.Effect == t.Effect })
		if !has && !t.IsTransient() {
			list = append(list, t)
		}
	}
	return list
}
