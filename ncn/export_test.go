package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
)

// These functions let tests change the cluster between the planning and the run of one node, which
// a job does in one go.

// Plan plans an operation for the node, with the options of its verb.
func (h Host) Plan(ctx context.Context, op Op, opts ...Option) (*lifecycle.Plan, error) {
	o, err := newRequest(op, []string{h.Name}, opts)
	if err != nil {
		return nil, err
	}
	plans, err := h.site.Plan(ctx, o.spec)
	if err != nil {
		return nil, err
	}
	return plans[0], nil
}

// Plan plans each host of a spec outside a job.
func (s *Site) Plan(ctx context.Context, spec Spec) ([]*lifecycle.Plan, error) {
	b, err := resolveBatch(ctx, s, spec)
	if err != nil {
		return nil, wrapRefusal(err, "")
	}
	var plans []*lifecycle.Plan
	for _, m := range b.members {
		p, _, err := b.planMember(ctx, m, nil)
		if err != nil {
			return nil, wrapRefusal(err, m.Host)
		}
		plans = append(plans, p)
	}
	return plans, nil
}

// Planner restores the plans of the site from the journal.
func Planner(site *Site) lifecycle.Planner { return batch{site: site}.restorePlan }

// Run runs a plan outside a job.
func (s *Site) Run(ctx context.Context, p *lifecycle.Plan, opts ...lifecycle.Option) error {
	return engine.Run(ctx, p, append(opts, engine.WithJournal(s.Journal), lifecycle.WithObserver(s.Observer))...)
}

// Resume continues an interrupted run. The run of a verb goes on with its job, and has the verb's
// error.
func (s *Site) Resume(ctx context.Context, run string) error {
	jobs := s.newJobService(nil)
	if id, _, err := jobs.Locate(ctx, run); err == nil {
		return errorOfFailedHost(ctx, jobs, jobs.Drive(ctx, id))
	}
	return engine.Resume(ctx, run, Planner(s), engine.WithJournal(s.Journal), lifecycle.WithObserver(s.Observer))
}

// WithObserver returns the host in a copy of its site that has a further observer.
func (h Host) WithObserver(observe lifecycle.Observer) Host {
	site := *h.site
	site.Observer = func(e lifecycle.Event) {
		if h.site.Observer != nil {
			h.site.Observer(e)
		}
		observe(e)
	}
	return site.Host(h.Name)
}

func (o Op) Phases() []Phase { return slices.Clone(o.phases()) }

// CheckTable returns the site's table of checks.
func (s *Site) CheckTable() []Check { return s.allChecks() }

// Waivable returns the names that a request can waive.
func (s *Site) Waivable() []string { return s.listWaivers() }
