package ncn

import (
	"context"
	"slices"
	"strings"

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

func (s *boundSite) runsThroughKubelet(ctx context.Context) bool {
	ended, cancel := context.WithCancel(ctx)
	cancel() // Otherwise a runner would query its jump hosts, and wait for any that is down.

	return s.Exec != nil && slices.Contains(s.Exec.JumpHostBootIDs(ended), lifecycle.ThroughKubelet)
}

// checkRunnerFitsPatch refuses [Patch] through pods where SELinux enforces. A command keeps the
// container's domain there, in which the scripts of packages can fail halfway through an update.
func (s *boundSite) checkRunnerFitsPatch(ctx context.Context, host string) error {
	if !s.runsThroughKubelet(ctx) {
		return nil
	}

	out, err := s.host(host).Exec(ctx, lifecycle.Command{
		Name: "ncn.selinux", ReadOnly: true,
		Script: "if [ -e /sys/fs/selinux/enforce ]; then cat /sys/fs/selinux/enforce; else echo 0; fi",
	})
	if err != nil {
		return err
	}
	if strings.TrimSpace(string(out.Stdout)) != "0" {
		return lifecycle.Precondition.Errorf("SELinux is enforcing, so packages cannot be updated safely through " +
			"pods; use a site that logs in to its nodes, or define the action patch yourself")
	}
	return nil
}
