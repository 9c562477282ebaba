package sim

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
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

// startRebuildUnderAlias starts the second program. If the program's job is refused, the program
// ends. Otherwise, the program completes its job.
func (s *simulator) startRebuildUnderAlias(f *Fault, host string) {
	id := fmt.Sprintf("alias-%d", f.Number)
	s.markFaultFired(f, "%s%s is rebuilt as job %s", host, aliasSuffix, id)

	s.startProcessWithWork(s.root, func(ctx context.Context, p *Process) error {
		spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: []string{host + aliasSuffix}, Role: ncn.AnyRole}
		_, err := p.newJobService().Submit(ctx, spec, job.WithID(id))
		if errors.Is(err, lifecycle.Conflict) {
			return nil
		}
		return p.runJob(ctx, id, spec, neverContinue)
	})
}
