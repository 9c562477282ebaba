package ncn

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/ncn/internal/hostservice"
)

const checkInhibitors = "inhibitors"

// inhibitorsCheck returns the check that no program, such as apt, has asked logind to block a
// shutdown. Without a terminal, systemctl lets root reboot despite such a request.
func (s *Site) inhibitorsCheck() Check {
	return Check{
		Name: checkInhibitors, Waiver: Waivable, Timeout: s.Timeouts.stepTimeouts().ForServices(),
		Ops:       slices.DeleteFunc(Ops(), func(op Op) bool { return !op.has(stopsNode) }),
		OpsReason: "a drain leaves the node running",
		Run:       nothingBlocksShutdown,
		Summary:   "no program blocks a shutdown",
		Help:      "Let the program finish, then continue the job. To interrupt it, waive this check.",
	}
}

func nothingBlocksShutdown(ctx context.Context, t Task) error {
	if t.Broken {
		return nil
	}

	programs, err := hostservice.ListInhibitors(ctx, t.site.newMachine(t.Node))
	// A node that was already unreachable may need the reboot, so it passes. On any other node, the
	// error may mean that a package manager is updating sshd.
	if err != nil && t.wasReachable {
		return err
	}
	if len(programs) > 0 {
		return lifecycle.Precondition.Errorf("a shutdown is blocked by %s",
			printable.SanitizeLine(strings.Join(programs, ", "), 500))
	}
	return ctx.Err()
}
