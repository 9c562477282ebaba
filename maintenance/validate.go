package maintenance

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// checkSession validates a session. It does no I/O.
func (c Config) checkSession(session Session) error {
	invalid := lifecycle.Invalid.Errorf
	_, registered := c.Workflows[session.Workflow]
	switch {
	case session.Hosts == nil:
		return invalid("hosts is missing: list the hosts, or specify an empty list for all workers")
	case session.State != StateWaiting:
		return invalid("state is %.40q: must be %s", session.State, StateWaiting)
	case session.StartAt.IsZero():
		return invalid("maintenance_at is missing: specify the time at which the session starts")
	case session.Workflow != defaultWorkflow && !registered:
		return invalid("there is no workflow %.40q: use %q", session.Workflow, defaultWorkflow)
	}

	return cmp.Or(c.checkActions(session), c.checkWorkflow(session.Workflow), c.validateDownloadURLs(session.Download))
}

// checkActions verifies that each plug-in exists, has the right type, and is named only once.
func (c Config) checkActions(session Session) error {
	invalid := lifecycle.Invalid.Errorf
	for i, a := range session.Actions {
		action, known := c.findAction(a.Plugin)
		same := func(b Action) bool { return b.Plugin == a.Plugin && b.Type == a.Type }
		switch {
		case !known && !c.allowsArchivePlugin(session, a.Plugin):
			return invalid("there is no plug-in %.40q; known plug-ins: %s", a.Plugin, c.listPlugins())
		case a.Type != ActionPre && a.Type != ActionHost && a.Type != ActionPost:
			return invalid("the action %s has the type %.40q: must be pre, host or post", a.Plugin, a.Type)
		case known && a.Type != typeOfPhase(action.Phase):
			return invalid("the plug-in %s runs in the phase %s: its type must be %s, not %s", a.Plugin, action.Phase,
				typeOfPhase(action.Phase), a.Type)
		case slices.ContainsFunc(session.Actions[:i], same):
			return invalid("the plug-in %s is named twice for the type %s: remove the duplicate", a.Plugin, a.Type)
		}
	}
	return nil
}

func (c Config) listPlugins() string {
	var names []string
	for _, a := range c.Site.Actions {
		names = append(names, a.Name)
	}
	slices.Sort(names)
	return cmp.Or(strings.Join(names, ", "), "none")
}

// checkWorkflow verifies that the workflow takes each host out of service and returns it to
// service.
func (c Config) checkWorkflow(name string) error {
	spec, isRegistered := c.Workflows[name]
	switch {
	case !isRegistered:
		return nil
	case !slices.Contains([]ncn.Op{ncn.OpMaintain, ncn.OpReboot, ncn.OpRebuild}, spec.Op):
		return lifecycle.Invalid.Errorf("the workflow %s has the operation %q; use maintain, reboot or rebuild",
			name, spec.Op)
	case len(spec.Hosts) > 0 || !reflect.ValueOf(spec.Policy).IsZero():
		return lifecycle.Invalid.Errorf("the workflow %s has hosts or a policy; remove them and set MaxConcurrent",
			name)
	}
	return nil
}

// resolveNodesOrAllWorkers returns the named nodes, or all workers for an empty list.
func (c Config) resolveNodesOrAllWorkers(ctx context.Context, names []string) ([]lifecycle.Node, error) {
	if len(names) == 0 {
		return c.listWorkers(ctx)
	}

	var nodes []lifecycle.Node
	seen := map[string]string{}
	for _, name := range names {
		n, err := c.findNode(ctx, name)
		if err != nil {
			return nil, err
		}
		if n.Role == lifecycle.Storage {
			return nil, lifecycle.Invalid.Errorf(
				"%s is a storage node, which cannot be drained; name workers and masters", n.Name)
		}
		if other, isDuplicate := seen[n.Name]; isDuplicate {
			return nil, lifecycle.Invalid.Errorf("%s and %s are the same node; remove the duplicate", other, name)
		}
		seen[n.Name] = name
		nodes = append(nodes, n)
	}
	return nodes, nil
}

// listWorkers returns all workers, or all standalone hosts at a site without Kubernetes.
func (c Config) listWorkers(ctx context.Context) ([]lifecycle.Node, error) {
	nodes, err := c.Site.Inventory.Nodes(ctx)
	if err != nil {
		return nil, err
	}

	role := lifecycle.Worker
	if c.Site.LockFile != "" {
		role = lifecycle.Standalone
	}
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(n lifecycle.Node) bool { return n.Role != role })
	if len(nodes) == 0 {
		return nil, lifecycle.Precondition.Errorf("the inventory has no workers; name the nodes")
	}
	return nodes, nil
}

// findNode looks up a host by its exact name. It does not try a shortened name, because a host in
// another cluster can have the same first DNS label as one of ours.
func (c Config) findNode(ctx context.Context, name string) (lifecycle.Node, error) {
	if lifecycle.CheckName(name) != nil {
		return lifecycle.Node{}, lifecycle.Invalid.Errorf(
			"%.100q is not the name of a host: must be a DNS name such as ncn-w001", name)
	}
	return c.Site.Inventory.Node(ctx, name)
}
