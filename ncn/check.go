package ncn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/script"
)

// Moment is what a [Check] must pass before.
type Moment string

// The moments, in their order.
const (
	// Planning is before a plan with an outage is made. Such a check is asked once, and refuses the
	// node instead of being waited for. An [Upgrade] asks it for each role before its first node.
	Planning Moment = "planning"
	// Outage is before the node is taken out of service, and before the actions of [BeforeOutage].
	Outage Moment = "outage"
	// Shutdown is after the drain, before the actions of [Drained]. The node is cordoned by then,
	// so two runs cannot count on each other's nodes.
	Shutdown Moment = "shutdown"
	// Return is before the node is uncordoned. A changed node that fails it stays cordoned.
	Return Moment = "return"
	// NextNode is after the uncordon, also of the last node. Use it for what cannot be healthy on a
	// cordoned node, such as Rook's OSDs. A failure halts the job whatever its failure budget, and
	// does not cordon the node again.
	NextNode Moment = "next-node"
)

func allMoments() []Moment { return []Moment{Planning, Outage, Shutdown, Return, NextNode} }

func (m Moment) followsOutage() bool { return m == Return || m == NextNode }

// Check is a site's own condition, which a run waits for. A check changes nothing. Register it in
// [Site.Checks]. A job records the names of its checks, and a program that lacks one does not drive
// the job. [Waive] lets a job go on without a check.
type Check struct {
	// Name is like [Action.Name]. The check's step is "check-NAME", or "settle-NAME" for NextNode.
	Name    string
	Before  Moment  // default: Return
	Applies Applies // default: Always
	// Ops and Roles limit the check, as they limit an [Action].
	Ops   []Op
	Roles []lifecycle.Role
	// Timeout limits the wait until the check passes. Default: 10 minutes, and
	// [Timeouts.Capacity] before the Shutdown.
	Timeout time.Duration

	// Run is called on the controller, every Site.PollInterval until it returns nil. The run shows
	// the error as its blocker. Set either Run or Script.
	Run func(ctx context.Context, t Task) error
	// Script passes when it ends with status 0, within 2 minutes. It has the input of a [Script].
	// For package fakes, the command is named "check.NAME".
	Script string
	// On is the node that runs Script, or [Controller]. Default: the run's node.
	On string
}

const defaultCheckTimeout = 10 * time.Minute

func (c Check) scope() scope {
	return scope{
		name: c.Name, applies: cmp.Or(c.Applies, Always), ops: c.Ops, roles: c.Roles, before: cmp.Or(c.Before, Return),
	}
}

func (c Check) validate() error {
	hasScript := strings.TrimSpace(c.Script) != ""
	switch {
	case c.Before != "" && !slices.Contains(allMoments(), c.Before):
		return lifecycle.Invalid.Errorf("unknown moment %.50q; use one of %v", c.Before, allMoments())
	case hasScript == (c.Run != nil):
		return lifecycle.Invalid.Errorf("give either a script or a function")
	case !hasScript && c.On != "":
		return lifecycle.Invalid.Errorf("a function always runs on the controller; leave On out")
	case c.Timeout < 0:
		return lifecycle.Invalid.Errorf("the timeout is %v; give a positive one", c.Timeout)
	}
	return nil
}

// ask makes the check once.
func (c Check) ask(ctx context.Context, t Task) error {
	if c.Run != nil {
		return c.Run(ctx, t)
	}
	args, err := script.FormatArgs(t.Node.Name, t.Params)
	if err != nil {
		return err
	}
	cmd := script.NewCommand("check."+c.Name, c.Script, args)
	cmd.ReadOnly = true
	out, err := machine.QueryWithTimeout(ctx, func(ctx context.Context) (lifecycle.Result, error) {
		return t.runnerOn(c.On)(ctx, cmd)
	})
	if err != nil && len(out.Stdout) > 0 {
		return fmt.Errorf("%s: %w", printable.SanitizeLine(string(out.Stdout), 500), err)
	}
	return err
}

// askAsGate is ask with the error of a closed gate.
func (c Check) askAsGate(ctx context.Context, t Task) error {
	if err := c.ask(ctx, t); err != nil {
		return lifecycle.Precondition.Errorf("the check %s fails: %s", c.Name, err.Error())
	}
	return nil
}

// checkScriptCanRun refuses, before an outage, a script that could never pass. Other failures may
// be the reason for the outage.
func (c Check) checkScriptCanRun(ctx context.Context, t Task) error {
	if c.Run != nil {
		return nil
	}
	err := c.ask(ctx, t)
	exit, hasExited := errors.AsType[*lifecycle.ExitError](err)
	isMissing := hasExited && exit.Status == script.StatusNotFound
	if isMissing || errors.Is(err, lifecycle.NotFound) || errors.Is(err, lifecycle.Invalid) {
		return lifecycle.Invalid.Errorf("the check %s cannot run; correct it, or install its program: %w", c.Name, err)
	}
	return nil
}

// waitStep returns the step that waits until the check passes.
func (c Check) waitStep(t Task, poll time.Duration) lifecycle.Step {
	timeout := cmp.Or(c.Timeout, defaultCheckTimeout)
	return lifecycle.Step{
		Effect: lifecycle.Read, Timeout: timeout + time.Minute,
		Precondition: func(ctx context.Context) error {
			if lifecycle.InDryRun(ctx) && c.Before == Outage { // shows what the run would wait for
				return c.askAsGate(ctx, t)
			}
			return nil
		},
		Do: func(ctx context.Context) error {
			return lifecycle.Wait(ctx, "the check "+c.Name, poll, timeout,
				func(ctx context.Context) (bool, string, error) {
					if err := c.ask(ctx, t); err != nil {
						return false, printable.SanitizeLine(err.Error(), 1000), nil
					}
					return true, "", nil
				})
		},
	}
}

// RebootRequired is the name of the built-in [Condition] that holds while the node has the file
// /run/reboot-required, which the packages of Debian and Ubuntu create.
const RebootRequired = "reboot-required"

// Condition tells whether a node needs a reboot or a maintenance. Register it in
// [Site.Conditions], and name it with [Spec.If]. A condition changes nothing.
type Condition struct {
	// Name is like [Action.Name]. A condition with the name [RebootRequired] replaces the built-in
	// one.
	Name string
	// Script runs on the node, for at most 2 minutes. Status 0 means that the node needs the work,
	// and status 1 that it does not. Any other result refuses the node. For package fakes, the
	// command is named "condition.NAME".
	Script string
}

func (s *Site) checkConditions() error {
	for i, c := range s.Conditions {
		isDuplicate := slices.ContainsFunc(s.Conditions[:i], func(other Condition) bool { return other.Name == c.Name })
		if !ownNamePattern.MatchString(c.Name) || isDuplicate || strings.TrimSpace(c.Script) == "" {
			return lifecycle.Invalid.Errorf("the condition %.100q: give it a script, and a name of its own with up "+
				"to 100 letters, digits, hyphens, underscores and dots", c.Name)
		}
	}
	return nil
}

// conditionCommand returns the command that asks a condition on a node, or NotFound.
func (s *Site) conditionCommand(name, node string) (lifecycle.Command, error) {
	names := []string{RebootRequired}
	for _, c := range s.Conditions {
		if c.Name == name {
			return script.NewCommand("condition."+name, c.Script, []string{node}), nil
		}
		names = append(names, c.Name)
	}
	if name == RebootRequired {
		return machine.ScriptCommand("ncn.reboot-required"), nil
	}
	return lifecycle.Command{}, lifecycle.NotFound.Errorf("the site has no condition %.100q; it has: %s", name,
		strings.Join(names, ", "))
}

// checkHasCondition returns NotFound if the site lacks the spec's condition (I19).
func (s *Site) checkHasCondition(spec Spec) error {
	if spec.If == "" {
		return nil
	}
	_, err := s.conditionCommand(spec.If, "")
	return err
}
