package ncn

import (
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

// This file decides which refusals of a preview count for [job.Preview.Err].

// MayEndWithTurn reports whether Err may come from the disruptions before the node's turn.
func (n NodePreview) MayEndWithTurn() bool {
	kind := lifecycle.KindOf(n.Err)
	mayClear := kind == lifecycle.Precondition || kind.Temporary()
	return n.WaitsFor != "" && mayClear
}

// judge is [job.Prediction].Judge. A refusal that may end with the node's turn counts only if the
// request erases, because an operator has to see the disks first.
func (f *PreviewDetails) judge(dryRun job.Status) error {
	isEarly := map[string]bool{} // the node cannot be judged before its turn
	for _, n := range f.Nodes {
		switch {
		case n.Deferred:
		case n.Err == nil: // the gates of a master or a storage node are closed while a peer is out
			isEarly[n.Node] = n.WaitsFor != "" && n.Role != lifecycle.Worker
		case !n.MayEndWithTurn():
			return n.Err
		case f.Op.Erases():
			return fmt.Errorf("%w; ask again after the disruption has ended, or its node was unlocked (%s)",
				n.Err, n.WaitsFor)
		default:
			isEarly[n.Node] = true
		}
	}
	dryRun.Hosts = slices.DeleteFunc(slices.Clone(dryRun.Hosts), func(h job.HostStatus) bool { return isEarly[h.Name] })
	return dryRun.Err()
}

// findBlocker returns why the job would wait in vain, or nil: a disruption that an operator has to
// end first, a drain that cannot finish and is not deferred, or too many deferrals.
func (f *PreviewDetails) findBlocker() error {
	for _, n := range f.Nodes {
		if n.Blocked != nil {
			return lifecycle.Wrap(n.Blocked, n.Node)
		}
		if n.stuckDrain != nil && !n.DrainBlocked {
			return lifecycle.Wrap(lifecycle.Timeout.Errorf("the job would time out: %w", n.stuckDrain), n.Node)
		}
	}
	return f.halt
}

// checkAcceptedLosses returns the error of recordAcceptedLosses. Submit refuses the whole request
// for an accepted loss that its node does not list.
func (f *PreviewDetails) checkAcceptedLosses(spec Spec) error {
	for _, n := range f.Nodes {
		for id := range spec.Consent[n.Node].Accept {
			isListed := slices.ContainsFunc(n.Losses, func(l Loss) bool { return l.ID == id })
			if n.Err != nil && !isListed && !n.UpToDate {
				return n.Err
			}
		}
	}
	return nil
}
