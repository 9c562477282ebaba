package maintenance

import (
	"cmp"
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// typeOfPhase returns the Fenix action type for a phase.
func typeOfPhase(phase ncn.Phase) string {
	switch phase {
	case ncn.BeforeJob:
		return ActionPre
	case ncn.AfterJob:
		return ActionPost
	default:
		return ActionHost
	}
}

// phaseOfType returns the phase of a plug-in from an archive.
func phaseOfType(kind string) ncn.Phase {
	switch kind {
	case ActionPre:
		return ncn.BeforeJob
	case ActionPost:
		return ncn.AfterJob
	default:
		return ncn.Drained
	}
}

// findAction returns the site's action that a session names as a plug-in.
func (c Config) findAction(plugin string) (ncn.Action, bool) {
	i := slices.IndexFunc(c.Site.Actions, func(a ncn.Action) bool { return a.Name == plugin })
	if i < 0 {
		return ncn.Action{}, false
	}
	return c.Site.Actions[i], true
}

// toSpec translates a session whose hosts are the given nodes.
func (c Config) toSpec(session Session, nodes []lifecycle.Node) ncn.Spec {
	spec, isRegistered := c.Workflows[session.Workflow]
	if !isRegistered {
		spec = ncn.Spec{Op: ncn.OpMaintain}
	}
	spec.Hosts = session.Hosts
	spec.Policy.NotBefore = session.StartAt.Time
	if !slices.ContainsFunc(nodes, func(n lifecycle.Node) bool { return n.Role == lifecycle.Master }) {
		spec.Policy.MaxConcurrent = c.MaxConcurrent
	}

	spec.Actions = slices.Clone(spec.Actions)
	for _, kind := range []string{ActionPre, ActionHost, ActionPost} {
		for _, a := range session.actionsOfType(kind) {
			use := ncn.Use{Name: a.Plugin, Params: a.Metadata}
			if _, isKnown := c.findAction(a.Plugin); !isKnown {
				use.Name = a.nameInArchive()
			}
			spec.Actions = append(spec.Actions, use)
		}
	}
	return spec
}

// translateSession validates a session, replaces its hosts with their inventory names, and
// translates it to an ncn.Spec.
func (c Config) translateSession(ctx context.Context, session *Session) (facts sessionFacts, err error) {
	if c.Site == nil || c.Site.Inventory == nil {
		return facts, errNoSite()
	}
	if err := cmp.Or(c.Site.Check(), c.checkSession(*session)); err != nil {
		return facts, err
	}

	nodes, err := c.resolveNodesOrAllWorkers(ctx, session.Hosts)
	if err != nil {
		return facts, err
	}

	session.Hosts = nil
	role := c.Workflows[session.Workflow].Role
	for _, n := range nodes {
		if role != "" && role != ncn.AnyRole && role != n.Role {
			return facts, lifecycle.Invalid.Errorf(
				"%s is a %s, but the workflow %s is for the role %s; remove the node from the session",
				n.Name, n.Role, session.Workflow, role)
		}
		session.Hosts = append(session.Hosts, n.Name)
	}

	facts.Spec = c.toSpec(*session, nodes)
	return facts, nil
}
