package fakes

import (
	"cmp"
	"encoding/json"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle/kube"
)

// A kubelet renews its Lease every 10 s. The Node owns the Lease, so both are deleted together
// (Kubernetes reference, "Node Status", heartbeats).
const (
	heartbeatInterval  = 10 * time.Second
	heartbeatNamespace = "kube-node-lease"
)

// kubeletUptime is the time in which a kubelet last reported. until is zero while the kubelet runs.
type kubeletUptime struct{ from, until time.Time }

// renewHeartbeats brings the kubelets' Leases up to date before a read.
func (k *kubeState) renewHeartbeats(leases *kubeTable) {
	for _, m := range k.c.sortedMachines() {
		name := m.node.Name
		lease := leases.findItem(heartbeatNamespace, name)
		if k.nodes.findItem("", name) == nil {
			if lease != nil {
				k.removeItem(lease)
			}
			continue
		}
		up := k.uptimes[name]
		last := up.from.Add(cmp.Or(up.until, k.now()).Sub(up.from).Truncate(k.scaleByPace(heartbeatInterval)))
		spec := fmt.Sprintf(`{"holderIdentity":%q,"leaseDurationSeconds":40,"renewTime":%q}`,
			name, last.UTC().Format("2006-01-02T15:04:05.000000Z"))
		body := map[string]json.RawMessage{"spec": json.RawMessage(spec)}
		if lease == nil {
			k.addObject(leases, kube.Meta{Namespace: heartbeatNamespace, Name: name}, body)
		} else if string(lease.rec.body["spec"]) != spec {
			k.setObject(lease, func(r *kubeRecord) { r.body = body })
		}
	}
}
