package ncn

import (
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
)

func (f planFacts) hasNewPodsCheck() bool { return indexByName(f.PlatformChecks, checkNewPods) >= 0 }

func (f planFacts) hasPendingProbe() bool {
	return slices.ContainsFunc(f.pendingItems(), func(item disruption.PendingItem) bool {
		return item.Name == checkNewPods
	})
}

func describeProbeRefusal(err error) string { return printable.SanitizeLine(err.Error(), 1000) }

func (p *procedure) newProbe() *workload.Probe {
	return &workload.Probe{API: p.site.Kube, Node: p.facts.Node.Name}
}

// probeStep returns the step of the check. It counts as a read, because the probe pod runs nothing
// and exists only during the step. After the uncordon, the step is needed only if the earlier one
// was postponed. A resumed run does not know that, and probes again.
func (r *runbook) probeStep(check Check, entry selected) lifecycle.Step {
	s := r.waitStep(check, entry)
	s.Do = func(ctx context.Context) error {
		if entry.Before == NextNode && r.hasProbed.Load() {
			lifecycle.SetStepMessage(ctx, "not repeated after the uncordon")
			return nil
		}
		r.hasProbed.Store(false)

		probe := r.newProbe()
		polled := check
		defer func() { _ = probe.Remove(ctx) }() // removeProbesStep tries again
		polled.Run = func(ctx context.Context, t Task) error { return r.pollProbe(ctx, t, probe) }
		return r.waitStep(polled, entry).Do(ctx)
	}
	return s
}

// pollProbe polls the probe once. It is postponed until after the uncordon in the same cases as
// daemonSetsAreBack, because the network plugin or an admission webhook may need an evicted pod.
func (r *runbook) pollProbe(ctx context.Context, t Task, probe *workload.Probe) error {
	err := t.checkResidentPods(ctx, func(ctx context.Context, _ kube.API, _ string, _ *workload.Stability) error {
		err := probe.Poll(ctx)
		if errors.Is(err, workload.ErrCannotProbe) {
			hasFailed := probe.HasFailed() || t.Params[failedParam] != nil
			err = judgeProbeRefusal(ctx, err, hasFailed, r.requiresProbe(t.Params))
		}
		r.hasProbed.Store(err == nil)
		return err
	})
	if err != nil && t.postponeForPinnedPod(ctx) {
		return nil
	}
	return err
}

// requiresProbe reports whether the node may return to service only after a probe, given the
// check's parameters. It is false for an unlock after a reboot, because the reboot would not have
// probed the node either, and a site that only reboots does not have to allow probe pods.
func (p *procedure) requiresProbe(params map[string]any) bool {
	isInherited := params[requiredParam] != nil || params[failedParam] != nil
	return p.spec.Op == OpMaintain || p.spec.requestsCheck(checkNewPods) || isInherited
}

func newUncheckedError(refusal string) error {
	return lifecycle.Precondition.Errorf(
		"cannot check that the node can start pods: %s; let the pod run in namespace %s",
		refusal, workload.ProbeNamespace)
}

// judgeProbeRefusal fails the check, or only warns if the node needs no probe and has failed none.
func judgeProbeRefusal(ctx context.Context, refusal error, hasFailed, isRequired bool) error {
	if hasFailed {
		return Permanent(lifecycle.Precondition.Errorf("%w in an earlier attempt, and cannot be checked again: %s",
			workload.ErrNotStarted, describeProbeRefusal(refusal)))
	}
	if isRequired {
		return Permanent(newUncheckedError(describeProbeRefusal(refusal)))
	}
	lifecycle.SetStepWarning(ctx, "did not check that the node can start pods: "+describeProbeRefusal(refusal))
	return nil
}

// The parameters of the pending check in a node's lock.
const (
	failedParam   = "failed"   // the node has failed the check
	requiredParam = "required" // see requiresProbe
)

// pendingItemOfCheck returns the check as the node's lock records it.
func (p *procedure) pendingItemOfCheck(ctx context.Context, c selected) disruption.PendingItem {
	hasFailedAt := func(stage CheckStage) bool {
		return errors.Is(journal.LastRecord(ctx, checkStepID(c.Name, stage)).Err(), workload.ErrNotStarted)
	}
	switch {
	case !isNewPods(c.Use):
	case slices.ContainsFunc([]CheckStage{Return, NextNode}, hasFailedAt):
		c.Params = map[string]any{failedParam: true}
	case c.Params == nil && p.requiresProbe(nil):
		c.Params = map[string]any{requiredParam: true}
	}
	return c.asPendingItem()
}

// mayLeaveProbe reports whether this run, or one whose lock it inherits, may create a probe pod.
func (r *runbook) mayLeaveProbe() bool {
	inheritsProbe := r.spec.Op.has(returnsToService) && r.facts.hasPendingProbe()
	return r.facts.hasNewPodsCheck() || inheritsProbe
}

// removeProbesStep returns the final step that removes the pod of a killed or canceled probe. A
// leftover is harmless, so the step only warns.
func (r *runbook) removeProbesStep() lifecycle.Step {
	return lifecycle.Step{
		ID: stepid.FinalProbe, Effect: lifecycle.Idempotent,
		Summary: "delete any probe pod that is left on " + r.facts.Node.Name,
		Help:    "Check Kubernetes, then continue the job. A leftover probe pod blocks nothing.",
		Do: func(ctx context.Context) error {
			if err := r.newProbe().Remove(ctx); err != nil {
				lifecycle.SetStepWarning(ctx, "a probe pod may be left in namespace "+workload.ProbeNamespace+": "+
					lifecycle.CauseText(err))
			}
			return nil
		},
	}
}
