package sim

import (
	"context"
	"errors"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// retries is the maximum number of retries of a failed upgrade.
const retries = 3

// Upgrade returns a [Work] that upgrades every node of the layout with [ncn.Upgrade], and resumes the upgrade until it has
// ended. A failed upgrade is retried a few times, as by an operator.
func Upgrade(opts ...ncn.Option) Work {
	return func(ctx context.Context, p *Process) error {
		for retried := 0; ; {
			err := p.upgrade(ctx, opts)
			if ctx.Err() != nil || err == nil {
				return ctx.Err()
			}
			status, look := lifecycle.StatusOf(ctx, p.Journal, rolloutID)
			switch {
			case look == nil && (status.State == lifecycle.Done || status.State != lifecycle.Open && retried == retries):
				return nil
			case look == nil && status.State != lifecycle.Open:
				retried++
				_ = (&rollout.Jobs{Journal: p.Journal, Options: p.Options()}).Retry(ctx, rolloutID) // the next status shows the result
			case errors.Is(look, lifecycle.NotFound) && !isTemporary(err):
				return err
			}
			if err := pauseFor(ctx, wait); err != nil {
				return err
			}
		}
	}
}

func (p *Process) upgrade(ctx context.Context, opts []ncn.Option) error {
	looking, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	nodes, err := p.Site.Inventory.Nodes(looking)
	if err != nil {
		return err
	}
	var hosts []string
	for _, n := range nodes {
		hosts = append(hosts, n.Name)
	}
	r, err := ncn.Upgrade(ctx, p.Site, hosts, slices.Clip(opts)...)
	if err != nil {
		return err
	}
	r.ID = rolloutID
	r.Plan = func(ctx context.Context, host string) (*lifecycle.Plan, error) {
		site := *p.Site // the plan must have the run's ID, which is part of the backup's name
		site.NewID = func() string { return rolloutID + "-" + host }
		own, err := ncn.Jobs(&site).Make(ctx, r.Job)
		if err != nil {
			return nil, err
		}
		return own.Plan(ctx, host)
	}
	return r.Run(ctx, p.Options()...)
}
