package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
)

// This file has the optional methods of Site.Inventory, which sitefile's inventory for Ansible has.

// groupLister is an inventory that has groups of its own, which may overlap.
type groupLister interface {
	Groups(ctx context.Context) (members map[string][]string, err error)
}

// resumeChecker is an inventory without which the node in a recorded plan cannot be reached.
type resumeChecker interface {
	CheckCanResume(ctx context.Context, planned lifecycle.Node) error
}

// checkInventoryAllowsResume keeps an interrupted run open if it would only fail to reach its node.
// planned is zero for the run of a job's phase.
func (s *boundSite) checkInventoryAllowsResume(ctx context.Context, planned lifecycle.Node) error {
	inventory, ok := s.Inventory.(resumeChecker)
	if !ok || planned.Name == "" {
		return nil
	}
	return inventory.CheckCanResume(ctx, planned)
}
