package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"

	"github.com/ncnkit/lifecycle"
)

// AttachedVolumes returns the sorted names of the volumes that are currently attached to the node.
// A volume is detached some time after its pod terminates. If the node goes down before then, the
// replacement pod cannot start for several minutes.
//
// Like Cluster API, AttachedVolumes reads VolumeAttachments and the Node's status.volumesAttached,
// and ignores the CSI volumes of pods that a drain leaves on the node. A volume is named after its
// PersistentVolume, if that is known. A deleted Node is not an error.
//
// Options: [WithPolicy], [SkipStrandedPods]. Errors: any error from the API; reads are not retried.
func AttachedVolumes(ctx context.Context, api API, node string, opts ...Option) ([]string, error) {
	if err := validateArgs(api, node, opts); err != nil {
		return nil, err
	}
	names, err := attachedVolumes(ctx, api, node, applyOptions(opts))
	return names, lifecycle.Wrap(err, node)
}

// decodedObject is an object's metadata with the fields that the caller needs.
type decodedObject[T any] struct {
	Meta
	body T
}

// readObjects reads objects once and decodes their JSON.
func readObjects[T any](ctx context.Context, api Objects, q ObjectQuery) ([]decodedObject[T], error) {
	objects, err := callWithTimeout(ctx, func(ctx context.Context) ([]Object, error) { return api.Objects(ctx, q) })
	if err != nil {
		return nil, err
	}

	list := make([]decodedObject[T], len(objects))
	for i, o := range objects {
		list[i].Meta = o.Meta
		if err := json.Unmarshal(o.JSON, &list[i].body); err != nil {
			return nil, fmt.Errorf("cannot decode %s %s: %w", q.Resource, o.Name, err)
		}
	}
	return list, nil
}

type volumeAttachment struct {
	Spec struct {
		NodeName string
		Source   struct{ PersistentVolumeName string }
	}
	Status struct{ Attached bool }
}

type claimRef struct{ Namespace, Name string }

type persistentVolume struct {
	Spec struct {
		ClaimRef claimRef
		CSI      struct{ Driver, VolumeHandle string }
	}
}

func attachedVolumes(ctx context.Context, api API, node string, o options) ([]string, error) {
	n, _, err := lookupNode(ctx, api, node)
	if err != nil {
		return nil, err
	}
	attached, err := readVolumeAttachments(ctx, api, node)
	if err != nil {
		return nil, err
	}
	for _, name := range n.Volumes {
		attached[name] = true
	}
	if len(attached) == 0 {
		return nil, nil
	}

	pods, err := callWithTimeout(ctx, func(ctx context.Context) (PodList, error) {
		return api.Pods(ctx, PodQuery{Node: node})
	})
	if err != nil {
		return nil, err
	}
	volumes, err := readObjects[persistentVolume](ctx, api, ObjectQuery{Version: "v1", Resource: "persistentvolumes"})
	if err != nil {
		return nil, err
	}

	staying := o.claimsOfSkippedPods(pods.Pods, n)
	for _, v := range volumes {
		spec := v.body.Spec
		// The Node's status names a volume by its CSI handle. Use the PersistentVolume's name.
		if alias := "kubernetes.io/csi/" + spec.CSI.Driver + "^" + spec.CSI.VolumeHandle; attached[alias] {
			delete(attached, alias)
			attached[v.Name] = true
		}
		if staying[spec.ClaimRef] {
			delete(attached, v.Name)
		}
	}
	return sortedKeys(attached), nil
}

func readVolumeAttachments(ctx context.Context, api Objects, node string) (map[string]bool, error) {
	q := ObjectQuery{Group: "storage.k8s.io", Version: "v1", Resource: "volumeattachments"}
	list, err := readObjects[volumeAttachment](ctx, api, q)
	if err != nil {
		return nil, err
	}

	attached := map[string]bool{}
	for _, a := range list {
		if a.body.Spec.NodeName == node && a.body.Status.Attached {
			attached[cmp.Or(a.body.Spec.Source.PersistentVolumeName, a.Name)] = true
		}
	}
	return attached, nil
}

// claimsOfSkippedPods returns the PersistentVolumeClaims of the pods that a drain leaves on the
// node. Finished pods do not count, because Kubernetes detaches their volumes.
func (o options) claimsOfSkippedPods(pods []Pod, node Node) map[claimRef]bool {
	claims := map[claimRef]bool{}
	for _, p := range pods {
		if p.IsFinished() {
			continue
		}
		behavior, _ := o.policy.forNode(node).classifyPod(p)
		if behavior == BehaviorSkip || wouldReturnAfterEviction(p, node) || o.shouldSkipStrandedPod(p, node) {
			for _, name := range p.Claims {
				claims[claimRef{p.Namespace, name}] = true
			}
		}
	}
	return claims
}
