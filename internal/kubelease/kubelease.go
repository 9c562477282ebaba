// Package kubelease reads the heartbeats of kubelets.
package kubelease

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

const callTimeout = 30 * time.Second // so that a server that hangs does not use up a whole wait

// LastHeartbeat returns when the node's kubelet last renewed its Lease in kube-node-lease, which it
// does every 10 seconds by default (Kubernetes concepts, "Leases"). The time comes from the node's
// clock: compare it with another heartbeat, not with the time of this machine.
//
// Errors: NotFound if the node has no heartbeat, and those of the API.
func LastHeartbeat(ctx context.Context, api kube.Objects, node string) (time.Time, error) {
	spec, err := readLease(ctx, api, "kube-node-lease", node)
	if err == nil && spec.Renewed.IsZero() {
		err = lifecycle.NotFound.Errorf("the node's Lease was never renewed: check its kubelet")
	}
	return spec.Renewed, lifecycle.Wrap(err, node)
}

type leaseSpec struct {
	Renewed time.Time `json:"renewTime,omitzero"`
}

func leaseQuery(namespace, name string) kube.ObjectQuery {
	return kube.ObjectQuery{
		Group: "coordination.k8s.io", Version: "v1", Resource: "leases", Namespace: namespace, Name: name,
	}
}

func readLease(ctx context.Context, api kube.Objects, namespace, name string) (leaseSpec, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	list, err := api.Objects(ctx, leaseQuery(namespace, name))
	if err != nil {
		return leaseSpec{}, err
	}
	if len(list) == 0 {
		return leaseSpec{}, fmt.Errorf("lease %s/%s: %w", namespace, name, lifecycle.NotFound)
	}
	var lease struct{ Spec leaseSpec }
	if err := json.Unmarshal(list[0].JSON, &lease); err != nil {
		return leaseSpec{}, fmt.Errorf("cannot decode lease %s/%s: %w", namespace, name, err)
	}
	return lease.Spec, nil
}
