package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
)

// readConsentToErase returns the consent that still holds. It returns an error if the job must not
// erase the node again.
func (p *planner) readConsentToErase(ctx context.Context) (Consent, error) {
	if err := p.evidence().checkNotRebuiltByOtherJob(); err != nil {
		return Consent{}, err
	}
	if err := p.readConsent(ctx); err != nil {
		return Consent{}, err
	}
	return p.spec.consent(), p.evidence().checkNotInstalledByThisJob()
}

// readConsent must precede the reads that depend on consent. A missing decision does not stop those
// reads, so that a single refusal can list all decisions.
func (p *planner) readConsent(ctx context.Context) (err error) {
	f := &p.facts
	t := p.target()
	needsConsent := t.needsUnreachableConsent(ctx)
	usesConsent := f.rebuildsUnreachable() && p.spec.consent().Unreachable
	isIntactUntilBoot := f.InstallerErases && !f.Finishes
	if usesConsent || isIntactUntilBoot {
		f.Service, err = p.site.readServiceMark(ctx, f.Node)
		if err != nil {
			return err
		}
	}
	if usesConsent {
		p.mayHaveRun, err = t.mayHaveRunSince(ctx, p.member.unreachableBasis, f.Service)
		if err != nil {
			return err
		}
	}

	verdict := p.evidence().judgeConsent()
	p.spec.setConsent(verdict.holds)
	p.open.Expired = append(p.open.Expired, verdict.expired...)
	if needsConsent && !verdict.holds.Unreachable {
		p.open.Unreachable = t.newUnreachableQuestion()
		p.open.Err = p.loginErr
	}

	switch {
	case verdict.isChoiceOvertaken:
		return lifecycle.Precondition.Errorf(
			"%w, and may have saved newer files than the chosen ones; skip the node, or submit a new job for it",
			&erasedMeanwhileError{job: p.permit.Job})
	case verdict.isChoiceForUnreachableNode:
		p.open.Backup = t.newRecoveredNodeQuestion(ctx, p.spec)
	}
	return nil
}

// settleConsent stores the node's losses and the consent that still holds. It returns an error
// unless that consent is complete. readErr is the error that ended the reads early, or nil.
func (p *planner) settleConsent(readErr error) error {
	e := p.evidence()
	losses, verdict := e.reviewLosses()
	p.facts.Losses = losses
	p.spec.setConsent(verdict.holds)
	return e.checkConsent(losses, verdict, readErr)
}
