package disruption

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle/internal/nodelist"
	"github.com/ncnkit/lifecycle/kube"
)

// Drain marks a node that a drain operation has cordoned. The node counts against the limits until
// someone uncordons it or deletes its Node object. Unlike a [Lock], a Drain does not indicate a
// failure and requires no checks.
//
// The Node object is the source of truth. The table only records which Nodes to read, so that a
// reservation does not have to list all Nodes and cannot miss a drain that finishes concurrently.
type Drain struct {
	Subject
	// HasSlot is false if the drain bypassed the limits because the node was down or degraded.
	HasSlot bool `json:"hasSlot,omitempty"`
	// WasCordoned is true if the node was already cordoned, and the drain kept that cordon.
	WasCordoned bool `json:"wasCordoned,omitempty"`
}

// Drain returns the drain of a node, or nil.
func (t Table) Drain(node string) *Drain {
	return find(t.Drains, func(d Drain) bool { return d.Node == node })
}

// RemoveEndedDrains reads each drained Node and removes the drains whose cordon is gone.
func (t *Table) RemoveEndedDrains(ctx context.Context, api kube.Nodes) error {
	var names []string
	for _, d := range t.Drains {
		names = append(names, d.Node)
	}
	nodes, err := nodelist.Named(ctx, api, names)
	if err != nil {
		return err
	}

	t.Drains = slices.DeleteFunc(t.Drains, func(d Drain) bool {
		if holder := t.Holder(d.Node); holder != nil && holder.Op == d.Op {
			return false // the drain may be about to cordon the node
		}
		node := find(nodes, func(n kube.Node) bool { return n.Name == d.Node })
		return node == nil || !d.isInEffectOn(*node)
	})
	return nil
}

func (d Drain) isInEffectOn(n kube.Node) bool {
	if d.WasCordoned {
		return n.Unschedulable
	}
	return kube.CordonedInRun(n)
}

// RecordDrain marks the node as drained. Call it after [Hold.Keep] and before cordoning the node.
// It returns the same errors as Keep.
func (h *Hold) RecordDrain(ctx context.Context, wasCordoned bool) error {
	defer h.enter()()
	return h.update(ctx, func(table *Table, r *Reservation) error {
		if err := h.checkOwnsNode(*table); err != nil {
			return err
		}
		if table.Drain(r.Node) == nil {
			hasSlot := r.Need == Capacity && !r.Degraded
			table.Drains = append(table.Drains, Drain{Subject: r.Subject, HasSlot: hasSlot, WasCordoned: wasCordoned})
		}
		return nil
	})
}
