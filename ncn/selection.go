package ncn

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// This file selects the actions and checks of a job. plan_actions.go plans them for a node, and
// runbook_actions.go and runbook_checks.go make their steps.

// scope is what actions and checks have in common. Only one of phase and before is set.
type scope struct {
	name    string
	applies Applies
	ops     []Op
	roles   []lifecycle.Role
	phase   Phase
	before  Moment
}

var ownNamePattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,99}$`)

func (s scope) validate() error {
	switch {
	case !ownNamePattern.MatchString(s.name):
		return lifecycle.Invalid.Errorf("invalid name; use up to 100 letters, digits, hyphens, underscores and dots")
	case s.applies != Always && s.applies != OnRequest:
		return lifecycle.Invalid.Errorf("it cannot apply %.50q; use %s or %s", s.applies, Always, OnRequest)
	}
	for _, op := range s.ops {
		if !s.hasPlaceIn(op) {
			return lifecycle.Invalid.Errorf("the operation %.50q has no %s; leave it out", op, s.describePlace())
		}
	}
	for _, role := range s.roles {
		if !slices.Contains(allRoles(), role) {
			return lifecycle.Invalid.Errorf("unknown role %.50q; use master, worker or storage", role)
		}
	}
	return nil
}

func (s scope) hasPlaceIn(op Op) bool {
	return slices.Contains(op.phases(), s.phase) || slices.Contains(op.moments(), s.before)
}

func (s scope) describePlace() string {
	if s.phase != "" {
		return "phase " + string(s.phase)
	}
	return "checks before " + string(s.before)
}

// fitsOp reports whether the operation, or one that it belongs to, is among the scope's.
func (s scope) fitsOp(op Op) bool {
	isListed := len(s.ops) == 0 || slices.Contains(s.ops, op) || slices.Contains(s.ops, op.partOf())
	return isListed && s.hasPlaceIn(op)
}

func (s scope) selected() selected {
	return selected{Use: Use{Name: s.name}, Phase: s.phase, Before: s.before, Roles: s.roles}
}

// Check refuses a malformed entry of [Site.Actions], [Site.Checks] or [Site.Conditions], and an
// unknown [Site.HostKeys], as Invalid. Check does no I/O. Every operation checks what it uses.
func (s *Site) Check() error { return cmp.Or(s.checkEntries(), s.HostKeys.validate()) }

// checkEntries checks the actions, checks and conditions.
func (s *Site) checkEntries() error {
	var names []string
	checkEntry := func(what string, entry scope, malformed error) error {
		err := cmp.Or(malformed, entry.validate())
		if err == nil && slices.Contains(names, entry.name) {
			err = lifecycle.Invalid.Errorf("another action or check has this name; rename one")
		}
		if err == nil && slices.Contains(waivableChecks(), entry.name) {
			err = lifecycle.Invalid.Errorf("a built-in check has this name, so one waiver would skip both; rename it")
		}
		names = append(names, entry.name)
		if err != nil {
			return lifecycle.Invalid.Errorf("the %s %.100q: %w", what, entry.name, err)
		}
		return nil
	}
	for _, entry := range slices.Concat(mapScopes(s.Platform.Actions), mapScopes(s.Platform.Checks)) {
		if entry.applies != Always || entry.phase.isOfJob() {
			return lifecycle.Invalid.Errorf("%.100q of the platform must apply always, and to a node; "+
				"else register it with the site", entry.name)
		}
	}
	for _, a := range s.allActions() {
		if err := checkEntry("action", a.scope(), a.validate()); err != nil {
			return err
		}
	}
	for _, c := range s.allChecks() {
		if err := checkEntry("check", c.scope(), c.validate()); err != nil {
			return err
		}
	}
	return s.checkConditions()
}

// selected is an action or a check of a job. Only one of Phase and Before is set.
type selected struct {
	Use
	Phase    Phase            `json:"phase,omitempty"`
	Before   Moment           `json:"before,omitempty"`
	Roles    []lifecycle.Role `json:"roles,omitempty"`
	Named    bool             `json:"named,omitempty"`    // the spec names it
	Platform bool             `json:"platform,omitempty"` // it is of Site.Platform
}

func (s selected) fitsRole(role lifecycle.Role) bool {
	return len(s.Roles) == 0 || slices.Contains(s.Roles, role)
}

func (s selected) place() string { return string(s.Phase) + string(s.Before) }

func (s selected) String() string {
	if s.Phase != "" {
		return "the action " + s.Name + " (" + string(s.Phase) + ")"
	}
	return "the check " + s.Name + " (before " + string(s.Before) + ")"
}

// selection has the actions and the checks of a job, each in the order in which they run within a
// phase. The journal keeps it as JSON.
type selection struct {
	Actions []selected `json:"actions,omitempty"`
	Checks  []selected `json:"checks,omitempty"`
	// Platform has those of Site.Platform. Each run selects them anew; every driver must have them.
	Platform []selected `json:"platform,omitempty"`
}

func (s selection) hasPhase(phase Phase) bool {
	return slices.ContainsFunc(s.Actions, func(a selected) bool { return a.Phase == phase })
}

// selectForSpec returns the actions and checks that always apply to the spec's operation, and those
// that the spec names. roles are those of the spec's nodes.
func (s *Site) selectForSpec(spec Spec, roles []lifecycle.Role) (selection, error) {
	if len(spec.Op.phases())+len(spec.Op.moments()) == 0 { // a malformed action must not block a disarm
		return selection{}, nil
	}
	if err := s.checkEntries(); err != nil {
		return selection{}, err
	}
	registered := slices.Concat(mapScopes(s.Actions), mapScopes(s.Checks))
	isMissingAndWaived := func(use Use) bool {
		isNamed := func(entry scope) bool { return entry.name == use.Name }
		return spec.Waive.hasWaiver(use.Name) && !slices.ContainsFunc(registered, isNamed)
	}
	spec.Actions = slices.DeleteFunc(slices.Clone(spec.Actions), isMissingAndWaived)
	spec.Checks = slices.DeleteFunc(slices.Clone(spec.Checks), isMissingAndWaived)
	actions, badAction := selectEntries("action", mapScopes(s.Actions), spec.Actions, spec.Op, roles)
	checks, badCheck := selectEntries("check", mapScopes(s.Checks), spec.Checks, spec.Op, roles)
	return selection{actions, checks, s.selectPlatformParts(spec.Op, roles...)}, cmp.Or(badAction, badCheck)
}

func mapScopes[T interface{ scope() scope }](entries []T) (all []scope) {
	for _, e := range entries {
		all = append(all, e.scope())
	}
	return all
}

func selectEntries(what string, registered []scope, named []Use, op Op, roles []lifecycle.Role) ([]selected, error) {
	var all []selected
	for _, s := range registered {
		if s.applies == Always && s.fitsOp(op) && slices.ContainsFunc(roles, s.selected().fitsRole) {
			all = append(all, s.selected())
		}
	}
	for _, use := range named {
		at := slices.IndexFunc(registered, func(s scope) bool { return s.name == use.Name })
		if at < 0 {
			return nil, lifecycle.Invalid.Errorf("the site has no %s %.100q; it has: %s", what, use.Name,
				cmp.Or(joinNames(registered), "none"))
		}
		entry := registered[at].selected()
		entry.Use = use
		entry.Named = true
		if !registered[at].fitsOp(op) {
			return nil, lifecycle.Invalid.Errorf("%s is not for the operation %s; leave it out", entry, op)
		}
		if !slices.ContainsFunc(roles, entry.fitsRole) && entry.Phase != Upgraded {
			return nil, lifecycle.Invalid.Errorf("%s is only for the roles %v; leave it out", entry, entry.Roles)
		}
		switch i := indexByName(all, use.Name); {
		case i < 0:
			all = append(all, entry)
		case all[i].Named:
			return nil, lifecycle.Invalid.Errorf("%s is named twice; name it once", entry)
		default:
			all[i] = entry
		}
	}
	return all, nil
}

func joinNames(scopes []scope) string {
	var names []string
	for _, s := range scopes {
		names = append(names, s.name)
	}
	return strings.Join(names, ", ")
}

func indexByName(all []selected, name string) int {
	return slices.IndexFunc(all, func(s selected) bool { return s.Name == name })
}

// findAction returns the site's action with the name and the phase of a recorded one.
func (s *Site) findAction(recorded selected) (Action, bool) {
	for _, a := range s.allActions() {
		if a.Name == recorded.Name && a.Phase == recorded.Phase && a.validate() == nil {
			return a, true
		}
	}
	return Action{}, false
}

// findCheck returns the site's check with the name and the moment of a recorded one.
func (s *Site) findCheck(recorded selected) (Check, bool) {
	for _, c := range s.allChecks() {
		if c.Name == recorded.Name && c.scope().before == recorded.Before && c.validate() == nil {
			return c, true
		}
	}
	return Check{}, false
}

// checkHasAll returns NotFound unless the site has each action and check that is not waived (I19).
func (s *Site) checkHasAll(recorded selection, waivers Waivers) error {
	var missing, names []string
	for _, entry := range slices.Concat(recorded.Actions, recorded.Checks, recorded.Platform) {
		_, isAction := s.findAction(entry)
		_, isCheck := s.findCheck(entry)
		if !isAction && !isCheck && !waivers.hasWaiver(entry.Name) {
			missing = append(missing, entry.String())
			names = append(names, entry.Name)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	return lifecycle.NotFound.Errorf("this program lacks %s; continue the job with the program that submitted it, "+
		"or without them once it is canceled (waiver: %s)", strings.Join(missing, " and "), strings.Join(names, ", "))
}

// askChecksOnce asks those of the checks that are for the node and the moment.
func (s *Site) askChecksOnce(ctx context.Context, checks []selected, moment Moment, node lifecycle.Node, t Task) error {
	for _, c := range checks {
		if c.Before != moment || !c.fitsRole(node.Role) || s.isWaived(c.Name) {
			continue
		}
		check, ok := s.findCheck(c)
		if !ok {
			return s.checkHasAll(selection{Checks: []selected{c}}, nil)
		}
		t.Name, t.Params = c.Name, c.Params
		t.Node, t.Host, t.site = node, s.Host(node.Name), s
		if err := check.askAsGate(ctx, t); err != nil {
			return err
		}
	}
	return nil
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

// appendMissing returns a new list.
func appendMissing(all, more []selected) []selected {
	all = slices.Clone(all)
	for _, s := range more {
		if indexByName(all, s.Name) < 0 {
			all = append(all, s)
		}
	}
	return all
}

// fitsOp reports whether the site has an action or a check of that name for the operation.
func (s *Site) fitsOp(name string, op Op) bool {
	return slices.ContainsFunc(slices.Concat(mapScopes(s.Actions), mapScopes(s.Checks)), func(entry scope) bool {
		return entry.name == name && entry.fitsOp(op)
	})
}
