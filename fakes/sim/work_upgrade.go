package sim

import (
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// maxUpgradeRetries is the maximum number of retries of a failed upgrade.
const maxUpgradeRetries = 3

// Upgrade returns a [Work] that upgrades every node of the layout as a job, and drives the job
// until it has ended. The Work sets Op, Hosts and Role of the spec; opts are those of [ncn.Kind]. A
// failed upgrade is retried a few times, as by an operator.
func Upgrade(spec ncn.Spec, opts ...ncn.Option) Work {
	return func(ctx context.Context, p *Process) error {
		jobs := job.New(p.Journal, ncn.Kind(p.Site, opts...)).With(p.Options()...)
		for retried := 0; ; {
			err := p.submitAndDriveUpgrade(ctx, jobs, spec)
			if ctx.Err() != nil || err == nil {
				return ctx.Err()
			}
			status, look := lifecycle.StatusOf(ctx, p.Journal, rolloutID)
			switch {
			case look == nil && (status.State == lifecycle.StateDone ||
				status.State != lifecycle.StateOpen && retried == maxUpgradeRetries):
				return nil
			case look == nil && status.State != lifecycle.StateOpen:
				retried++
				_ = jobs.Retry(ctx, rolloutID) // the next status shows the result
			case errors.Is(look, lifecycle.NotFound) && !isRetryableError(err):
				return err
			}
			if err := sleepContext(ctx, retryInterval); err != nil {
				return err
			}
		}
	}
}

func (p *Process) submitAndDriveUpgrade(ctx context.Context, jobs *job.Service, spec ncn.Spec) error {
	looking, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	nodes, err := p.Site.Inventory.Nodes(looking)
	if err != nil {
		return err
	}
	spec.Op, spec.Hosts, spec.Role = ncn.OpUpgrade, nil, ncn.AnyRole
	for _, n := range nodes {
		spec.Hosts = append(spec.Hosts, n.Name)
	}
	if _, err := jobs.Submit(ctx, spec, job.WithID(rolloutID)); err != nil {
		return err
	}
	return jobs.Drive(ctx, rolloutID)
}
