package crus

import (
	"context"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
)

// shortestBoot is the minimum time that a server is assumed to need for a reboot.
const shortestBoot = 5 * time.Minute

// Check verifies that the transports of s can upgrade nodes and returns warnings about the
// workload manager's settings. It changes nothing and ignores the Spec. Every new session runs the
// same check.
//
// Check returns [lifecycle.Precondition] if the user is not allowed to change nodes, or if a
// setting would make a reboot fail or be unsafe.
func Check(ctx context.Context, s Session) (warnings []string, err error) {
	if s.WLM == nil || s.Boot == nil {
		return nil, lifecycle.Invalid.Errorf("the session has no %s: set it", s.missingTransportName())
	}
	warnings, err = s.checkWLM(ctx)
	return warnings, lifecycle.Wrap(err, "")
}

func (s Session) checkWLM(ctx context.Context) (warnings []string, err error) {
	settings, err := s.WLM.Settings(ctx)
	switch {
	case err != nil:
		return nil, err
	case !settings.MayChangeNodes:
		return nil, lifecycle.Precondition.Errorf(
			"the user who runs scontrol may not change nodes: use root, SlurmUser, or AdminLevel=Administrator")
	case !s.Boot.Traits().UsesWLM:
		return nil, nil
	case !settings.CanReboot:
		return nil, lifecycle.Precondition.Errorf(
			"slurm.conf has no RebootProgram, which scontrol reboot needs: set one",
		)
	case settings.RebootTimeout == 0 || settings.RebootTimeout >= shortestBoot:
		return nil, nil
	}

	problem := fmt.Sprintf("ResumeTimeout in slurm.conf is only %.0f s", settings.RebootTimeout.Seconds())
	advice := fmt.Sprintf("raise it above the node boot time, and to at least %.0f", shortestBoot.Seconds())
	if settings.ResumesBootedNodes { // Slurm 22.05 removes the drain at the timeout
		return nil, lifecycle.Precondition.Errorf(
			"%s, so with ReturnToService=2 a slower node could take jobs before its checks: %s", problem, advice)
	}
	return []string{problem + ", so Slurm sets a slower node down until the upgrade resumes it: " + advice}, nil
}
