package csm

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// work is an [ncn.Work] that needs no facts. If it returns no steps, the action is not needed.
type work func(ncn.Task) []lifecycle.Step

func (w work) Plan(_ context.Context, t ncn.Task) (json.RawMessage, error) {
	if len(w(t)) == 0 {
		return nil, ncn.NotNeeded
	}
	return nil, nil
}

func (w work) Steps(t ncn.Task, _ json.RawMessage) (steps, final []lifecycle.Step) { return w(t), nil }

// workWithFacts is [ncn.Work] whose facts are a value of type F.
type workWithFacts[F any] struct {
	read  func(context.Context, ncn.Task) (F, error)
	steps func(ncn.Task, F) []lifecycle.Step
}

func withFacts[F any](
	read func(context.Context, ncn.Task) (F, error),
	steps func(ncn.Task, F) []lifecycle.Step,
) ncn.Work {
	return workWithFacts[F]{read, steps}
}

func (w workWithFacts[F]) Plan(ctx context.Context, t ncn.Task) (json.RawMessage, error) {
	facts, err := w.read(ctx, t)
	if err != nil {
		return nil, err
	}
	if len(w.steps(t, facts)) == 0 {
		return nil, ncn.NotNeeded
	}
	return json.Marshal(facts)
}

func (w workWithFacts[F]) Steps(t ncn.Task, text json.RawMessage) (steps, final []lifecycle.Step) {
	var facts F
	_ = json.Unmarshal(text, &facts) // cannot fail: Plan encoded the text
	return w.steps(t, facts), nil
}

// when returns work that is included only if isNeeded reports true during planning.
func when(isNeeded func(context.Context, ncn.Task) (bool, error), do work) ncn.Work {
	return withFacts(isNeeded, func(t ncn.Task, holds bool) []lifecycle.Step {
		if !holds {
			return nil
		}
		return do(t)
	})
}

// precedesWipe reports whether the task comes before the wipe of a reachable node, in a rebuild
// or in the PreRebuild operation.
func precedesWipe(t ncn.Task) bool {
	if t.Op == ncn.OpPreRebuild {
		return true
	}
	return t.Op.Rebuilds() && t.Outline.Erases && t.Outline.Reachable
}

// followsInstallation reports whether the task's node has a new OS installation that is not set up
// yet.
func followsInstallation(t ncn.Task) bool { return !t.Outline.UpToDate }

func isWaived(t ncn.Task, name string) bool { return t.Spec.Waive[name] != "" }

// These functions apply the defaults of ncn.Site and ncn.Timeouts. They repeat the values
// because package ncn does not export them; keep the two in sync.

func pollInterval(s *ncn.Site) time.Duration { return cmp.Or(max(s.PollInterval, 0), 5*time.Second) }

func servicesTimeout(s *ncn.Site) time.Duration {
	return cmp.Or(max(s.Timeouts.Services, 0), 15*time.Minute)
}

func capacityTimeout(s *ncn.Site) time.Duration {
	return cmp.Or(max(s.Timeouts.Capacity, 0), time.Hour)
}

func configurationTimeout(s *ncn.Site) time.Duration {
	return cmp.Or(max(s.Timeouts.Configuration, 0), 4*time.Hour)
}

// settleTimeout limits a step that starts a service.
const settleTimeout = 20 * time.Minute

// condition reports whether something is true now and, if not, why.
type condition func(context.Context) (ok bool, reason string, err error)

// wait describes a wait for a condition.
type wait struct {
	what    string // "the projector on ncn-w001"
	advice  string // appended to the timeout error
	timeout time.Duration
}

// until waits for the condition. The run can be stopped or canceled while it is waiting.
func (w wait) until(ctx context.Context, site *ncn.Site, holds condition) error {
	err := lifecycle.Wait(ctx, w.what, pollInterval(site), w.timeout, func(ctx context.Context) (bool, string, error) {
		ok, reason, err := holds(ctx)
		if err != nil {
			return ok, reason, err
		}
		if ok {
			return true, reason, nil
		}
		return false, reason, lifecycle.SafePoint(ctx)
	})
	if errors.Is(err, lifecycle.Timeout) {
		return fmt.Errorf("%w; %s", err, w.advice)
	}
	return err
}

// step completes s so that it performs the wait. Its effect defaults to Read.
func (w wait) step(site *ncn.Site, s lifecycle.Step, holds condition) []lifecycle.Step {
	s.Effect = cmp.Or(s.Effect, lifecycle.Read)
	s.Timeout = w.timeout + time.Minute
	s.Do = func(ctx context.Context) error { return w.until(ctx, site, holds) }
	return []lifecycle.Step{s}
}

// afterBoot wraps a precondition that a dry run cannot check, because the node has not booted yet.
func afterBoot(check func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if lifecycle.InDryRun(ctx) {
			return lifecycle.NotYet
		}
		return check(ctx)
	}
}
