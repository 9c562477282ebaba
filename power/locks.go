package power

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// lockTimeout limits the query for a lock, so that enough of a call's time is left for the command
// itself.
const lockTimeout = 10 * time.Second

// Lock is the lock or reservation that a site keeps for a BMC or its machine. The zero Lock means
// unlocked.
type Lock struct {
	Locked         bool // nobody may change the power state
	Reserved       bool // the machine is reserved
	OwnReservation bool // the reservation is the caller's own, and has just been confirmed
	Disabled       bool // reservations are disabled, by an administrator or after an emergency power off

	By     string    // the user or program that holds the lock or reservation; "" if unknown
	Reason string    // why it was locked or reserved; "" if unknown
	Since  time.Time // start of the reservation; zero if unknown
	Until  time.Time // when the reservation expires; zero for never or unknown
	Remedy string    // how to unlock, such as a site-specific command; "" for general advice
}

// String returns a short description: "locked by alice (firmware update)".
func (l Lock) String() string {
	var states []string
	if l.Locked {
		states = append(states, "locked")
	}
	if l.Reserved && l.OwnReservation {
		states = append(states, "reserved by us")
	} else if l.Reserved {
		states = append(states, "reserved")
	}
	if l.Disabled {
		states = append(states, "closed to reservations")
	}
	if len(states) == 0 {
		return "not locked"
	}

	s := strings.Join(states, ", ")
	if l.By != "" {
		s += fmt.Sprintf(" by %.100s", l.By)
	}
	if l.Reason != "" {
		s += fmt.Sprintf(" (%.200s)", l.Reason)
	}
	if !l.Since.IsZero() {
		s += " since " + l.Since.UTC().Format(time.RFC3339)
	}
	if !l.Until.IsZero() {
		s += " until " + l.Until.UTC().Format(time.RFC3339)
	}
	return s
}

// Locks looks up BMC locks. Implementations are safe for concurrent use, and do not cache. Package
// ncn/csm has an implementation for the Hardware State Manager.
type Locks interface {
	// LookupLock returns the lock of the BMC and of the machine behind it, whichever is stricter.
	// NotFound means that the site does not know this BMC; the BMC may still be in use.
	LookupLock(ctx context.Context, bmc BMC) (Lock, error)
}

// Override describes a write that a [Guard] permits only because of an option, although the BMC is
// locked or its lock is unknown.
type Override struct {
	BMC     BMC
	Write   string // "off", "boot from pxe, UEFI, next boot only"
	Refusal string // why the write would be refused, such as "locked"
	Reason  string // the reason given to the Allow option
}

// GuardOption permits writes that a [Guard] refuses by default.
type GuardOption func(*lockCheckingController)

// AllowLocked permits writes to all locked BMCs. The reason must not be empty.
//
// Use AllowLocked at sites that keep all management nodes locked, as CSM advises, to protect them
// from other tools. Elsewhere an operator may have locked the node on purpose: unlock the node, or
// work under a reservation. Writes are still refused if someone else has reserved the BMC, or if
// its reservations are disabled.
func AllowLocked(because string) GuardOption {
	return func(g *lockCheckingController) {
		g.allowLockedReason = because
		g.err = cmp.Or(g.err, requireReason("AllowLocked", because))
	}
}

// AllowLockServiceDown permits writes while the lock service is unreachable or times out. The
// reason must not be empty. Use AllowLockServiceDown when the cluster's services are down because
// of the nodes that need repair. If the lock service refuses the query or sends an invalid
// response, writes are still refused.
func AllowLockServiceDown(because string) GuardOption {
	return func(g *lockCheckingController) {
		g.serviceDownReason = because
		g.err = cmp.Or(g.err, requireReason("AllowLockServiceDown", because))
	}
}

// AllowUnlisted permits writes to the named BMCs if the lock service does not know them. The reason
// must not be empty. In CSM, the BMC of ncn-m001 is often unknown, because it is on the site's own
// network.
func AllowUnlisted(because string, names ...string) GuardOption {
	names = slices.Clone(names)
	return func(g *lockCheckingController) {
		g.allowUnlistedReason = because
		g.unlistedNames = names
		g.err = cmp.Or(g.err, requireReason("AllowUnlisted", because))
		if g.err == nil && len(names) == 0 {
			g.err = lifecycle.Invalid.Errorf("AllowUnlisted names no BMC: name the BMCs that may be unknown")
		}
	}
}

func requireReason(option, reason string) error {
	if strings.TrimSpace(reason) == "" {
		return lifecycle.Invalid.Errorf("the reason of %s is empty: state why the override is needed", option)
	}
	return nil
}

// OnOverride calls record before each write that only an Allow option permits. When record returns
// an error, the write is refused as Unavailable. record is called in the goroutine of the write.
func OnOverride(record func(ctx context.Context, o Override) error) GuardOption {
	return func(g *lockCheckingController) { g.record = record }
}

// Guard returns a Controller that respects locks. Before every write (Do, SetBoot), Guard looks up
// the BMC's lock, and refuses writes to locked BMCs. Reads need no lookup. The Controller is safe
// for concurrent use.
//
//	lock state                              result of a write
//	not locked or reserved                  passes
//	reserved by us, with or without a lock  passes
//	locked                                  Conflict, unless AllowLocked
//	reserved by somebody else               Conflict
//	closed to reservations                  Conflict, unless it is reserved by us
//	the BMC is not known                    NotFound, unless AllowUnlisted names it
//	lookup unavailable, or takes over 10 s  Unavailable, unless AllowLockServiceDown
//	Unauthenticated, Denied, Invalid, …     the lookup's error
//
// A refused write was not sent to the BMC. The functions of this package return a Conflict at once,
// and retry until their deadline while the lookup is Unavailable. A lock that is set between the
// lookup and the command is not noticed. A nil ctl or locks, and an option without a reason, are
// Invalid.
func Guard(ctl Controller, locks Locks, opts ...GuardOption) Controller {
	g := &lockCheckingController{ctl: ctl, locks: locks}
	for _, opt := range opts {
		if opt != nil {
			opt(g)
		}
	}
	return g
}

type lockCheckingController struct {
	ctl   Controller
	locks Locks

	// The reasons given to the Allow options. An empty reason refuses such writes.
	allowLockedReason   string
	serviceDownReason   string
	allowUnlistedReason string

	unlistedNames []string
	record        func(context.Context, Override) error
	err           error // error in the options, returned by every call
}

// State implements [Controller]. A read needs no lookup of the lock.
func (c *lockCheckingController) State(ctx context.Context, bmc BMC) (State, error) {
	if err := c.validate(bmc); err != nil {
		return "", err
	}
	return c.ctl.State(ctx, bmc)
}

// BootOverride implements [Controller]. A read needs no lookup of the lock.
func (c *lockCheckingController) BootOverride(ctx context.Context, bmc BMC) (Boot, error) {
	if err := c.validate(bmc); err != nil {
		return Boot{}, err
	}
	return c.ctl.BootOverride(ctx, bmc)
}

// Do sends the command if the lock permits.
func (c *lockCheckingController) Do(ctx context.Context, bmc BMC, a Action) error {
	if err := c.authorizeWrite(ctx, bmc, string(a)); err != nil {
		return err
	}
	return c.ctl.Do(ctx, bmc, a)
}

// SetBoot writes the boot override if the lock permits.
func (c *lockCheckingController) SetBoot(ctx context.Context, bmc BMC, b Boot) error {
	if err := c.authorizeWrite(ctx, bmc, "boot from "+b.String()); err != nil {
		return err
	}
	return c.ctl.SetBoot(ctx, bmc, b)
}

func (c *lockCheckingController) validate(bmc BMC) error {
	if err := validateArgs(c.ctl, bmc, nil); err != nil {
		return err
	}
	if c.locks == nil {
		return lifecycle.Wrap(lifecycle.Invalid.Errorf(
			"no lock service (power.Locks is nil): create one, for example with csm.NewLocks, "+
				"or remove the Guard"), bmc.String())
	}
	return c.err
}

// CheckWritePermitted implements [Controller].
func (c *lockCheckingController) CheckWritePermitted(ctx context.Context, bmc BMC) error {
	if _, _, err := c.lookUpAndCheckLock(ctx, bmc, "no command can be sent"); err != nil {
		return err
	}
	return c.ctl.CheckWritePermitted(ctx, bmc)
}

// authorizeWrite returns an error if a write is refused. The error's kind tells the caller that
// nothing was sent.
func (c *lockCheckingController) authorizeWrite(ctx context.Context, bmc BMC, write string) error {
	objection, reason, err := c.lookUpAndCheckLock(ctx, bmc, fmt.Sprintf("%q was not sent", write))
	if err != nil {
		return err
	}
	if objection == "" || c.record == nil {
		return nil
	}

	if err := c.record(ctx, Override{BMC: bmc, Write: write, Refusal: objection, Reason: reason}); err != nil {
		err = lifecycle.Unavailable.Errorf(
			"%q was not sent, because the override (%s) could not be recorded: %w", write, objection, err)
		return lifecycle.Wrap(err, bmc.String())
	}
	return nil
}

// lookUpAndCheckLock returns an error if the lock forbids the write. If only an Allow option
// permits the write, it returns the overridden objection and the option's reason. outcome is the
// clause with which an error says that nothing is written.
func (c *lockCheckingController) lookUpAndCheckLock(
	ctx context.Context, bmc BMC, outcome string,
) (objection, reason string, err error) {
	if err := c.validate(bmc); err != nil {
		return "", "", err
	}

	lookupCtx, cancel := context.WithTimeout(ctx, lockTimeout)
	lock, err := c.locks.LookupLock(lookupCtx, bmc)
	cancel()
	if ctxErr := ctx.Err(); ctxErr != nil {
		return "", "", lifecycle.Wrap(lifecycle.Unavailable.Errorf(
			"%s: stopped while the lock was looked up: %w", outcome, ctxErr), bmc.String())
	}

	if err != nil {
		return c.allowOrRefuseUnknownLock(bmc, outcome, err)
	}
	return c.checkLockAllowsWrite(bmc, outcome, lock)
}

// checkLockAllowsWrite decides about a write after the lock was looked up.
func (c *lockCheckingController) checkLockAllowsWrite(
	bmc BMC, outcome string, lock Lock,
) (objection, reason string, err error) {
	withRemedy := func(how string) string {
		if lock.Remedy != "" {
			return how + " (" + lock.Remedy + ")"
		}
		return how
	}
	refuse := func(advice string) error {
		err := lifecycle.Conflict.Errorf("the BMC is %s, so %s: %s", lock, outcome, advice)
		return lifecycle.Wrap(err, bmc.String())
	}

	switch {
	case lock.Reserved && lock.OwnReservation:
		return "", "", nil
	case lock.Reserved:
		return "", "", refuse(withRemedy("wait for the end of that work, or have the reservation removed"))
	case lock.Disabled:
		return "", "", refuse(withRemedy("find out why, and have reservations enabled again"))
	case lock.Locked && c.allowLockedReason != "":
		return lock.String(), c.allowLockedReason, nil
	case lock.Locked:
		err := refuse(
			withRemedy("have it unlocked") + ", or work under a reservation of your own; a site that keeps all " +
				"its nodes locked can use power.AllowLocked",
		)
		return "", "", lifecycle.WrapOption(err, "power.AllowLocked")
	}
	return "", "", nil
}

// allowOrRefuseUnknownLock decides about a write after the lookup of the lock failed.
func (c *lockCheckingController) allowOrRefuseUnknownLock(
	bmc BMC, outcome string, cause error,
) (objection, reason string, err error) {
	kind := lifecycle.KindOf(cause)
	advice := "make sure that the lock can be looked up"
	switch {
	case kind == lifecycle.NotFound && c.allowUnlistedReason != "" && slices.Contains(c.unlistedNames, bmc.String()):
		return "the lock is unknown: " + cause.Error(), c.allowUnlistedReason, nil
	case kind == lifecycle.NotFound:
		advice = "check the BMC's name, or permit this BMC with power.AllowUnlisted"
		cause = lifecycle.WrapOption(cause, "power.AllowUnlisted")
	case kind == lifecycle.Unavailable || kind == lifecycle.Timeout:
		if c.serviceDownReason != "" {
			return "the lock cannot be looked up: " + cause.Error(), c.serviceDownReason, nil
		}
		advice = "retry later, or use power.AllowLockServiceDown if nobody else can be working on the node"
		cause = lifecycle.WrapOption(cause, "power.AllowLockServiceDown")
	}

	if !errorProvesNoEffect(cause) {
		kind = lifecycle.Unavailable
	}
	return "", "", lifecycle.Wrap(kind.Errorf("the BMC's lock is unknown, so %s; %s: %w",
		outcome, advice, cause), bmc.String())
}
