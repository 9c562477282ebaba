package ncn

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// NodeCommand is a site's own command for each node that is rebuilt, rebooted or maintained: see
// [Site.BeforeNode]. A command that does not end with status 0 fails the run. After an interruption
// the command runs again, so a second execution must be harmless.
type NodeCommand struct {
	// Name consists of lower-case letters, digits and hyphens. The step is "before-NAME" or
	// "after-NAME", and the command's name for fakes is "site.NAME".
	Name string
	// Script is run by sh. The variable NODE has the name of the node that the run is about. The
	// journal does not keep the script.
	Script string
	// On is the node that runs the script, such as ncn-m001. Default: the node itself. A node that
	// does not answer runs no command before its own rebuild.
	On string
	// Roles are the roles of the nodes that get the command. Default: all roles.
	Roles []lifecycle.Role
	// Timeout limits the wait for the command, and does not kill the script. Default: 10 minutes.
	Timeout time.Duration
}

// Check refuses a malformed command as Invalid, without I/O.
func (c NodeCommand) Check() error {
	switch {
	case !suiteNamePattern.MatchString(c.Name):
		return lifecycle.Invalid.Errorf("%.100q is not the name of a command; use a-z, 0-9 and hyphens", c.Name)
	case strings.TrimSpace(c.Script) == "":
		return lifecycle.Invalid.Errorf("the command %s has no script; give one", c.Name)
	case c.Timeout < 0:
		return lifecycle.Invalid.Errorf("the command %s has the timeout %v; give a positive one", c.Name, c.Timeout)
	}
	for _, role := range c.Roles {
		if !slices.Contains(allRoles(), role) {
			return lifecycle.Invalid.Errorf("the command %s has the unknown role %.50q; use master, worker or storage",
				c.Name, role)
		}
	}
	return nil
}

func (c NodeCommand) appliesToRole(role lifecycle.Role) bool {
	return len(c.Roles) == 0 || slices.Contains(c.Roles, role)
}

// CommandNames are the names of the site's commands that a plan has.
type CommandNames struct {
	Before []string `json:"before,omitempty"`
	After  []string `json:"after,omitempty"`
}

// selectSiteCommands records the commands for the node, so that a resumed run has the same steps.
func (r *factReader) selectSiteCommands(ctx context.Context) error {
	before, badBefore := validCommandNamesForRole(ctx, r.site, r.site.BeforeNode, r.facts.Node.Role)
	after, badAfter := validCommandNamesForRole(ctx, r.site, r.site.AfterNode, r.facts.Node.Role)
	r.facts.Commands = CommandNames{before, after}
	return cmp.Or(badBefore, badAfter)
}

func validCommandNamesForRole(
	ctx context.Context, s *Site, commands []NodeCommand, role lifecycle.Role,
) (names []string, err error) {
	for _, c := range commands {
		if err := c.Check(); err != nil {
			return nil, err
		}
		if !c.appliesToRole(role) {
			continue
		}
		if slices.Contains(names, c.Name) {
			return nil, lifecycle.Invalid.Errorf("the site has two commands named %s; rename one", c.Name)
		}
		if c.On != "" {
			if _, err := s.findNode(ctx, c.On); err != nil {
				return nil, lifecycle.KindOf(err).Errorf("the command %s cannot run on %.100q: %w", c.Name, c.On, err)
			}
		}
		names = append(names, c.Name)
	}
	return names, nil
}

// checkCommandHostsReachable refuses to take a node out of service while a host that must run a
// command afterwards does not answer.
func checkCommandHostsReachable(ctx context.Context, s *Site, f Facts) error {
	if f.Boot == "" || f.HalfBuilt { // never delay the repair of a broken node
		return nil
	}
	for _, c := range s.AfterNode {
		if c.On == "" || !c.appliesToRole(f.Node.Role) {
			continue
		}
		on, err := s.findNode(ctx, c.On)
		if err == nil {
			_, err = s.newMachine(on).ReadVerifiedIdentity(ctx)
		}
		if err != nil {
			return cmp.Or(ctx.Err(), lifecycle.Precondition.Errorf(
				"the command %s could not run afterwards (%s); bring %s back first", c.Name, err.Error(), c.On))
		}
	}
	return nil
}

// siteCommandSteps returns a step for each name. when is "before" or "after".
func (p *planner) siteCommandSteps(when string, names []string, commands []NodeCommand) (steps []lifecycle.Step) {
	node := p.facts.Node
	for _, name := range names {
		var c NodeCommand
		at := slices.IndexFunc(commands, func(c NodeCommand) bool {
			return c.Name == name && c.appliesToRole(node.Role)
		})
		if at >= 0 {
			c = commands[at]
		}
		steps = append(steps, lifecycle.Step{
			ID: when + "-" + name, Effect: lifecycle.Idempotent, Timeout: c.Timeout,
			Summary: "run the site's command " + name + " for " + node.Name,
			Help:    "Check the command in the site's settings. The reason has its output.",
			Do: func(ctx context.Context) error {
				if at < 0 {
					return lifecycle.Invalid.Errorf("the site no longer has the command %s; add it again", name)
				}
				on, err := p.site.findNode(ctx, cmp.Or(c.On, node.Name))
				if err != nil {
					return err
				}
				if when == "before" && on.Name == node.Name && p.facts.Boot == "" {
					lifecycle.SetStepMessage(ctx, "skipped: the node did not answer at planning")
					return nil
				}
				_, err = p.site.newMachine(on).RunWithLeaseCheck(ctx, lifecycle.Command{
					Name: "site." + c.Name, Script: "IFS= read -r NODE\nexport NODE\n" + c.Script,
					Args: []string{node.Name},
				})
				return err
			},
		})
	}
	return steps
}
