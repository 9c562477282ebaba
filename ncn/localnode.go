package ncn

import (
	"context"
	"os"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// SelfTargetError is the refusal to turn off or erase the node that this program runs on.
type SelfTargetError struct{ Node string }

// Error names the node.
func (e *SelfTargetError) Error() string {
	return "this program runs on " + e.Node + " itself: run it on another node"
}

// CheckNotLocal refuses an operation that would turn off or erase [Site.LocalNode], because its run
// could not finish. The error is a Precondition with a [SelfTargetError]. node is a name of the
// inventory; domains are ignored. CheckNotLocal does no I/O.
//
// A verb is refused with this error, and so is each change of a run that is resumed on its own
// node. A job does its other nodes first, and then stops open with this error.
func (s *Site) CheckNotLocal(op Op, node string) error {
	if !op.takesOutAndReturnsNode() && !op.isOneOf(OpWipe, OpPowerOff, OpPowerCycle) {
		return nil
	}
	local := s.LocalNode
	if local == "" {
		local, _ = os.Hostname()
	}
	local, _, _ = strings.Cut(local, ".")
	if short, _, _ := strings.Cut(node, "."); !strings.EqualFold(local, short) {
		return nil
	}
	return lifecycle.Precondition.Errorf("%w", &SelfTargetError{node})
}

// checkNotLocalNode refuses the node that this program runs on. A job may plan that node, for
// forecasts and dry runs.
func (r *factReader) checkNotLocalNode(context.Context) error {
	if r.inJob {
		return nil
	}
	return r.site.CheckNotLocal(r.spec.Op, r.facts.Node.Name)
}

// jumpRunner is a runner that reaches nodes through other machines, as package sshrun can.
type jumpRunner interface {
	JumpHostBootIDs(ctx context.Context) []string
}

// checkNotJumpHost refuses to erase a jump host, because no node could be reached afterwards. Boot
// IDs are compared, because a jump host has another name and address on the site's network.
func (r *factReader) checkNotJumpHost(ctx context.Context) error {
	bootID := r.facts.Boot
	runner, jumps := r.runner.(jumpRunner)
	if jumps && bootID != "" && slices.Contains(runner.JumpHostBootIDs(ctx), bootID) {
		return lifecycle.Precondition.Errorf("the node is the SSH jump host, so its rebuild could not be finished; " +
			"use another jump host")
	}
	return ctx.Err()
}

// blockChangesToLocalNode makes every mutating step of a plan for the local node fail. The plan may
// have been made on another node. Its Finally steps still run, for example to disarm the node.
func (p *planner) blockChangesToLocalNode(plan *lifecycle.Plan) {
	refusal := p.site.CheckNotLocal(p.spec.Op, plan.Target)
	if refusal == nil {
		return
	}
	for i, s := range plan.Steps {
		if s.Effect == lifecycle.Read {
			continue
		}
		plan.Steps[i].Precondition = func(ctx context.Context) error {
			switch {
			case !lifecycle.InDryRun(ctx):
				return refusal
			case s.Precondition != nil:
				return s.Precondition(ctx)
			}
			return nil
		}
	}
}
