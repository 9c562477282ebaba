package ncn

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// platformFacts are the actions and checks of Site.Platform in one run. The journal keeps them as
// JSON.
type platformFacts struct {
	PlatformActions []plannedAction `json:"platformActions,omitempty"`
	PlatformChecks  []selected      `json:"platformChecks,omitempty"`
}

// selectPlatformParts returns the platform's actions and checks for an operation on some roles.
func (s *Site) selectPlatformParts(op Op, roles ...lifecycle.Role) (parts []selected) {
	for _, entry := range slices.Concat(mapScopes(s.Platform.Actions), mapScopes(s.Platform.Checks)) {
		part := entry.selected()
		part.Platform = true
		if entry.fitsOp(op) && slices.ContainsFunc(roles, part.fitsRole) {
			parts = append(parts, part)
		}
	}
	return parts
}

// planPlatformParts plans the platform's actions and checks for the phases and moments of a plan.
func (p *planner) planPlatformParts(ctx context.Context, places []string) error {
	if p.spec.Force != "" {
		return nil
	}
	var parts []selected
	for _, op := range p.scopeOps() {
		parts = appendMissing(parts, p.site.selectPlatformParts(op, p.facts.Node.Role))
	}
	for _, part := range parts {
		if !slices.Contains(places, part.place()) || p.isLeftToLaterVerb(part) {
			continue
		}
		if part.Phase == "" {
			p.facts.PlatformChecks = append(p.facts.PlatformChecks, part)
			continue
		}
		planned, err := p.planAction(ctx, part, false)
		if err != nil {
			return err
		}
		planned.Complete, planned.Done = false, nil
		if planned.LeftOut != notNeededReason {
			p.facts.PlatformActions = append(p.facts.PlatformActions, planned)
		}
	}
	return nil
}

// isLeftToLaterVerb reports whether post-rebuild-kube runs the action, instead of this plan.
func (p *planner) isLeftToLaterVerb(part selected) bool {
	action, _ := p.site.findAction(part)
	isFirstOfTwoVerbs := p.spec.Op == OpPostRebuild && p.facts.Node.Role != lifecycle.Storage
	return isFirstOfTwoVerbs && !slices.Contains(action.Ops, OpPostRebuild)
}

// allActions returns the actions of the run, those of the platform first.
func (f planFacts) allActions() []plannedAction { return slices.Concat(f.PlatformActions, f.Actions) }

// hasJoinAction reports whether a new installation registers in Kubernetes only by an action.
func (f planFacts) hasJoinAction() bool {
	return slices.ContainsFunc(f.allActions(), func(a plannedAction) bool { return a.Phase == Join && a.LeftOut == "" })
}

// allChecks is like allActions.
func (f planFacts) allChecks() []selected { return slices.Concat(f.PlatformChecks, f.Checks) }

// selection returns what a program needs to run the plan.
func (f planFacts) selection() selection {
	s := selection{Checks: f.allChecks()}
	for _, a := range f.allActions() {
		if a.LeftOut == "" {
			s.Actions = append(s.Actions, a.selected)
		}
	}
	return s
}

// describeNotNeeded returns plannedAction.LeftOut for an error that wraps NotNeeded.
func describeNotNeeded(err error) string {
	if why := strings.TrimPrefix(err.Error(), NotNeeded.Error()+": "); why != NotNeeded.Error() {
		return notNeededReason + ": " + why
	}
	return notNeededReason
}

// readNote sets planFacts.Note. A node that a rebuild has left half built has lost what the last
// note describes.
func (p *planner) readNote(ctx context.Context) (err error) {
	f, r := &p.facts, p.reader
	if p.site.Platform.Note == nil {
		return nil
	}
	f.Note = nil
	isDead := f.Unreachable && f.InstallerErases
	if isDead || r.isKubeLost || r.files.IsRebuildUnfinished() || r.inspected.Wiped != "" {
		f.Note = r.files.Last.Note
	}
	f.Note, err = p.site.Platform.Note(ctx, p.newTask(selected{}))
	r.hasReadNote = err == nil
	return err
}
