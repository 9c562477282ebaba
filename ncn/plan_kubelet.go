package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
)

// checkRunnerFitsOp refuses an operation that must work without the node's kubelet, if the runner
// depends on it. Such a runner cannot tell a dead kubelet from a dead machine, and never reaches a
// system that has not joined the cluster.
func (s *boundSite) checkRunnerFitsOp(ctx context.Context, op Op, node lifecycle.Node) error {
	disrupts := op.servicesNode()
	switch {
	case op == OpUnlock, op == OpDisarm: // They clean up after jobs that had another runner.
		return nil
	case !op.isOneOf(OpReboot, OpMaintain, OpDrain, OpUncordon, OpValidate):
		return s.refuseIfThroughKubelet(ctx, "the operation "+string(op))
	case !node.Role.InKubernetes():
		return s.refuseIfThroughKubelet(ctx, "a "+string(node.Role)+" node")
	case disrupts && s.Power != nil && node.BMC != "":
		return s.refuseIfThroughKubelet(ctx, "a node with a BMC")
	case disrupts && !s.bootMethodOf(op, node).NoInstaller: // The next boot may erase the node.
		return s.refuseIfThroughKubelet(ctx, "a site with an installer")
	}
	return nil
}

// refuseIfThroughKubelet returns an error about subject if the runner depends on the kubelet.
func (s *boundSite) refuseIfThroughKubelet(ctx context.Context, subject string) error {
	if s.runsThroughKubelet(ctx) {
		return lifecycle.Precondition.Errorf("%s needs access to the machine without its kubelet, but this site "+
			"runs commands through pods; use a site that logs in to its nodes", subject)
	}
	return nil
}
