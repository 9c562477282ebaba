package ncn

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// Verb is an operation on a node, such as [Rebuild], [Reboot] or [Drain]. Calling a Verb executes it. [Plan] returns its steps
// instead, and [Rollout] runs it on many nodes.
type Verb func(ctx context.Context, h Host, opts ...Option) error

// Plan returns the plan of a verb, and changes nothing. Show the plan to a person, check it with [lifecycle.DryRun], or run it
// with [Site.Run].
func Plan(ctx context.Context, verb Verb, h Host, opts ...Option) (*lifecycle.Plan, error) {
	var p *lifecycle.Plan
	err := verb(ctx, h, append(opts[:len(opts):len(opts)], option(func(r *request) { r.plan = &p }))...)
	if err == nil && p == nil {
		err = lifecycle.Errorf(lifecycle.Invalid, "ncn.Plan", h.Name, "the verb made no plan: pass its options on to a verb of this package")
	}
	return p, err
}

// Run runs a plan with the site's journal, observer and actor.
func (s *Site) Run(ctx context.Context, p *lifecycle.Plan, opts ...lifecycle.Option) error {
	return lifecycle.Run(ctx, p, append(s.options(), opts...)...)
}

// Resume continues an interrupted run of a verb. The run's ID is in the error, and in Site.Journal. Give the options [Before] and
// [After] of the first call again.
func (s *Site) Resume(ctx context.Context, run string, opts ...Option) error {
	return lifecycle.Resume(ctx, run, Planner(s, opts...), append(s.options(), newRequest(opts).run...)...)
}

// Rollout returns a rollout of a verb over many nodes, with the site's journal, observer and actor. Set its Policy, and call its
// Run. If the site has Kube, nodes that are cordoned or not ready count as unavailable, and a node that somebody cordoned must first be
// uncordoned. Only a rollout of [Rebuild] also starts nodes that an earlier rebuild has erased and left cordoned.
func Rollout(site *Site, verb Verb, hosts []string, opts ...Option) *rollout.Rollout {
	r := &rollout.Rollout{
		Hosts: hosts,
		Plan: func(ctx context.Context, host string) (*lifecycle.Plan, error) {
			return Plan(ctx, verb, site.Host(host), opts...)
		},
		Planner: Planner(site, opts...),
		Options: site.options(),
		Poll:    site.Poll,
	}
	if !isNil(site.Kube) {
		r.Out = func(ctx context.Context) ([]lifecycle.Outage, error) { return site.outFor(ctx, verb) }
	}
	return r
}

// kindOf returns the kind of a verb's plans, or "" for a verb that is not of this package.
func kindOf(ctx context.Context, verb Verb, h Host, opts ...Option) (kind string, err error) {
	err = verb(ctx, h, append(opts[:len(opts):len(opts)], option(func(r *request) { r.kind = &kind }))...)
	return kind, err
}

// options returns the options for every run of the site.
func (s *Site) options() []lifecycle.Option {
	return []lifecycle.Option{lifecycle.WithJournal(s.Journal), lifecycle.WithObserver(s.Observe), lifecycle.WithActor(s.Actor)}
}
