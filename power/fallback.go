package power

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/ncnkit/lifecycle"
)

const (
	maxPreferences    = 4096             // pairs of BMC and operation
	preferenceTTL     = 10 * time.Minute // after that, the preferred Controller is tried again
	bootRewriteWindow = time.Minute      // a boot override that is written again within this time was not kept
)

// attempt is one failed call of a Controller by a chain.
type attempt struct {
	controller string // its type, such as "redfish.Controller"; numbered if several have that type
	err        error
}

// chain is the Controller of [Fallback].
type chain struct {
	controllers []Controller
	names       []string

	mu          sync.Mutex
	preferences map[operationKey]preference
}

var _ Controller = (*chain)(nil)

// Fallback returns a Controller that tries the given ones in order until one succeeds:
//
//	ctl := power.Fallback(redfish.New(…), ipmi.New(…))
//
// The next Controller is tried when one does not support the operation (Invalid), cannot reach the
// BMC (Unavailable) or is not authenticated (Unauthenticated). Any other refusal is final:
// Precondition, Conflict, Denied and NotFound. An untrusted certificate is Denied, so that an
// attacker cannot force the use of a weaker protocol.
//
// When the outcome of a command is Unknown, the state is read first. If the command took effect,
// the call succeeds. If not, and the command is safe to repeat (on, off, a boot override), the next
// Controller is tried; otherwise the error is Unknown. Each attempt has an equal share of the time
// until the context's deadline.
//
// For each BMC and operation, the next call starts with the Controller that succeeded last, for up
// to ten minutes. A boot override is read through the Controller that wrote it. When the same
// override is written again within a minute, as [SetBoot] does when the BMC did not keep it, the
// next Controller is tried first.
//
// An error names every attempt, and wraps each attempt's error. Its kind is the first of these that
// applies: Unknown, if any attempt has an unknown outcome; the kind of the final refusal;
// Unavailable, if a retry may help; Unauthenticated or Invalid. Without a Controller, or with a nil
// one, every call returns Invalid. The Controller is safe for concurrent use.
func Fallback(controllers ...Controller) Controller {
	c := &chain{controllers: slices.Clone(controllers), preferences: make(map[operationKey]preference)}
	count := map[string]int{}
	for _, ctl := range controllers {
		count[controllerTypeName(ctl)]++
	}

	for i, ctl := range controllers {
		name := controllerTypeName(ctl)
		if count[name] > 1 {
			name = fmt.Sprintf("%s %d", name, i+1)
		}
		c.names = append(c.names, name)
	}
	return c
}

func controllerTypeName(ctl Controller) string {
	return strings.TrimPrefix(fmt.Sprintf("%T", ctl), "*")
}

// State implements [Controller].
func (c *chain) State(ctx context.Context, bmc BMC) (state State, err error) {
	err = c.read(ctx, "State", bmc, func(ctx context.Context, ctl Controller) (err error) {
		state, err = ctl.State(ctx, bmc)
		return err
	})
	return state, err
}

// BootOverride implements [Controller].
func (c *chain) BootOverride(ctx context.Context, bmc BMC) (kept Boot, err error) {
	err = c.read(ctx, "Boot", bmc, func(ctx context.Context, ctl Controller) (err error) {
		kept, err = ctl.BootOverride(ctx, bmc)
		return err
	})
	return kept, err
}

// CheckWritePermitted implements [Controller], and asks the Controllers in the order in which a
// write would try them.
func (c *chain) CheckWritePermitted(ctx context.Context, bmc BMC) (err error) {
	if err = c.validate(bmc); err != nil {
		return err
	}

	for _, ctl := range c.controllers {
		err = ctl.CheckWritePermitted(ctx, bmc)
		if !isTransportSpecific(err) {
			return err
		}
	}
	return err
}

// Do implements [Controller].
func (c *chain) Do(ctx context.Context, bmc BMC, a Action) error {
	send := func(ctx context.Context, ctl Controller) error { return ctl.Do(ctx, bmc, a) }
	checkOutcome := func(ctx context.Context) writeOutcome {
		target, isVerifiable := map[Action]State{ActionOn: On, ActionOff: Off}[a]
		if !isVerifiable {
			return outcomeUnknown
		}
		state, err := c.State(ctx, bmc)
		return toWriteOutcome(state == target, err)
	}
	return c.tryControllers(ctx, string(a), bmc, send, checkOutcome)
}

// SetBoot implements [Controller].
func (c *chain) SetBoot(ctx context.Context, bmc BMC, b Boot) error {
	c.switchControllerOnBootRewrite(bmc, b)

	send := func(ctx context.Context, ctl Controller) error { return ctl.SetBoot(ctx, bmc, b) }
	checkOutcome := func(ctx context.Context) writeOutcome {
		kept, err := c.BootOverride(ctx, bmc)
		return toWriteOutcome(kept.Matches(b), err)
	}
	return c.tryControllers(ctx, "SetBoot", bmc, send, checkOutcome)
}

// writeOutcome is the result of the check after a write with an unknown outcome.
type writeOutcome int

const (
	outcomeUnknown    writeOutcome = iota // the check gave no response
	outcomeNotApplied                     // the write has not taken effect, or not yet
	outcomeApplied
)

func toWriteOutcome(reached bool, err error) writeOutcome {
	switch {
	case err != nil:
		return outcomeUnknown
	case reached:
		return outcomeApplied
	}
	return outcomeNotApplied
}

// read calls the controllers one by one, for an operation that changes nothing.
func (c *chain) read(ctx context.Context, op string, bmc BMC, call func(context.Context, Controller) error) error {
	return c.tryControllers(ctx, op, bmc, call, nil)
}

// tryControllers calls the controllers one by one. For a write, checkOutcome finds out whether the
// write took effect; for a read, it is nil.
func (c *chain) tryControllers(
	ctx context.Context, op string, bmc BMC, call func(context.Context, Controller) error,
	checkOutcome func(context.Context) writeOutcome,
) error {
	if err := c.validate(bmc); err != nil {
		return err
	}

	isWrite := checkOutcome != nil
	var attempts []attempt
	order := c.controllerOrder(bmc, op)
	for n, i := range order {
		if ctx.Err() != nil && n > 0 {
			break
		}

		attemptCtx, cancel := splitDeadline(ctx, len(order)-n)
		err := call(attemptCtx, c.controllers[i])
		cancel()
		if err == nil {
			c.rememberWorkingController(bmc, op, i)
			return nil
		}

		attempts = append(attempts, attempt{c.names[i], err})
		isInDoubt := isWrite && mayHaveTakenEffect(err)
		if isInDoubt {
			switch checkOutcome(ctx) {
			case outcomeApplied:
				c.rememberWorkingController(bmc, op, i)
				return nil
			case outcomeUnknown:
				return joinAttemptErrors(bmc, attempts, isWrite)
			}
		}
		if !isInDoubt && !shouldTryNextController(ctx, err, isWrite) {
			break
		}
	}
	return joinAttemptErrors(bmc, attempts, isWrite)
}

// mayHaveTakenEffect reports whether the outcome of a failed write has to be checked.
func mayHaveTakenEffect(err error) bool {
	return !errorProvesNoEffect(err) && lifecycle.KindOf(err) != lifecycle.Canceled
}

// isTransportSpecific reports whether err is a refusal that another Controller might not get.
func isTransportSpecific(err error) bool {
	kind := lifecycle.KindOf(err)
	return kind == lifecycle.Invalid || kind == lifecycle.Unavailable || kind == lifecycle.Unauthenticated
}

func (c *chain) validate(bmc BMC) error {
	if len(c.controllers) == 0 {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("power.Fallback needs a Controller: pass one"), bmc.String())
	}
	for i, ctl := range c.controllers {
		if ctl == nil {
			return lifecycle.Wrap(lifecycle.Invalid.Errorf("Controller %d of power.Fallback is nil", i+1), bmc.String())
		}
	}
	return nil
}

// shouldTryNextController reports whether another Controller may succeed.
func shouldTryNextController(ctx context.Context, err error, isWrite bool) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Timeout, lifecycle.Canceled: // only the attempt's share of the time may have run out
		return !isWrite && ctx.Err() == nil
	}
	return isTransportSpecific(err)
}

// splitDeadline limits an attempt to its share of the remaining time.
func splitDeadline(ctx context.Context, parts int) (context.Context, context.CancelFunc) {
	end, ok := ctx.Deadline()
	if !ok || parts < 2 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, time.Until(end)/time.Duration(parts))
}

// joinAttemptErrors returns the error for all attempts.
func joinAttemptErrors(bmc BMC, attempts []attempt, isWrite bool) error {
	all := &multierror.Error{ErrorFormat: func([]error) string {
		var messages []string
		for _, a := range attempts {
			messages = append(messages, fmt.Sprintf("%s: %v", a.controller, a.err))
		}
		return strings.Join(messages, "; ")
	}}
	for _, a := range attempts {
		all.Errors = append(all.Errors, a.err)
	}

	kind := combinedErrorKind(attempts, isWrite)
	return &lifecycle.Error{Host: bmc.String(), Kind: kind, Err: all}
}

// combinedErrorKind returns the kind of the error for all attempts.
func combinedErrorKind(attempts []attempt, isWrite bool) lifecycle.Kind {
	seen := map[lifecycle.Kind]bool{}
	for _, a := range attempts {
		if isWrite && mayHaveTakenEffect(a.err) {
			return lifecycle.Unknown
		}
		seen[lifecycle.KindOf(a.err)] = true
	}

	if last := attempts[len(attempts)-1].err; !isTransportSpecific(last) {
		return lifecycle.KindOf(last)
	}
	for _, kind := range []lifecycle.Kind{lifecycle.Unavailable, lifecycle.Timeout, lifecycle.Unauthenticated} {
		if seen[kind] {
			return kind
		}
	}
	return lifecycle.Invalid
}
