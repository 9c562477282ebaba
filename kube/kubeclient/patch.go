package kubeclient

import (
	"context"
	"net/http"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/ncnkit/lifecycle/kube"
)

// mergePatch is a change of a node as a JSON merge patch (RFC 7396). null removes a key; absent
// keys stay unchanged.
type mergePatch struct {
	Metadata struct {
		Version     string             `json:"resourceVersion,omitempty"`
		Labels      map[string]*string `json:"labels,omitempty"`
		Annotations map[string]*string `json:"annotations,omitempty"`
	} `json:"metadata"`
	Spec struct {
		Unschedulable *bool           `json:"unschedulable,omitempty"`
		Taints        *[]corev1.Taint `json:"taints,omitempty"`
	} `json:"spec"`
}

// PatchNode changes a node by a JSON merge patch, and returns the changed node. The patch replaces
// all taints, so a change of taints without p.Version is Invalid: a taint that somebody else has
// just set could be lost. The timeAdded of taints is not kept. Conflict: the node's version is no
// longer p.Version.
func (c *client) PatchNode(ctx context.Context, name string, p kube.NodePatch) (kube.Node, error) {
	urlPath, err := nodePath(name)
	if err != nil {
		return kube.Node{}, invalidError(name, "%w", err)
	}
	if p.Taints != nil && p.Version == "" {
		return kube.Node{}, invalidError(name,
			"a change of taints replaces all of them: read the node, and give its Version")
	}

	var body mergePatch
	body.Metadata.Version, body.Metadata.Labels, body.Metadata.Annotations = p.Version, p.Labels, p.Annotations
	body.Spec.Unschedulable = p.Unschedulable
	if p.Taints != nil {
		body.Spec.Taints = new(toAPITaints(*p.Taints))
	}

	r := request{
		host: name, action: "change node " + name,
		method: http.MethodPatch, path: urlPath, body: body, contentType: string(types.MergePatchType),
		params: map[string]string{"fieldManager": chooseFieldManager(p)},
	}
	var n corev1.Node
	if err := c.doRequest(ctx, r, &n); err != nil {
		return kube.Node{}, err
	}
	return convertNode(n), nil
}

// chooseFieldManager keeps [kube.Node.CordonedAt] stable. That time comes from managedFields, which
// has one timestamp for each manager: that of its last write to any field.
func chooseFieldManager(p kube.NodePatch) string {
	if p.Unschedulable == nil {
		return kube.FieldManager + "-settings"
	}
	return kube.FieldManager
}

// toAPITaints never returns nil: in a patch, no taints are [], not null.
func toAPITaints(taints []kube.Taint) []corev1.Taint {
	out := make([]corev1.Taint, len(taints))
	for i, t := range taints {
		out[i] = corev1.Taint{Key: t.Key, Value: t.Value, Effect: corev1.TaintEffect(t.Effect)}
	}
	return out
}
