package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// checkStartFirst tests the permissions of drain.startFirst, and the policy that limits them.
func checkStartFirst(ctx context.Context, api kube.API) error {
	const apply = "`kubectl apply -f deploy/start-first.yaml`"
	switch err := kube.CheckStartFirstPermissions(ctx, api); {
	case errors.Is(err, lifecycle.NotFound), errors.Is(err, errors.ErrUnsupported):
		return doctorWarning("the permissions could not be tested: " + formatCause(err, ""))
	case errors.Is(err, lifecycle.Denied), errors.Is(err, lifecycle.Precondition):
		return fmt.Errorf("%w. As an administrator, run %s and bind the ClusterRole lifecycle-start-first", err, apply)
	default:
		return err
	}
}

// listLentPodWarnings returns a warning for each pod that a killed drain has left behind.
func (a *app) listLentPodWarnings(ctx context.Context, s *ncn.Site) (warnings []doctorCheck) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	pods, _ := s.LentPods(ctx) // other checks read the same objects, and report the error
	for _, p := range pods {
		warnings = append(warnings, doctorCheck{
			Name: "lent pods", Node: p.Node, Status: "warning",
			Reason: p.Problem().Description + "; run `" + a.formatCommandForLentPod(p.Node, p.Job) + "`",
		})
	}
	return warnings
}

// formatCommandForLentPod returns the command that settles a lent pod. openJob may be empty.
// Continuing that job would do so too, but would also take nodes down.
func (a *app) formatCommandForLentPod(node, openJob string) string {
	if openJob != "" {
		return a.formatNcnctlCommand("cancel", openJob)
	}
	return a.formatNcnctlCommand("uncordon", node)
}
