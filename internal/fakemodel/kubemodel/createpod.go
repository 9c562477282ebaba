package kubemodel

import (
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/kube"
)

// podManifest has the simulated fields of a pod that a client creates.
type podManifest struct {
	Kind     string
	Metadata objectMetaJSON
	Spec     struct {
		NodeName                      string
		ActiveDeadlineSeconds         int
		TerminationGracePeriodSeconds *int
		Containers                    []struct{ Name, Image, ImagePullPolicy string }
	}
}

// createPod creates a pod for a client. A missing namespace is NotFound (the admission plugin
// NamespaceLifecycle).
func (s Store) createPod(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	var m podManifest
	if err := json.Unmarshal(manifest, &m); err != nil {
		return lifecycle.Invalid.Errorf("the pod's JSON: %w", err)
	}
	if m.Kind != "Pod" || q.Name == "" || m.Metadata.Name != q.Name {
		return lifecycle.Invalid.Errorf("the manifest does not describe the Pod %q", q.Name)
	}

	c := s.cluster
	call := simenv.Call{Op: OpCreatePod, Host: m.Spec.NodeName, Name: q.Namespace + "/" + q.Name, Writes: !s.isDryRun}
	return c.env.RunCall(ctx, call, func(*simenv.Call) error {
		if err := c.checkAPIServerUp(call.Host); err != nil {
			return err
		}
		switch {
		case c.namespaces.findItem("", q.Namespace) == nil:
			return lifecycle.NotFound.Errorf("namespaces %q not found", q.Namespace)
		case len(m.Spec.Containers) == 0:
			return lifecycle.Invalid.Errorf("Pod %q is invalid: spec.containers: Required value", q.Name)
		case c.pods.findItem(q.Namespace, q.Name) != nil:
			return lifecycle.Conflict.Errorf("pods %q already exists", q.Name)
		case s.isDryRun:
			return nil
		}

		c.addClientPod(q.Namespace, m)
		c.runControllers()
		return nil
	})
}

func (c *Cluster) addClientPod(namespace string, m podManifest) {
	p := kube.Pod{
		Meta: kube.Meta{Namespace: namespace, Name: m.Metadata.Name, Labels: m.Metadata.Labels},
		Node: m.Spec.NodeName, Phase: kube.Pending, GracePeriod: 30 * time.Second,
		ToleratesCordon: m.Spec.NodeName != "",
	}
	if seconds := m.Spec.TerminationGracePeriodSeconds; seconds != nil {
		p.GracePeriod = time.Duration(*seconds) * time.Second
	}
	for _, o := range m.Metadata.OwnerReferences {
		p.Owners = append(p.Owners, kube.Owner(o))
	}

	isImageMissing := false
	for _, container := range m.Spec.Containers {
		p.Containers = append(p.Containers, kube.Container{Name: container.Name, Image: container.Image})
		isImageMissing = isImageMissing || container.ImagePullPolicy == "Never" // nodes have no preloaded images
	}

	isFull := c.isFull(p.Node)
	it := c.insertPod(p, nil, 0)
	if isFull {
		c.scheduleAfter(c.scaleByPace(time.Second), func() { c.rejectPod(it) })
		return
	}

	it.isImageMissing = isImageMissing
	c.placePod(it)
	if seconds := m.Spec.ActiveDeadlineSeconds; seconds > 0 {
		c.scheduleAfter(time.Duration(seconds)*time.Second, func() { c.enforceDeadline(it) })
	}
}

// rejectPod fails a pod that does not fit. The API server has already accepted it, so it is pending
// until the kubelet sees it (kubernetes, pkg/kubelet/lifecycle/predicate.go).
func (c *Cluster) rejectPod(it *item) {
	if c.isStored(it) {
		c.updatePod(it, func(p *kube.Pod) { p.Phase, p.Reason = kube.Failed, "OutOfpods" })
	}
}

// isFull reports whether a node has as many unfinished pods as its capacity allows.
func (c *Cluster) isFull(node string) bool {
	capacity, err := strconv.Atoi(c.PeekNode(node).Capacity["pods"])
	if err != nil {
		return false
	}
	return len(slices.DeleteFunc(c.podsOn(node), func(it *item) bool { return it.rec.Pod.IsFinished() })) >= capacity
}

// enforceDeadline fails a pod, whose object remains (kubernetes, pkg/kubelet/active_deadline.go).
func (c *Cluster) enforceDeadline(it *item) {
	if !c.isStored(it) || !c.podHasRunningKubelet(it) || it.rec.Pod.IsFinished() {
		return
	}
	it.started++
	c.markPodNotReady(it, "PodFailed", "")
	c.updatePod(it, func(p *kube.Pod) { p.Phase, p.Reason = kube.Failed, "DeadlineExceeded" })
}
