package kubemodel

import (
	"context"
	"encoding/json"
	"reflect"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/kube"
)

// podJSON returns a pod's metadata, node and images in the form of the API server.
func podJSON(p *kube.Pod) json.RawMessage {
	var containers []map[string]string
	for _, c := range p.Containers {
		containers = append(containers, map[string]string{"name": c.Name, "image": c.Image})
	}
	data, _ := json.Marshal(map[string]any{
		"apiVersion": "v1", "kind": "Pod", "metadata": toObjectMetaJSON(p.Meta),
		"spec": map[string]any{"nodeName": p.Node, "containers": containers},
	})
	return data
}

// replacePod stores the labels, annotations, owners and images of a pod that a client has written.
func (s Store) replacePod(ctx context.Context, q kube.ObjectQuery, manifest json.RawMessage) error {
	var m podManifest
	if err := json.Unmarshal(manifest, &m); err != nil {
		return lifecycle.Invalid.Errorf("the pod's JSON: %w", err)
	}
	if m.Kind != "Pod" || m.Metadata.Name != q.Name {
		return lifecycle.Invalid.Errorf("the manifest does not describe the Pod %q", q.Name)
	}

	c := s.cluster
	ref := kube.PodRef{Namespace: q.Namespace, Name: q.Name, UID: m.Metadata.UID}
	call := simenv.Call{
		Op: OpUpdateObject, Host: s.nodeOfPod(ref), Name: q.Resource, Detail: ref.String(), Writes: !s.isDryRun,
	}
	return c.env.RunCall(ctx, call, func(*simenv.Call) error {
		it, err := c.getPod(ref, call.Host)
		if err != nil {
			return err
		}
		if m.Metadata.ResourceVersion != it.rec.Pod.Version {
			return lifecycle.Conflict.Errorf("pods %q: the object has been modified", q.Name)
		}
		changed, err := m.applyTo(*it.rec.Pod)
		if err != nil {
			return err
		}

		if !s.isDryRun && !reflect.DeepEqual(changed, *it.rec.Pod) {
			c.updatePod(it, func(p *kube.Pod) { *p = changed })
			c.runControllers()
		}
		return nil
	})
}

// applyTo returns the updated pod. It applies some of the rules of ValidatePodUpdate in Kubernetes,
// pkg/apis/core/validation.
func (m podManifest) applyTo(p kube.Pod) (kube.Pod, error) {
	if m.Spec.NodeName != p.Node || len(m.Spec.Containers) != len(p.Containers) {
		return p, lifecycle.Invalid.Errorf("Pod %q is invalid: its node and its containers cannot change", p.Name)
	}
	p.Containers = slices.Clone(p.Containers)
	for i, container := range m.Spec.Containers {
		p.Containers[i].Image = container.Image
	}

	p.Labels, p.Annotations, p.Owners = m.Metadata.Labels, m.Metadata.Annotations, nil
	for _, o := range m.Metadata.OwnerReferences {
		if o.Controller && p.ControlledBy() != nil {
			return p, lifecycle.Invalid.Errorf("Pod %q is invalid: it has more than one controller", p.Name)
		}
		p.Owners = append(p.Owners, kube.Owner(o))
	}
	return p, nil
}
