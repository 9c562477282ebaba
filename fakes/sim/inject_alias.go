package sim

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// Alias is a fault: a second program rebuilds a node under another name of the node.
const Alias Kind = "alias"

const aliasSuffix = "-nmn"

// aliasInventory is the inventory for a process. Like SLS, it has a second name for each node:
// ncn-w001-nmn.
type aliasInventory struct{ lifecycle.Inventory }

func (a aliasInventory) Node(ctx context.Context, name string) (lifecycle.Node, error) {
	return a.Inventory.Node(ctx, strings.TrimSuffix(name, aliasSuffix))
}

// startRebuildUnderAlias starts the second program. If the program's run is refused, the program
// ends. Otherwise, the program completes its run.
func (s *simulator) startRebuildUnderAlias(f *Fault, host string) {
	id := fmt.Sprintf("alias-%d", f.Number)
	s.markFaultFired(f, "%s%s is rebuilt as run %s", host, aliasSuffix, id)
	s.startProcessWithWork(s.root, func(ctx context.Context, p *Process) error {
		for round := range maxRounds {
			status, err := lifecycle.StatusOf(ctx, p.Journal, id)
			switch {
			case errors.Is(err, lifecycle.NotFound) && round > 0, err == nil && status.State != lifecycle.StateOpen:
				return nil
			case errors.Is(err, lifecycle.NotFound):
				if plan, err := p.Site.Host(host+aliasSuffix).Plan(ctx, ncn.OpRebuild, ncn.Worker); err == nil {
					plan.ID = id
					_ = lifecycle.Run(ctx, plan, p.Options()...) // the journal has the result
				}
			case err == nil:
				_ = lifecycle.Resume(ctx, id, ncn.Planner(p.Site), p.Options()...)
			}
			if err := sleepContext(ctx, retryInterval); err != nil {
				return err
			}
		}
		return nil
	})
}
