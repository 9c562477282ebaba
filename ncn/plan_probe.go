package ncn

import (
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/workload"
)

// planProbe keeps the check new-pods only if the plan returns the node to service, and then tests
// whether the cluster accepts the probe pod. A refusal blocks a plan that requires the probe before
// it changes the node. Otherwise it adds a warning to the preview.
func (p *planner) planProbe(ctx context.Context, draft *runbook) error {
	f := &p.facts
	hasReturned := f.Lock != nil && f.Lock.Stage == disruption.Returned && !draft.isDisruption
	needsNoProbe := hasReturned && !f.hasPendingProbe() && !p.spec.requestsCheck(checkNewPods)
	if !draft.returns || needsNoProbe {
		f.PlatformChecks = slices.DeleteFunc(f.PlatformChecks, func(c selected) bool { return isNewPods(c.Use) })
	}

	if p.spec.Waive.hasWaiver(checkNewPods) || !f.Node.Role.InKubernetes() {
		return nil
	}
	i := indexByName(f.PlatformChecks, checkNewPods)
	if i < 0 {
		return nil
	}

	// Other errors must not block the repair of a node that the API server depends on.
	refusal, _ := jobscope.ReadOnceInPreview(ctx, p.readProbeRefusal)
	if refusal != "" && p.requiresProbe(f.PlatformChecks[i].Params) {
		return p.site.newPodsCheck().failure(newUncheckedError(string(refusal)))
	}
	f.ProbeRefusal = string(refusal)
	return nil
}

// probeRefusal is why the cluster refuses probe pods, or "". It needs its own type because a
// preview caches reads by result type.
type probeRefusal string

func (p *planner) readProbeRefusal(ctx context.Context) (probeRefusal, error) {
	err := p.newProbe().CheckAllowed(ctx)
	if errors.Is(err, workload.ErrCannotProbe) {
		return probeRefusal(describeProbeRefusal(err)), nil
	}
	return "", err
}
