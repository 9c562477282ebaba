package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/workload"
)

// This file has the check new-pods. Without a reboot, a node with a broken container runtime stays
// ready and keeps its running pods, so only a new pod reveals the fault. plan_probe.go decides
// whether a plan has the check, and runbook_probe.go has its steps.

const checkNewPods = "new-pods"

// newPodsCheck returns the check's entry in the table. Its Run passes, because standalone gates
// such as [CheckHealthy] must create no pod. In a run, probeStep replaces it.
func (s *Site) newPodsCheck() Check {
	return Check{
		Name: checkNewPods, Roles: []lifecycle.Role{lifecycle.Master, lifecycle.Worker}, Waiver: Waivable,
		Ops: []Op{OpMaintain, OpUnlock}, OpsReason: "reboots and rebuilds can request it",
		Timeout: s.Timeouts.stepTimeouts().ForServices() + s.minReady(),
		Run:     func(context.Context, Task) error { return nil },
		Summary: "the node can start a new pod",
		Help: "Find the cause with kubectl -n " + workload.ProbeNamespace + " get events. " +
			"Repair the node's container runtime or network plugin, then continue the job.",
	}
}

func (s Spec) requestsNewPods() bool { return slices.ContainsFunc(s.Checks, isNewPods) }

func isNewPods(use Use) bool { return use.Name == checkNewPods }

// checkMayRequestNewPods returns an error unless the operation returns a master or worker to
// service.
func checkMayRequestNewPods(op Op, roles ...lifecycle.Role) error {
	switch {
	case !op.has(returnsToService):
		return lifecycle.Invalid.Errorf("the check %s is not for the operation %s; omit it", checkNewPods, op)
	case !slices.Contains(roles, lifecycle.Master) && !slices.Contains(roles, lifecycle.Worker):
		return lifecycle.Invalid.Errorf("the check %s is only for masters and workers; omit it", checkNewPods)
	}
	return nil
}
