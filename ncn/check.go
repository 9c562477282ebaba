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
	"github.com/ncnkit/lifecycle/internal/guard"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/script"
)

// Moment is what a [Check] must pass before.
type Moment string

// The moments, in their order.
const (
	// Planning is before a plan with a disruption is made. Such a check is asked once, and refuses
	// the node instead of being waited for. An [Upgrade] asks it for each role before its first
	// node. [SetBootParameters] asks only the checks whose Ops name it.
	Planning Moment = "planning"
	// Disruption is before the node is taken out of service, and before the actions of
	// [BeforeDisruption].
	Disruption Moment = "disruption"
	// Shutdown is after the drain, before the actions of [Drained]. The node is cordoned by then,
	// so two runs cannot count on each other's nodes.
	Shutdown Moment = "shutdown"
	// Return is before the node is uncordoned. A changed node that fails it stays cordoned.
	Return Moment = "return"
	// NextNode is after the uncordon, also of the last node. Use it for what cannot be healthy on a
	// cordoned node, such as Rook's OSDs. A failure halts the job whatever its failure budget, and
	// cordons the node again only if it is [Unfit].
	NextNode Moment = "next-node"
)

func allMoments() []Moment { return []Moment{Planning, Disruption, Shutdown, Return, NextNode} }

func (m Moment) followsDisruption() bool { return m == Return || m == NextNode }

// Check is a condition that a run waits for. A check changes nothing. The built-in checks, those of
// [Platform].Checks and those of [Site.Checks] form one table, in this order, except that the
// node's own health comes last. docs/actions.md shows that table. A job records the names of its
// checks, and a program that is missing one does not run the job.
type Check struct {
	// Name is like [Action.Name]. The check's step is "check-NAME", or "settle-NAME" for NextNode.
	Name    string
	Before  Moment  // default: Return
	Applies Applies // default: Always
	// Ops and Roles limit the check, as they limit an [Action].
	Ops   []Op
	Roles []lifecycle.Role
	// OpsReason tells why the other operations need no such check. A check of a [Platform] that has
	// Ops requires a reason.
	OpsReason string
	// ClusterWide means that a failure before a disruption is no fault of the node, and ends the
	// job. Default: the node is deferred; see [Kind].
	ClusterWide bool
	// Waiver tells whether [Waive] can name the check.
	Waiver WaiverRule
	// Timeout limits the wait until the check passes, and its single response at planning, in a dry
	// run and between waves. Default: 10 minutes, and [Timeouts.Capacity] before the Shutdown.
	Timeout time.Duration
	// Summary completes "wait until", as in "the node has no alerts". Help tells an operator what
	// to do after a failure. Both are optional.
	Summary, Help string

	// Run is called on the controller, every Site.PollInterval until it returns nil. The run shows
	// the error as its blocker. See also [Permanent] and [Unfit]. Set either Run or Script.
	Run func(ctx context.Context, t Task) error
	// Script passes when it ends with status 0, within 2 minutes. It has the input of a [Script].
	// For package fakes, the command is named "check.NAME".
	Script string
	// On is the node that runs Script, or [Controller]. Default: the run's node.
	On string
}

// CheckError is the failure of a [Check]. Its message names the waiver, if the check has one.
type CheckError struct {
	Check    string `json:"check"`              // the name
	Waivable bool   `json:"waivable,omitempty"` // [Waive] can name the check
	Err      error  `json:"-"`
}

// ErrorType implements [lifecycle.DurableError].
func (*CheckError) ErrorType() string { return "ncn.CheckError" }

func (e *CheckError) Error() string {
	if e.Waivable {
		return withWaiverName(e.Err, e.Check).Error()
	}
	return fmt.Sprint(e.Err)
}

// Unwrap returns Err.
func (e *CheckError) Unwrap() error { return e.Err }

// Permanent marks the error of a [Check] that waiting cannot cure, so that the run fails at once.
// Permanent returns nil for nil.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return permanentError{err}
}

type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// Unfit marks the error of a [Check] as a fault of the node itself. If a run ends with that
// response of a check before [NextNode], the run cordons the node again. Unfit returns nil for nil.
func Unfit(err error) error {
	if err == nil {
		return nil
	}
	return &unfitError{err}
}

type unfitError struct {
	Err error `json:"-"`
}

func (*unfitError) ErrorType() string { return "ncn.unfitError" }
func (e *unfitError) Error() string   { return fmt.Sprint(e.Err) }
func (e *unfitError) Unwrap() error   { return e.Err }

func isUnfit(err error) bool { return errors.As(err, new(*unfitError)) }

func (c Check) timeoutAt(s *Site) time.Duration {
	if c.Before == Shutdown {
		return cmp.Or(c.Timeout, s.Timeouts.stepTimeouts().ForCapacity())
	}
	return cmp.Or(c.Timeout, 10*time.Minute)
}

// checkStepID returns "" for the moment Planning, which has no steps.
func checkStepID(name string, moment Moment) string {
	switch moment {
	case Planning:
		return ""
	case NextNode:
		return stepid.SettlePrefix + name
	default:
		return stepid.CheckPrefix + name
	}
}

func (c Check) failure(err error) error {
	return &CheckError{Check: c.Name, Waivable: c.Waiver == Waivable, Err: err}
}

func (c Check) scope() scope {
	return scope{
		name: c.Name, applies: cmp.Or(c.Applies, Always), ops: c.Ops, roles: c.Roles, before: cmp.Or(c.Before, Return),
		waiver: c.Waiver,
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
func (c Check) runOnce(ctx context.Context, t Task) error {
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

// askAsGate makes the check once, within its timeout. The error is Precondition, unless the check
// returned no result.
func (c Check) askAsGate(ctx context.Context, t Task) error {
	within, cancel := context.WithTimeout(ctx, c.timeoutAt(t.site))
	defer cancel()
	err := guard.Call("the check", func() error { return c.runOnce(within, t) })
	switch kind := lifecycle.KindOf(err); {
	case err == nil, ctx.Err() != nil:
		return err
	case kind.Temporary(), kind == lifecycle.Denied, kind == lifecycle.Invalid:
		return c.failure(kind.Errorf("the check %s returned no result: %w", c.Name, err))
	}
	return c.failure(lifecycle.Precondition.Errorf("the check %s fails: %w", c.Name, err))
}

// checkScriptCanRun refuses, before a disruption, a script that could never pass. Other failures
// may be the reason for the disruption.
func (c Check) checkScriptCanRun(ctx context.Context, t Task) error {
	if c.Run != nil {
		return nil
	}
	err := c.runOnce(ctx, t)
	exit, hasExited := errors.AsType[*lifecycle.ExitError](err)
	isMissing := hasExited && exit.Status == script.StatusNotFound
	if isMissing || errors.Is(err, lifecycle.NotFound) || errors.Is(err, lifecycle.Invalid) {
		return lifecycle.Invalid.Errorf("the check %s cannot run; correct it, or install its program: %w", c.Name, err)
	}
	return nil
}

// wait asks the check until it passes.
func (c Check) wait(ctx context.Context, t Task) error {
	t.InRun, t.waitingSince = true, time.Now()
	var last error
	err := lifecycle.Wait(ctx, "the check "+c.Name, t.site.pollInterval(), c.timeoutAt(t.site),
		func(ctx context.Context) (isOver bool, why string, _ error) {
			failure := c.runOnce(ctx, t)
			wasInterrupted := ctx.Err() != nil || errors.Is(failure, lifecycle.Canceled)
			if failure == nil {
				last = nil
				return true, "", nil
			}
			if !wasInterrupted || isUnfit(failure) {
				last = failure
			}
			if !wasInterrupted && errors.As(failure, new(permanentError)) {
				return true, "", nil
			}
			return false, printable.SanitizeLine(failure.Error(), 1000), nil
		})

	isCanceled := errors.Is(err, lifecycle.Canceled)
	switch {
	case err == nil:
		err = last
	case last != nil:
		err = fmt.Errorf("%w%.0w", err, last) // the wait's message quotes the last response already
	}
	if err == nil || isCanceled {
		return err
	}
	return c.failure(err)
}
