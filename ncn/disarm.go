package ncn

import (
	"context"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// A run whose program has died keeps its node until somebody continues or cancels it. The node may
// be armed meanwhile, so a disarm works all the same. A run that is being driven still refuses a
// disarm.

// findOpenRun returns the open run that has locked a node, or "".
func (s *Site) findOpenRun(ctx context.Context, node string) (string, error) {
	if isNil(s.Journal) {
		return "", nil
	}
	heads, err := s.Journal.Find(ctx, journal.Query{Target: node, Open: true})
	i := slices.IndexFunc(heads, func(h journal.RunSummary) bool {
		return !h.ReadOnly && h.Target == node && h.Kind != OpDisarm.runKind()
	})
	if i < 0 {
		return "", err
	}
	return heads[i].Run, err
}

// withOpenRunLease calls f while holding the lease of the node's open run, so that no program can
// continue the run. If a program is driving the run, the error is a Conflict with a
// [lifecycle.LockedError].
func (s *Site) withOpenRunLease(ctx context.Context, node, run string, f func(context.Context) error) error {
	lease, err := s.Journal.Acquire(ctx, node, run, lifecycle.DefaultOwner())
	if err != nil {
		return err
	}
	defer func() { _ = s.Journal.Release(context.WithoutCancel(ctx), lease) }() // the lock ends with the process
	return f(ctx)
}

// checkNoActiveRun refuses nodes whose open run is being driven.
func (s *Site) checkNoActiveRun(ctx context.Context, nodes []string) error {
	for _, node := range nodes {
		run, err := s.findOpenRun(ctx, node)
		if err == nil && run != "" {
			err = s.withOpenRunLease(ctx, node, run, func(context.Context) error { return nil })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *factReader) findInterruptedRun(ctx context.Context) (err error) {
	node := r.facts.Node.Name
	if r.facts.HeldBy, err = r.site.findOpenRun(ctx, node); err != nil || r.facts.HeldBy == "" {
		return err
	}
	return r.site.checkNoActiveRun(ctx, []string{node})
}

// useSeparateDisarmLock gives a disarm plan a separate lock. Each of its steps takes the node's
// lock only while it runs.
func (p *planner) useSeparateDisarmLock(plan *lifecycle.Plan) {
	if p.facts.HeldBy == "" || isNil(p.site.Journal) {
		return
	}
	plan.Lock = "disarm_" + plan.Target
	for i, s := range plan.Steps {
		plan.Steps[i].Do = func(ctx context.Context) error {
			return p.site.withOpenRunLease(ctx, p.facts.Node.Name, p.facts.HeldBy, s.Do)
		}
	}
}
