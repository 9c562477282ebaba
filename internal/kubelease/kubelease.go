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
	renewed, err := readRenewTime(ctx, api, node)
	if err != nil {
		return renewed, lifecycle.Wrap(err, node)
	}
	if renewed.IsZero() {
		err := lifecycle.NotFound.Errorf("the node's Lease was never renewed: check its kubelet")
		return renewed, lifecycle.Wrap(err, node)
	}
	return renewed, nil
}

func readRenewTime(ctx context.Context, api kube.Objects, node string) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	list, err := api.Objects(ctx, kube.ObjectQuery{
		Group: "coordination.k8s.io", Version: "v1", Resource: "leases", Namespace: "kube-node-lease", Name: node,
	})
	if err != nil {
		return time.Time{}, err
	}
	if len(list) == 0 {
		return time.Time{}, nil
	}

	var lease struct{ Spec struct{ RenewTime time.Time } }
	if err := json.Unmarshal(list[0].JSON, &lease); err != nil {
		return time.Time{}, fmt.Errorf("cannot decode the node's Lease: %w", err)
	}
	return lease.Spec.RenewTime, nil
}
