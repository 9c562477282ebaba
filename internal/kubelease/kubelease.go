// Package kubelease uses the Leases of Kubernetes: as locks between processes that maintain the
// same cluster, and as the heartbeats of kubelets.
package kubelease

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// LockNamespace is the namespace of the Leases that [TryLock] creates.
const LockNamespace = "kube-system"

const (
	lockNodeAnnotation = "lifecycle.ncnkit.io/node"
	callTimeout        = 30 * time.Second // so that a server that hangs does not use up a whole wait
)

// Holder tells who holds a lock, and for which node. The zero Holder means unlocked.
type Holder struct{ Owner, Node string }

// TryLock tries once to take the named lock for h, and returns the holder afterwards: h on success,
// also if h held the lock before. A lock of another holder is not an error.
//
// The lock is a Lease in [LockNamespace]. It never expires, because a node stays down when the
// process that took it down dies. To break a lock, run kubectl -n kube-system delete lease NAME.
//
// Errors: Invalid without a name or an owner; Unknown when the answer was lost and the request may
// still take effect; Unavailable when the lock has just changed hands; and those of the API.
// Calling TryLock again is safe.
func TryLock(ctx context.Context, api kube.API, name string, h Holder) (Holder, error) {
	if h.Owner == "" {
		return Holder{}, lifecycle.Wrap(lifecycle.Invalid.Errorf("the lock's owner is empty: set one"), h.Node)
	}
	holder, _, err := readLockLease(ctx, api, name)
	if err != nil || holder.Owner != "" {
		return holder, lifecycle.Wrap(err, h.Node)
	}
	createErr := createLockLease(ctx, api, name, h)
	kind := lifecycle.KindOf(createErr)
	if createErr != nil && kind != lifecycle.Conflict && kind != lifecycle.Unknown {
		return Holder{}, lifecycle.Wrap(createErr, h.Node)
	}
	holder, _, err = readLockLease(ctx, api, name)
	switch {
	case holder.Owner != "":
	case kind == lifecycle.Unknown:
		err = createErr
	case err == nil:
		err = lifecycle.Unavailable.Errorf("lock %s has just been released: try again", name)
	}
	return holder, lifecycle.Wrap(err, h.Node)
}

// ReadHolder returns the holder of the named lock, or the zero Holder if the lock is free.
// Errors: Invalid without a name, and those of the API.
func ReadHolder(ctx context.Context, api kube.Objects, name string) (Holder, error) {
	holder, _, err := readLockLease(ctx, api, name)
	return holder, lifecycle.Wrap(err, "")
}

// Unlock releases the named lock if owner holds it, and verifies the result. Unlock changes nothing
// and returns nil if the lock is free or has another owner.
//
// Errors: Invalid without a name, Unavailable when the Lease outlives its deletion, and those of
// the API. Calling Unlock again is safe.
func Unlock(ctx context.Context, api kube.API, name, owner string) error {
	holder, uid, err := readLockLease(ctx, api, name)
	if err != nil || uid == "" || holder.Owner != owner {
		return lifecycle.Wrap(err, "")
	}
	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	deleteErr := api.DeleteObject(call, leaseQuery(LockNamespace, name), uid)
	_, current, err := readLockLease(ctx, api, name)
	if err == nil && current == uid {
		err = cmp.Or[error](deleteErr,
			lifecycle.Unavailable.Errorf("lock %s still exists after its deletion: try again", name))
	}
	return lifecycle.Wrap(err, holder.Node)
}

func createLockLease(ctx context.Context, api kube.ObjectWriter, name string, h Holder) error {
	manifest, err := json.Marshal(map[string]any{
		"apiVersion": "coordination.k8s.io/v1",
		"kind":       "Lease",
		"metadata":   map[string]any{"name": name, "annotations": map[string]string{lockNodeAnnotation: h.Node}},
		"spec":       leaseSpec{Holder: h.Owner},
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return api.CreateObject(ctx, leaseQuery(LockNamespace, name), manifest)
}

// readLockLease returns zero values if the lock is free. A Lease without a holder counts as locked.
func readLockLease(ctx context.Context, api kube.Objects, name string) (holder Holder, uid string, err error) {
	if api == nil || name == "" {
		return holder, "", lifecycle.Invalid.Errorf("a lock needs a kube.API and a name: set both")
	}
	meta, spec, err := readLease(ctx, api, LockNamespace, name)
	if lifecycle.KindOf(err) == lifecycle.NotFound {
		return holder, "", nil
	}
	if err != nil {
		return holder, "", err
	}
	return Holder{cmp.Or(spec.Holder, "an administrator"), meta.Annotations[lockNodeAnnotation]}, meta.UID, nil
}

// LastHeartbeat returns when the node's kubelet last renewed its Lease in kube-node-lease, which it
// does every 10 seconds by default (Kubernetes concepts, "Leases"). The time comes from the node's
// clock: compare it with another heartbeat, not with the time of this machine.
//
// Errors: NotFound if the node has no heartbeat, and those of the API.
func LastHeartbeat(ctx context.Context, api kube.Objects, node string) (time.Time, error) {
	_, spec, err := readLease(ctx, api, "kube-node-lease", node)
	if err == nil && spec.Renewed.IsZero() {
		err = lifecycle.NotFound.Errorf("the node's Lease was never renewed: check its kubelet")
	}
	return spec.Renewed, lifecycle.Wrap(err, node)
}

type leaseSpec struct {
	Holder  string    `json:"holderIdentity"`
	Renewed time.Time `json:"renewTime,omitzero"`
}

func leaseQuery(namespace, name string) kube.ObjectQuery {
	return kube.ObjectQuery{
		Group: "coordination.k8s.io", Version: "v1", Resource: "leases", Namespace: namespace, Name: name,
	}
}

func readLease(ctx context.Context, api kube.Objects, namespace, name string) (kube.Meta, leaseSpec, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	list, err := api.Objects(ctx, leaseQuery(namespace, name))
	if err != nil {
		return kube.Meta{}, leaseSpec{}, err
	}
	if len(list) == 0 {
		return kube.Meta{}, leaseSpec{}, fmt.Errorf("lease %s/%s: %w", namespace, name, lifecycle.NotFound)
	}
	var lease struct{ Spec leaseSpec }
	if err := json.Unmarshal(list[0].JSON, &lease); err != nil {
		return kube.Meta{}, leaseSpec{}, fmt.Errorf("cannot decode lease %s/%s: %w", namespace, name, err)
	}
	return list[0].Meta, lease.Spec, nil
}
