package kube

import (
	"context"
	"encoding/json"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
)

// CheckStartFirstPermissions returns nil if the client may lend pods for [Policy].StartFirst, and
// admission control keeps it from using that permission to change a pod's image. The second part is
// not required of an administrator. It sends server-side dry runs, and changes nothing.
//
// Errors: Denied (a pod cannot be lent), Precondition (an image can be changed), NotFound (no
// Deployment has a pod to try), [errors.ErrUnsupported] (a webhook allows no dry run), Unavailable.
func CheckStartFirstPermissions(ctx context.Context, api API) error {
	o := newOptions(ctx, nil, shortTimeout)
	ctx, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	return lifecycle.Wrap(retryChange(ctx, o, func() error { return dryRunLending(ctx, api) }), "")
}

func dryRunLending(ctx context.Context, api API) error {
	pod, deployment, err := findPodOfDeployment(ctx, api)
	if err != nil {
		return err
	}
	if _, err := api.Objects(ctx, queryForOwner(pod.Namespace, deployment)); err != nil {
		return err
	}
	q := queryForPod(pod.Ref())
	found, err := api.Objects(ctx, q)
	if err != nil {
		return err
	}
	lent, err := withController(found[0], deployment, formatLentBy(*pod.ControlledBy()))
	if err != nil {
		return err
	}

	err = api.DryRun().UpdateObject(ctx, q, lent)
	if isRefusal(err) {
		return lifecycle.Denied.Errorf("dry run of lending pod %s: %s", pod.Ref(), err.Error())
	}
	if err != nil {
		return err
	}

	tampered, err := withOtherImage(lent)
	if err != nil {
		return err
	}
	err = api.DryRun().UpdateObject(ctx, q, tampered)
	if isRefusal(err) {
		return nil
	}
	if err != nil {
		return err
	}
	return checkIsAdministrator(ctx, api)
}

// isRefusal includes Invalid, which is the default status of a ValidatingAdmissionPolicy.
func isRefusal(err error) bool {
	kind := lifecycle.KindOf(err)
	return (kind == lifecycle.Denied || kind == lifecycle.Invalid) && !errors.Is(err, errors.ErrUnsupported)
}

func findPodOfDeployment(ctx context.Context, api API) (Pod, Owner, error) {
	list, err := api.Pods(ctx, PodQuery{Phase: Running})
	if err != nil {
		return Pod{}, Owner{}, err
	}
	isUnfit := func(p Pod) bool { return !isAppsKind(p.ControlledBy(), "ReplicaSet") || !p.Deleting.IsZero() }
	for _, pod := range slices.DeleteFunc(slices.Clone(list.Pods), isUnfit) {
		sets, err := api.Objects(ctx, queryForOwner(pod.Namespace, *pod.ControlledBy()))
		if err != nil {
			return Pod{}, Owner{}, err
		}
		if owner := sets[0].ControlledBy(); isAppsKind(owner, "Deployment") {
			return pod, *owner, nil
		}
	}
	return Pod{}, Owner{}, lifecycle.NotFound.Errorf("no Deployment has a running pod to try")
}

// withOtherImage keeps the image's registry, so that a policy on registries does not object.
func withOtherImage(manifest json.RawMessage) (json.RawMessage, error) {
	var pod, spec map[string]json.RawMessage
	var containers []map[string]any
	err := errors.Join(json.Unmarshal(manifest, &pod), json.Unmarshal(pod["spec"], &spec),
		json.Unmarshal(spec["containers"], &containers))
	if err != nil || len(containers) == 0 {
		return nil, lifecycle.Internal.Errorf("the pod's manifest has no containers")
	}

	image, _ := containers[0]["image"].(string)
	containers[0]["image"] = image + "-other"
	spec["containers"], _ = json.Marshal(containers) // the values were read from JSON
	pod["spec"], _ = json.Marshal(spec)
	return json.Marshal(pod)
}

// checkIsAdministrator returns nil if the client may create pods in kube-system, and so can run any
// image anyway. The API server rejects a pod without containers after it has authorized the
// request, but before a quota or a policy could deny it.
func checkIsAdministrator(ctx context.Context, api API) error {
	q := ObjectQuery{Version: "v1", Resource: "pods", Namespace: "kube-system", Name: "lifecycle"}
	const pod = `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "lifecycle"}}`
	switch err := api.DryRun().CreateObject(ctx, q, json.RawMessage(pod)); lifecycle.KindOf(err) {
	case lifecycle.Invalid:
		return nil
	case lifecycle.Denied:
		return lifecycle.Precondition.Errorf("no admission policy keeps this account from changing a pod's image")
	default:
		return err
	}
}
