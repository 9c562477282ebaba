package kubemodel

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

// renewNodeLeases brings the kubelets' Leases up to date before a read of one, or of all.
func (c *Cluster) renewNodeLeases(leases *table, only string) {
	machines := c.sortedMachines
	if m := c.machines[only]; m != nil {
		machines = []*machine{m}
	}

	for _, m := range machines {
		name := m.Node.Name
		lease := leases.findItem(heartbeatNamespace, name)
		if c.nodes.findItem("", name) == nil || c.awaitsKubelet(name) {
			if lease != nil {
				c.removeItem(lease)
			}
			continue
		}

		up := c.uptimes[name]
		uptime := cmp.Or(up.until, c.now()).Sub(up.from)
		last := up.from.Add(uptime.Truncate(c.scaleByPace(heartbeatInterval)))
		spec := fmt.Sprintf(`{"holderIdentity":%q,"leaseDurationSeconds":40,"renewTime":%q}`,
			name, last.UTC().Format("2006-01-02T15:04:05.000000Z"))
		body := map[string]json.RawMessage{"spec": json.RawMessage(spec)}

		if lease == nil {
			c.addObject(leases, kube.Meta{Namespace: heartbeatNamespace, Name: name}, body)
		} else if string(lease.rec.body["spec"]) != spec {
			c.updateObject(lease, func(r *record) { r.body = body })
		}
	}
}
