package scheduler

import (
	"context"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// The actions of requests to a rollout, in addition to [journal.ActionCancel]. The last three are
// followed by a space and the host's name.
const (
	ActionPause  = "pause"
	ActionStop   = "stop"
	ActionResume = "resume"
	ActionDefer  = "defer"
	ActionDelete = "forget"
	ActionHold   = "hold"
	ActionUnhold = "unhold"
	ActionSkip   = "skip"
)

// Control pauses, resumes and cancels a rollout, and holds or skips its hosts, even while another
// process is running the rollout. A request is durable when the method returns, and takes effect
// within one [Rollout.PollInterval], or when the rollout is resumed. Every method records a reason.
//
// Errors: [lifecycle.Invalid] (the reason is empty), [lifecycle.NotFound] (unknown rollout),
// [lifecycle.Precondition] (the rollout has ended), [lifecycle.Conflict] (Stop, Resume or Unhold
// while the rollout is canceling).
type Control struct {
	Rollout string // the rollout's ID
	Journal journal.Journal
	Actor   string           // the person or program that sends the requests
	Now     func() time.Time // default: time.Now
}

// Pause keeps further hosts from starting until [Control.Resume]. Running hosts continue.
func (c Control) Pause(ctx context.Context, reason string) error {
	return c.recordRequestInJournal(ctx, ActionPause, "", reason)
}

// Stop is like [Control.Pause], but also stops the intact hosts at their next safe point. Once the
// other hosts have ended, no process runs the rollout until [Control.Resume] or [Control.Cancel].
func (c Control) Stop(ctx context.Context, reason string) error {
	return c.recordRequestInJournal(ctx, ActionStop, "", reason)
}

// Resume ends a pause.
func (c Control) Resume(ctx context.Context, reason string) error {
	return c.recordRequestInJournal(ctx, ActionResume, "", reason)
}

// Cancel ends the rollout. No further host is started. The runs of hosts are canceled at their next
// safe point, and their Finally steps run. A failed rollout can be canceled too.
func (c Control) Cancel(ctx context.Context, reason string) error {
	return c.recordRequestInJournal(ctx, journal.ActionCancel, "", reason)
}

// DeferWaiting defers the hosts that have not started, until the rollout is reopened.
func (c Control) DeferWaiting(ctx context.Context, reason string) error {
	return c.recordRequestInJournal(ctx, ActionDefer, "", reason)
}

// Delete cancels the rollout and hides it from [Load] once it has ended. Its records stay. A
// rollout that has ended can be deleted too.
func (c Control) Delete(ctx context.Context, reason string) error {
	return c.recordRequestInJournal(ctx, ActionDelete, "", reason)
}

// Hold keeps a host that has not started from being started, until [Control.Unhold] or
// [Control.Skip]. A host that has started is [lifecycle.Precondition].
func (c Control) Hold(ctx context.Context, host, reason string) error {
	return c.recordRequestInJournal(ctx, ActionHold, host, reason)
}

// Unhold ends the hold of a host.
func (c Control) Unhold(ctx context.Context, host, reason string) error {
	return c.recordRequestInJournal(ctx, ActionUnhold, host, reason)
}

// Skip leaves out a host that is waiting, is deferred or has failed. It returns
// [lifecycle.Precondition] for a host that is running or done. Skip also works after the rollout
// has failed or was canceled, in preparation for [Reopen].
func (c Control) Skip(ctx context.Context, host, reason string) error {
	return c.recordRequestInJournal(ctx, ActionSkip, host, reason)
}

func (c Control) recordRequestInJournal(ctx context.Context, action, host, reason string) error {
	switch {
	case c.Journal == nil:
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("the Control has no Journal: set it"), host)
	case strings.TrimSpace(reason) == "":
		return lifecycle.Wrap(lifecycle.Invalid.Errorf("the reason is empty: specify one for the journal"), host)
	}
	if err := c.checkActionApplicable(ctx, action, host); err != nil {
		return lifecycle.Wrap(err, host)
	}

	now := time.Now
	if c.Now != nil {
		now = c.Now
	}
	if host != "" {
		action += " " + host
	}
	request := journal.Request{Action: action, Actor: c.Actor, Reason: reason, Time: now().UTC()}
	return lifecycle.Wrap(c.Journal.Signal(ctx, c.Rollout, request), host)
}

// checkActionApplicable returns an error if a request can have no effect.
func (c Control) checkActionApplicable(ctx context.Context, action, host string) error {
	s, err := Load(ctx, c.Journal, c.Rollout)
	if err != nil {
		return err
	}

	i, known := s.Hosts.indexByHost()[host]
	perHost := action == ActionHold || action == ActionUnhold || action == ActionSkip
	cancelsRetriableJob := action == journal.ActionCancel && IsRetriable(s.State)
	needsReopening := s.State != lifecycle.StateOpen && action != ActionSkip

	switch {
	case action == ActionDelete || cancelsRetriableJob:
		return nil
	case s.State == lifecycle.StateDone || needsReopening:
		return lifecycle.Precondition.Errorf("job %s has ended %s", c.Rollout, s.State)
	case perHost && !known:
		return lifecycle.NotFound.Errorf("job %s has no node %q", c.Rollout, host)
	case action == ActionStop, action == ActionResume, action == ActionUnhold:
		if s.Hosts.Canceled != "" {
			return CancelingError(c.Rollout)
		}
	case action == ActionSkip && rollout.IsJobPhase(host):
		return lifecycle.Precondition.Errorf("job %s cannot skip this step; continue or cancel the job",
			c.Rollout)
	case action == ActionHold && !s.Hosts.Hosts[i].isWaiting():
		return lifecycle.Precondition.Errorf("cannot hold the node: job %s has already started or ended it", c.Rollout)
	case action == ActionSkip && !s.Hosts.Hosts[i].canSkip():
		return lifecycle.Precondition.Errorf("cannot skip the node: job %s has already started or ended it", c.Rollout)
	}
	return nil
}

// CancelingError returns the error for a request that would be lost because the job is being
// canceled.
func CancelingError(id string) error {
	return lifecycle.Conflict.Errorf("job %s is still canceling; continue it once it has ended", id)
}

// IsRetriable reports whether a repeated request may continue a rollout that has ended in the given
// state.
func IsRetriable(state lifecycle.State) bool {
	return state == lifecycle.StateFailed || state == lifecycle.StateDeferred
}
