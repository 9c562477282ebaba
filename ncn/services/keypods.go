package services

import (
	"context"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// WaitForKeyPods waits until the etcd and speaker pods on a node have started: see [CheckKeyPods].
// The deadline is 15 minutes, or [WithTimeout]. Errors: Invalid (nil api, bad name), Timeout (names
// the pods that have not started), and the errors of api.
func WaitForKeyPods(ctx context.Context, api kube.API, node string, opts ...Option) error {
	const op = "services.WaitForKeyPods"
	if err := checkAPIAndNodeName(op, api == nil, node); err != nil {
		return err
	}
	return lifecycle.Wrap(waitForEtcdAndSpeakerPods(ctx, api, node, newOptions(opts)), op, node)
}

func waitForEtcdAndSpeakerPods(ctx context.Context, api kube.Pods, node string, o options) error {
	return waitUntil(ctx, o, "the etcd and speaker pods on "+node,
		"see kubectl get pods -A -o wide --field-selector spec.nodeName="+node,
		func(ctx context.Context) (bool, string, error) { return checkEtcdAndSpeakerPods(ctx, api, node) })
}

// CheckKeyPods reports whether all pods on a node with "etcd" or "speaker" in their names are ready
// or have succeeded, and why not. A node without such pods passes. Errors: Invalid (nil api, bad
// name), and the errors of api.
func CheckKeyPods(ctx context.Context, api kube.API, node string) (ok bool, why string, err error) {
	const op = "services.CheckKeyPods"
	if err := checkAPIAndNodeName(op, api == nil, node); err != nil {
		return false, "", err
	}
	ok, why, err = checkEtcdAndSpeakerPods(ctx, api, node)
	return ok, why, lifecycle.Wrap(err, op, node)
}

func checkEtcdAndSpeakerPods(ctx context.Context, api kube.Pods, node string) (ok bool, why string, err error) {
	list, err := api.Pods(ctx, kube.PodQuery{Node: node})
	if err != nil {
		return false, "", err
	}
	var bad []string
	for _, p := range list.Pods {
		key := strings.Contains(p.Name, "etcd") || strings.Contains(p.Name, "speaker")
		if !key || p.Phase == kube.Succeeded {
			continue
		}
		if ok, why := isPodServing(p); !ok {
			bad = append(bad, why)
		}
	}
	return len(bad) == 0, joinReasons(bad), nil
}

// isPodServing reports whether a pod runs, is ready, and is not being deleted. why names the pod.
func isPodServing(p kube.Pod) (ok bool, why string) {
	name := p.Ref().String()
	if p.Node != "" {
		name += " on " + p.Node
	}
	switch {
	case !p.Deleting.IsZero():
		return false, name + " is being deleted"
	case p.Phase != kube.Running:
		return false, fmt.Sprintf("%s is %s", name, p.Phase)
	}
	if ok, why := p.Ready(); !ok {
		return false, name + " is not ready: " + strings.TrimSpace(why)
	}
	return true, ""
}

func checkAPIAndNodeName(op string, missing bool, node string) error {
	if err := checkKubeAPINotNil(op, missing); err != nil {
		return err
	}
	return lifecycle.WrapOp(lifecycle.CheckName(node), op)
}

func checkKubeAPINotNil(op string, missing bool) error {
	if missing {
		return lifecycle.OpErrorf(lifecycle.Invalid, op,
			"the Kubernetes API is nil; give one, such as kubeclient.New(…)")
	}
	return nil
}
