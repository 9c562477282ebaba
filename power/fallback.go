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

// operationKey identifies an operation on a BMC.
type operationKey struct{ name, host, op string }

// preference records the Controller that succeeded last, and since when it has succeeded.
type preference struct {
	index         int
	at            time.Time
	requestedBoot Boot // the last requested override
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
	err = c.tryControllers(ctx, "State", bmc, func(ctx context.Context, ctl Controller) (err error) {
		state, err = ctl.State(ctx, bmc)
		return err
	}, nil)
	return state, err
}

// BootOverride implements [Controller].
func (c *chain) BootOverride(ctx context.Context, bmc BMC) (kept Boot, err error) {
	err = c.tryControllers(ctx, "Boot", bmc, func(ctx context.Context, ctl Controller) (err error) {
		kept, err = ctl.BootOverride(ctx, bmc)
		return err
	}, nil)
	return kept, err
}

// CheckWritePermitted implements [Controller], and asks the Controllers in the order in which a
// write would try them.
func (c *chain) CheckWritePermitted(ctx context.Context, bmc BMC) (err error) {
	if err = c.validate(bmc); err != nil {
		return err
	}
	for _, ctl := range c.controllers {
		if err = ctl.CheckWritePermitted(ctx, bmc); err == nil || !shouldTryNextController(ctx, err, true) {
			return err
		}
	}
	return err
}

// Do implements [Controller].
func (c *chain) Do(ctx context.Context, bmc BMC, a Action) error {
	found := func(context.Context) writeOutcome { return outcomeUnknown }
	if target, ok := map[Action]State{ActionOn: On, ActionOff: Off}[a]; ok {
		found = func(ctx context.Context) writeOutcome {
			state, err := c.State(ctx, bmc)
			return toWriteOutcome(state == target, err)
		}
	}
	return c.tryControllers(ctx, string(a), bmc, func(ctx context.Context, ctl Controller) error {
		return ctl.Do(ctx, bmc, a)
	}, found)
}

// SetBoot implements [Controller].
func (c *chain) SetBoot(ctx context.Context, bmc BMC, b Boot) error {
	c.switchControllerOnBootRewrite(bmc, b)
	return c.tryControllers(ctx, "SetBoot", bmc, func(ctx context.Context, ctl Controller) error {
		return ctl.SetBoot(ctx, bmc, b)
	}, func(ctx context.Context) writeOutcome {
		kept, err := c.BootOverride(ctx, bmc)
		return toWriteOutcome(kept.Matches(b), err)
	})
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

// tryControllers calls the controllers one by one. For a write, found checks whether the write took
// effect; for a read, found is nil.
func (c *chain) tryControllers(
	ctx context.Context, what string, bmc BMC, call func(context.Context, Controller) error,
	found func(context.Context) writeOutcome,
) error {
	if err := c.validate(bmc); err != nil {
		return err
	}
	var attempts []attempt
	order := c.controllerOrder(bmc, what)
	for n, i := range order {
		if ctx.Err() != nil && n > 0 {
			break
		}
		share, cancel := splitDeadline(ctx, len(order)-n)
		err := call(share, c.controllers[i])
		cancel()
		if err == nil {
			c.rememberWorkingController(bmc, what, i)
			return nil
		}
		attempts = append(attempts, attempt{c.names[i], err})
		doubt := found != nil && !errorProvesNoEffect(err) && lifecycle.KindOf(err) != lifecycle.Canceled
		if doubt {
			switch found(ctx) {
			case outcomeApplied:
				c.rememberWorkingController(bmc, what, i)
				return nil
			case outcomeUnknown:
				return joinAttemptErrors(bmc, attempts, true)
			}
		}
		if !doubt && !shouldTryNextController(ctx, err, found != nil) {
			break
		}
	}
	return joinAttemptErrors(bmc, attempts, found != nil)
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
func shouldTryNextController(ctx context.Context, err error, write bool) bool {
	switch lifecycle.KindOf(err) {
	case lifecycle.Invalid, lifecycle.Unavailable, lifecycle.Unauthenticated:
		return true
	case lifecycle.Timeout, lifecycle.Canceled: // only the attempt's share of the time may have run out
		return !write && ctx.Err() == nil
	}
	return false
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
func joinAttemptErrors(bmc BMC, attempts []attempt, write bool) error {
	all := &multierror.Error{ErrorFormat: func([]error) string {
		var said []string
		for _, a := range attempts {
			said = append(said, fmt.Sprintf("%s: %v", a.controller, a.err))
		}
		return strings.Join(said, "; ")
	}}
	for _, a := range attempts {
		all.Errors = append(all.Errors, a.err)
	}
	kind := combinedErrorKind(attempts, write)
	return &lifecycle.Error{Host: bmc.String(), Kind: kind, Err: all}
}

// combinedErrorKind returns the kind of the error for all attempts.
func combinedErrorKind(attempts []attempt, write bool) lifecycle.Kind {
	last := lifecycle.KindOf(attempts[len(attempts)-1].err)
	seen := map[lifecycle.Kind]bool{}
	for _, a := range attempts {
		kind := lifecycle.KindOf(a.err)
		if write && !errorProvesNoEffect(a.err) && kind != lifecycle.Canceled {
			return lifecycle.Unknown
		}
		seen[kind] = true
	}
	switch last {
	case lifecycle.Invalid, lifecycle.Unavailable, lifecycle.Unauthenticated:
	default:
		return last
	}
	for _, kind := range []lifecycle.Kind{lifecycle.Unavailable, lifecycle.Timeout, lifecycle.Unauthenticated} {
		if seen[kind] {
			return kind
		}
	}
	return lifecycle.Invalid
}

// newOperationKey returns the key of an operation in chain.preferences. Reading and writing a boot
// override share a key.
func newOperationKey(bmc BMC, what string) operationKey {
	if what == "SetBoot" {
		what = "Boot"
	}
	return operationKey{bmc.Name, bmc.Host, what}
}

// controllerOrder lists the controllers for an operation: first the one that succeeded last, then
// the others.
func (c *chain) controllerOrder(bmc BMC, what string) []int {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := make([]int, 0, len(c.controllers))
	first, ok := c.preferences[newOperationKey(bmc, what)]
	if ok = ok && time.Since(first.at) < preferenceTTL; ok {
		all = append(all, first.index)
	}
	for i := range c.controllers {
		if !ok || i != first.index {
			all = append(all, i)
		}
	}
	return all
}

// switchControllerOnBootRewrite starts with the next controller when the same override is written
// again soon.
func (c *chain) switchControllerOnBootRewrite(bmc BMC, b Boot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := newOperationKey(bmc, "SetBoot")
	last := c.preferences[k]
	if last.requestedBoot == b && time.Since(last.at) < bootRewriteWindow {
		last.index = (last.index + 1) % len(c.controllers)
	}
	last.requestedBoot = b
	c.preferences[k] = last
}

// rememberWorkingController records which controller succeeded, with the time of its first success
// in a row, so that the preferred controller is tried again even if calls are frequent. For a boot
// override the time is that of the last write, so that the same controller reads the override back.
func (c *chain) rememberWorkingController(bmc BMC, what string, index int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k, now := newOperationKey(bmc, what), time.Now()
	if old, ok := c.preferences[k]; ok && what != "SetBoot" && old.index == index && now.Sub(old.at) < preferenceTTL {
		return
	}
	for old := range c.preferences {
		if len(c.preferences) < maxPreferences {
			break
		}
		delete(c.preferences, old) // any entry: losing one only changes the order of attempts
	}
	c.preferences[k] = preference{index, now, c.preferences[k].requestedBoot}
}
