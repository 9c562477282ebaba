package permit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Facts are the part of a plan that concerns permits. The journal stores them as JSON.
type Facts struct {
	Store  string `json:"store"`            // ID of the backup store
	Serial int    `json:"serial,omitempty"` // serial of the node's newest entry
	// AdoptedRun is the ID of the run whose permit led to a new installation that planning was the
	// first to see. NewKey is the host key of that installation, if the runner does not trust it
	// yet.
	AdoptedRun string `json:"spends,omitempty"`
	NewKey     string `json:"newKey,omitempty"`
	// Grant is the permit that the run stores. It is nil if the plan erases nothing.
	Grant *Permit `json:"grant,omitempty"`
}

// Guard prevents a run from changing a node that another permit or installation has taken over.
// Each owner of a run has its own Guard.
type Guard struct {
	Facts
	Job     string
	Log     Log
	Machine machine.Machine
	// Installation is the installation that was running at planning time, or "".
	Installation string
	// IsPartiallyRebuilt is true if the plan finishes the rebuild of that installation.
	IsPartiallyRebuilt bool
	// CheckHasNotServed returns an error if the node has returned to the cluster since planning. It
	// may be nil.
	CheckHasNotServed step.Check

	newest                       Permit
	hasCheckedStore, hasSeenNode bool
	seenAt                       time.Time // when this owner reached the installation after a resume
	unreachableSince             time.Time
	wasUnobserved                bool // on resume, the node was unreachable and had not been seen for hours
}

var (
	errLaterPermit       = errors.New("a later reinstallation attempt")
	errLaterInstallation = errors.New("a later installation")
)

func overtakenBy(cause error) error {
	return lifecycle.Precondition.Errorf("cannot change the node: %w has overtaken this run; "+
		"continue the job to check the node again", cause)
}

// ConfirmStore returns an error unless the backup store is the one that the plan was made with.
// After a success, refreshNewest skips this check.
func (g *Guard) ConfirmStore(ctx context.Context) error {
	_, err := CheckStore(ctx, g.Log.Store, g.Store)
	g.hasCheckedStore = err == nil
	return err
}

// refreshNewest reads the newest entry into g.newest. It returns an error if the run does not
// expect that entry.
func (g *Guard) refreshNewest(ctx context.Context) (err error) {
	if !g.hasCheckedStore {
		if err := g.ConfirmStore(ctx); err != nil {
			return err
		}
	}
	g.newest, err = g.Log.readNewest(ctx, g.newest)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrStoreUnreadable, err)
	}

	newest := g.newest
	isAdopted := g.AdoptedRun != "" && newest.Run == g.AdoptedRun && newest.Stage == Spent
	isAsPlanned := newest.Serial == g.Serial || isAdopted
	switch {
	case g.hasSpentPermit() && !step.MayHaveBooted(ctx):
		return overtakenBy(errLaterInstallation)
	case g.holdsPermit() && !step.MayHaveActed(ctx, stepid.Permit): // the journal was restored from a snapshot
		return overtakenBy(errLaterPermit)
	case g.holdsPermit():
		return nil
	case isAsPlanned && !step.Succeeded(ctx, stepid.Permit):
		return nil
	case isAsPlanned || newest.Serial < g.Serial || newest.Stage == Damaged:
		if err := g.ConfirmStore(ctx); err != nil {
			return err
		}
		return lifecycle.Precondition.Errorf(
			"the backup store has lost or damaged the node's latest reinstallation record; " +
				"check the store, then continue the job")
	}
	return overtakenBy(fmt.Errorf("%w (run %s)", errLaterPermit, newest.Run))
}

func (g *Guard) holdsPermit() bool { return g.Grant != nil && g.newest.Run == g.Grant.Run }

// inspectNodeAfterResume inspects the node once when a run is resumed, because months may have
// passed, and operators can install and repair nodes without a permit.
func (g *Guard) inspectNodeAfterResume(ctx context.Context) error {
	if execution, _ := lifecycle.ExecutionFrom(ctx); !execution.Resumed || g.hasSeenNode {
		return nil
	}

	id, loginErr := g.Machine.ReadVerifiedIdentity(ctx)
	if step.IsRunnerFailure(loginErr) {
		return loginErr
	}
	isReachable := loginErr == nil
	hasTurnedOn := step.MayHaveBooted(ctx)
	hasOtherKey := errors.Is(loginErr, lifecycle.Denied) && g.Installation != "" && g.NewKey == ""
	hasUnexpectedKey := hasOtherKey && !hasTurnedOn
	isUnexpectedlyDown := g.shouldRespond(ctx) && !isReachable
	switch {
	case isReachable && g.isLaterInstallation(ctx, id):
		return overtakenBy(errLaterInstallation)
	case isUnexpectedlyDown && lifecycle.KindOf(loginErr).Temporary() && g.isInGracePeriod():
		return loginErr // the engine retries temporary errors
	case isUnexpectedlyDown || hasUnexpectedKey:
		return lifecycle.Precondition.Errorf("%w; continue the job to check the node again", loginErr)
	case !hasTurnedOn && isReachable && g.Grant != nil && g.Grant.Unreachable:
		return machine.ErrReachableAgain()
	}

	if isReachable && id.Installed == g.Installation {
		g.seenAt = time.Now()
	}
	g.wasUnobserved = !isReachable && g.Grant != nil && !g.Current().WasSeenRecently()
	g.hasSeenNode = ctx.Err() == nil
	return ctx.Err()
}

func (g *Guard) hasSpentPermit() bool { return g.holdsPermit() && g.newest.Stage == Spent }

// shouldRespond reports whether the node was up when the run last saw it.
func (g *Guard) shouldRespond(ctx context.Context) bool {
	if g.hasSpentPermit() {
		return true
	}
	isTakenDown := step.MayHaveActed(ctx, stepid.Wipe) || step.MayHaveTakenDown(ctx)
	return g.Installation != "" && g.NewKey == "" && !isTakenDown
}

// isLaterInstallation reports whether id belongs to an installation that was made or finished
// outside this run.
func (g *Guard) isLaterInstallation(ctx context.Context, id machine.Identity) bool {
	isOld := id.Installed == g.Installation
	isFinishedByOther := id.Mark.Stage == files.Restored && !step.WasAttempted(ctx, stepid.Finish)
	switch {
	case g.IsPartiallyRebuilt && isFinishedByOther:
		return true
	case g.hasSpentPermit() && id.Installed != g.newest.Newest.ID:
		return true
	case step.MayHaveBooted(ctx):
		return !isOld && isFinishedByOther
	}
	return !isOld && g.Installation != ""
}

// isInGracePeriod reports whether an unreachable node should be given more time to respond. The
// first call starts the period.
func (g *Guard) isInGracePeriod() bool {
	if g.unreachableSince.IsZero() {
		g.unreachableSince = time.Now()
	}
	return time.Since(g.unreachableSince) < machine.ProbeTimeout
}

func (g *Guard) checkNotOvertaken(ctx context.Context) error {
	if lifecycle.InDryRun(ctx) {
		return nil
	}
	return step.ChainChecks(g.refreshNewest, g.inspectNodeAfterResume)(ctx)
}

// checkPermit returns an error unless the run's permit still matches the installation on the node's
// disks.
func (g *Guard) checkPermit(ctx context.Context) error {
	if err := g.checkNotOvertaken(ctx); err != nil {
		return err
	}
	if lifecycle.InDryRun(ctx) {
		return nil
	}
	if !g.holdsPermit() || g.newest.Stage == Spent {
		return overtakenBy(errLaterInstallation)
	}
	return g.checkNodeUnchanged(ctx, g.newest)
}

// checkConsentHolds keeps the permit from being stored if an unreachable node may have changed
// since planning. A node that responded at planning time is inspected directly instead.
func (g *Guard) checkConsentHolds(ctx context.Context) error {
	if !g.Grant.Unreachable || lifecycle.InDryRun(ctx) {
		return nil
	}
	return g.checkNodeUnchanged(ctx, *g.Grant)
}

// checkNodeUnchanged returns an error if the node may have received a new installation or new files
// since p. A broken node may keep fetching its boot script until the run has powered it off.
func (g *Guard) checkNodeUnchanged(ctx context.Context, p Permit) error {
	const advice = "; continue the job to check the node again"
	if g.wasUnobserved && p.AcceptedBy == "" {
		return lifecycle.Precondition.Errorf(
			"the node has not been seen for hours, and may have been in service since" + advice)
	}
	if g.wasUnobserved && g.Log.HasConsentExpired(p.Time) {
		return lifecycle.Precondition.Errorf(
			"the consent is hours old, and the node may have been in service since" + advice)
	}
	if err := step.ChainChecks(g.CheckHasNotServed)(ctx); err != nil {
		return err
	}

	if execution, _ := lifecycle.ExecutionFrom(ctx); !execution.Resumed && p.Stage == Granted {
		return nil
	}
	if step.Succeeded(ctx, stepid.BootScript) { // the fetch came from the run's own installer, which is waiting
		return nil
	}
	hasBooted, err := g.Log.IsObservationOutdated(ctx, p.LastFetch, p.Time)
	if err != nil {
		return err
	}
	if hasBooted {
		return lifecycle.Precondition.Errorf(
			"the node's boot script was fetched meanwhile, so it may have a new installation" + advice)
	}
	return nil
}

// BeforeChange wraps a step so that it fails without changing anything once the run has been
// overtaken.
func (g *Guard) BeforeChange(s lifecycle.Step) lifecycle.Step {
	if s.Effect != lifecycle.Read {
		s.Precondition = step.ChainChecks(g.checkNotOvertaken, s.Precondition)
	}
	return s
}

// UnderPermit wraps a step so that it requires the run's permit, even if its effect appears to be
// in place. The permit is checked again after the step's own checks, which may take minutes.
func (g *Guard) UnderPermit(s lifecycle.Step) lifecycle.Step {
	if s.Effect == lifecycle.Read {
		return s
	}
	if done := s.Done; done != nil {
		s.Done = func(ctx context.Context) (bool, error) {
			if !lifecycle.InDryRun(ctx) {
				if err := g.refreshNewest(ctx); err != nil {
					return false, err
				}
			}
			return done(ctx)
		}
	}
	s.Precondition = step.ChainChecks(s.Precondition, g.checkPermit)
	return s
}

// IsOvertaken reports whether a later permit or installation is known to have taken over the node.
// It returns false when in doubt, so that the run still cleans up after itself.
func (g *Guard) IsOvertaken(ctx context.Context) bool {
	if lifecycle.InDryRun(ctx) {
		return false
	}
	for _, check := range []step.Check{g.refreshNewest, g.inspectNodeAfterResume} {
		if err := check(ctx); errors.Is(err, errLaterPermit) || errors.Is(err, errLaterInstallation) {
			return true
		}
	}
	return false
}

// OtherRunHoldsPermit reports whether another run is known to hold an unspent permit, which makes
// that run responsible for the node being armed. Unlike IsOvertaken, it ignores a later
// installation and does not contact the node.
func (g *Guard) OtherRunHoldsPermit(ctx context.Context) bool {
	if lifecycle.InDryRun(ctx) {
		return false
	}
	// A hanging store must not keep the node armed.
	ctx, cancel := context.WithTimeout(ctx, machine.ProbeTimeout)
	defer cancel()
	return errors.Is(g.refreshNewest(ctx), errLaterPermit) && !g.holdsPermit() && g.newest.AwaitsInstallation()
}

// Current returns the run's permit as it was last read, or as it was planned.
func (g *Guard) Current() Permit {
	p := *cmp.Or(g.Grant, &Permit{})
	if g.holdsPermit() {
		p = g.newest
	}
	if g.seenAt.After(p.LastSeen) {
		p.LastSeen = g.seenAt
	}
	return p
}
