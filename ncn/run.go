package ncn

import (
	"cmp"
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

// Run runs a plan as a single run, with the site's journal, observer and actor. The run is refused
// as Conflict while an open job claims the node, unless it disarms, uncordons or only reads.
func (s *Site) Run(ctx context.Context, p *lifecycle.Plan, opts ...lifecycle.Option) error {
	opts = append(s.runOptions(), opts...)
	if p != nil && opOfKind(p.Kind).isDisarmOrUncordon() {
		return lifecycle.Run(ctx, p, opts...)
	}
	return job.RunPlan(ctx, p, opts...)
}

// Resume continues an interrupted single run. The run's ID is in the error, and in Site.Journal.
// Give the options [Before], [After] and [WithReport] of the first call again. The only other
// option is [RunWith].
func (s *Site) Resume(ctx context.Context, run string, opts ...Option) error {
	o := newOptions(opts)
	runOptions := append(s.runOptions(), o.run...)
	o.run = nil
	return job.ResumePlan(ctx, run, s.newResumePlanner(o), runOptions...)
}

// runOptions returns the options for every run of the site.
func (s *Site) runOptions() []lifecycle.Option {
	return []lifecycle.Option{
		lifecycle.WithJournal(s.Journal), lifecycle.WithObserver(s.Observer), lifecycle.WithActor(s.Actor),
	}
}

// Plan is [Site.Plan] for this node, with the options of the operation's verb except [RunWith].
func (h Host) Plan(ctx context.Context, op Op, opts ...Option) (*lifecycle.Plan, error) {
	o := newOptions(opts)
	if len(o.run) > 0 {
		err := lifecycle.Invalid.Errorf("planning starts no run; give the options of RunWith to Site.Run")
		return nil, wrapRefusal(err, "ncn.Plan", h.Name)
	}
	p, err := h.planOp(ctx, op, o)
	return p, wrapRefusal(err, "ncn.Plan", h.Name)
}

func (h Host) planOp(ctx context.Context, op Op, o options) (*lifecycle.Plan, error) {
	if op == OpUpgrade {
		return nil, lifecycle.Invalid.Errorf("an upgrade has several plans; use Site.Plan")
	}
	o.spec.Op, o.spec.Hosts = op, []string{h.Name}
	if err := cmp.Or(h.checkSiteHasInventory(), o.spec.Check(), o.hooks.checkApplicableToOp(op)); err != nil {
		return nil, err
	}
	return newPlanner(h.site, o.spec, o.hooks).buildPlan(ctx, h.Name, h.site.newRunID())
}

// runOp plans an operation, and runs the plan. verb is the name of the calling function, for
// errors.
func (h Host) runOp(ctx context.Context, verb string, op Op, opts []Option) error {
	o := newOptions(opts)
	p, err := h.planOp(ctx, op, o)
	if err != nil {
		return wrapRefusal(err, verb, h.Name)
	}
	return lifecycle.Wrap(h.site.Run(ctx, p, o.run...), verb, p.Target)
}

// wrapRefusal marks an error as a refusal: it occurred before any change.
func wrapRefusal(err error, op, host string) error {
	if err == nil {
		return nil
	}
	cause := &lifecycle.StateError{State: lifecycle.StateRefused, Err: err}
	return &lifecycle.Error{Op: op, Host: host, Kind: lifecycle.KindOf(err), Err: cause}
}
