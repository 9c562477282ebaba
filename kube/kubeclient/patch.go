package kubeclient

import (
	"context"
	"net/http"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/ncnkit/lifecycle/kube"
)

// mergePatch is a JSON merge patch (RFC 7396) for a node. A null value removes a key, and absent
// keys are left unchanged.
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

// PatchNode applies a JSON merge patch and returns the updated node. The patch replaces the whole
// taint list, so changing taints without p.Version is Invalid: it could drop a taint that someone
// else has just added. The taints' timeAdded is not preserved. The error is Conflict if the node's
// version is no longer p.Version.
func (c *client) PatchNode(ctx context.Context, name string, p kube.NodePatch) (kube.Node, error) {
	urlPath, err := nodePath(name)
	if err != nil {
		return kube.Node{}, invalidError(name, "%w", err)
	}
	if p.Taints != nil && p.Version == "" {
		return kube.Node{}, invalidError(name,
			"patching taints replaces all of them: read the node and pass its Version")
	}

	var body mergePatch
	body.Metadata.Version = p.Version
	body.Metadata.Labels = p.Labels
	body.Metadata.Annotations = p.Annotations
	body.Spec.Unschedulable = p.Unschedulable
	if p.Taints != nil {
		body.Spec.Taints = new(toAPITaints(*p.Taints))
	}

	r := request{
		host: name, action: "patch node " + name,
		method: http.MethodPatch, path: urlPath, body: body, contentType: string(types.MergePatchType),
		params: map[string]string{"fieldManager": chooseFieldManager(p)},
	}
	var n corev1.Node
	if err := c.doRequest(ctx, r, &n); err != nil {
		return kube.Node{}, err
	}
	return convertNode(n), nil
}

// chooseFieldManager returns a separate field manager for patches that do not change the cordon.
// This keeps [kube.Node.CordonedAt] stable, because managedFields has only one timestamp per
// manager: that of its last write to any field.
func chooseFieldManager(p kube.NodePatch) string {
	if p.Unschedulable == nil {
		return kube.FieldManager + "-settings"
	}
	return kube.FieldManager
}

// toAPITaints never returns nil, because a patch must encode an empty taint list as [], not null.
func toAPITaints(taints []kube.Taint) []corev1.Taint {
	out := make([]corev1.Taint, len(taints))
	for i, t := range taints {
		out[i] = corev1.Taint{Key: t.Key, Value: t.Value, Effect: corev1.TaintEffect(t.Effect)}
	}
	return out
}
