package ncn

import (
	"context"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
)

// This file keeps a confirmation from covering a loss that grew while the confirmation prompt was
// open: see Spec.ExpectedLosses.

// lossExtents maps the ID of each of a node's losses to its parts: see listedLoss.
type lossExtents = map[string][]string

// droppedItems is the loss ID for everything that a forced unlock drops.
const droppedItems = "pending items"

func extentsOf(losses []listedLoss) (all lossExtents) {
	if len(losses) == 0 {
		return nil
	}
	all = lossExtents{}
	for _, loss := range losses {
		all[loss.ID] = append([]string{}, loss.Parts...)
	}
	return all
}

// withExpectedLosses returns the spec with the losses of this preview. Losses that the spec already
// lists take precedence, because the operator may have seen only the earlier preview.
func (d *PreviewDetails) withExpectedLosses(spec Spec) Spec {
	all := map[string]lossExtents{}
	maps.Copy(all, spec.ExpectedLosses)
	for _, n := range d.Nodes {
		if len(n.extents) > 0 {
			all[n.Node] = maps.Clone(n.extents)
			maps.Copy(all[n.Node], spec.ExpectedLosses[n.Node])
		}
	}

	if len(all) > 0 && spec.Op.UsesField("expectedLosses") {
		spec.ExpectedLosses = all
	}
	return spec
}

// takeExpectedLosses moves ExpectedLosses from the spec to the batch. The job records each
// acceptance instead of that field.
func (b *batch) takeExpectedLosses() error {
	b.expectedLosses = b.spec.ExpectedLosses
	b.spec.ExpectedLosses = nil
	for _, host := range slices.Sorted(maps.Keys(b.expectedLosses)) {
		if !slices.Contains(b.spec.Hosts, host) {
			return lifecycle.Invalid.Errorf(
				"expectedLosses names %.100q, which is not in hosts; remove that entry", host)
		}
	}
	return nil
}

// checkLossesAsExpected returns ErrLossChanged if a newly accepted loss has grown since it was
// shown.
func (b batch) checkLossesAsExpected(m batchMember, current lossExtents) error {
	for _, id := range append(m.newAcceptances(b.spec.Consent[m.Host]), droppedItems) {
		shown, wasShown := b.expectedLosses[m.Host][id]
		isNew := func(part string) bool { return !slices.Contains(shown, part) }
		if wasShown && slices.ContainsFunc(current[id], isNew) {
			return lifecycle.Wrap(lifecycle.Conflict.Errorf("%.100q: %w", id, ErrLossChanged), m.Host)
		}
	}
	return nil
}

func (b batch) checkPreviewAsExpected(nodes []NodePreview) error {
	hosts := hostsOf(b.members)
	for _, n := range nodes {
		if i := slices.Index(hosts, n.Node); i >= 0 {
			if err := b.checkLossesAsExpected(b.members[i], n.extents); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s Spec) dropsPending() bool { return s.Op == OpUnlock && s.Force != "" }

// previewDroppedItems sets NodePreview.Drops.
func (b batch) previewDroppedItems(ctx context.Context, nodes []NodePreview) error {
	if !b.spec.dropsPending() {
		return nil
	}

	locks, err := b.site.listLocks(ctx)
	for i, n := range nodes {
		parts := []string{}
		for _, lock := range locks {
			if lock.Node == n.Node && lock.State != LockWaiting {
				nodes[i].Drops = &lock
				parts = slices.Concat([]string{"job " + lock.Job + " " + string(lock.State)}, lock.Actions, lock.Checks)
			}
		}
		nodes[i].extents = lossExtents{droppedItems: parts}
	}
	return err
}

func (b batch) checkPendingAsExpected(ctx context.Context) error {
	var nodes []NodePreview
	for _, host := range slices.Sorted(maps.Keys(b.expectedLosses)) {
		nodes = append(nodes, NodePreview{Node: host})
	}
	if len(nodes) == 0 {
		return nil
	}

	if err := b.previewDroppedItems(ctx, nodes); err != nil {
		return err
	}
	return b.checkPreviewAsExpected(nodes)
}
