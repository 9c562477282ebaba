package ncn

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle/job"
)

// adviseRequest returns the advice for the first refusal that needs an operator's decision. The
// advised requests also accept the losses of each other node that needs no further decision.
func (b batch) adviseRequest(ctx context.Context, nodes []NodePreview) (all []job.Advice) {
	var first *ConsentError
	var others PreviewDetails
	for _, n := range nodes {
		switch refusal, needsConsent := errors.AsType[*ConsentError](n.Err); {
		case errors.Is(n.Err, ErrBootRisksOSDs):
			all = append(all, b.adviseForcedPowerOn(ctx, n.Node))
		case errors.Is(n.Err, errNeedsForce):
			all = append(all, b.adviseForcedPowerSwitch(n.Node))
		case !needsConsent:
		case first == nil:
			first = refusal
		case !refusal.hasQuestion():
			others.Nodes = append(others.Nodes, n)
		}
	}
	if first == nil {
		return all
	}

	all = append(all, b.adviseLosslessOption(ctx, first)...)
	if first.NeedsAccessRepair() {
		return all
	}

	for i, option := range listConsentOptions(first, b.spec.Consent[first.Node]) {
		spec := b.spec
		reason := describeConsentOption(first, option)
		spec.Consent = maps.Clone(spec.Consent)
		spec.addConsent(first.Node, option)
		if len(others.Nodes) > 0 {
			spec = others.AcceptLosses(spec, reasonPlaceholder)
			reason = fmt.Sprintf("%s: %s; also accepts the listed losses of other nodes", first.Node, reason)
		}
		spec = (&PreviewDetails{Nodes: nodes}).withExpectedLosses(spec)

		advice := job.SubmitAdvice(spec, first.Node, reason)
		advice.Alternative = i > 0 || givesUpData(first, option) || len(others.Nodes) > 0
		all = append(all, advice)
	}
	return all
}

func (b batch) adviseLosslessOption(ctx context.Context, refusal *ConsentError) []job.Advice {
	switch unreachable := refusal.Unreachable; {
	case unreachable != nil:
		return []job.Advice{b.adviseRevival(ctx, b.readPowerState(ctx, refusal.Node), *unreachable)}
	case slices.Contains(refusal.Losses, riskToOSDs()):
		return []job.Advice{b.adviseForcedPowerOn(ctx, refusal.Node)}
	}
	return nil
}
