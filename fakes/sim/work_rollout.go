package sim

import (
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

const rolloutID = "rollout"

// Rollout returns a [Work] that rebuilds every worker of the layout as one [rollout.Rollout] under
// the policy, and resumes the rollout until it has ended. Nodes that do not answer count as out of
// service. The spec and opts are as for [Rebuilds].
func Rollout(policy rollout.Policy, spec ncn.Spec, opts ...ncn.Option) Work {
	return func(ctx context.Context, p *Process) error {
		p.s.mu.Lock()
		p.deadline = policy.HostDeadline
		p.s.mu.Unlock()
		for {
			r := rollout.Rollout{
				ID: rolloutID, Policy: policy, Hosts: workerNames(p.Cluster), Unavailable: p.listDownNodes,
				Planner: ncn.Planner(p.Site, opts...),
				Plan: func(ctx context.Context, host string) (*lifecycle.Plan, error) {
					site := *p.Site // the plan must have the run's ID, which is part of the backup's name
					site.NewID = func() string { return rolloutID + "-" + host }
					return planRebuild(ctx, &site, host, spec, opts)
				},
			}
			err := r.Run(ctx, p.Options()...)
			switch state := lifecycle.StateOf(err); {
			case ctx.Err() != nil:
				return ctx.Err()
			case state != "" && state != lifecycle.StateOpen:
				return nil
			case state == "" && lifecycle.KindOf(err) == lifecycle.Precondition: // the rollout has ended
				return nil
			case state == "" && !isRetryableError(err) && !errors.Is(err, lifecycle.Conflict):
				return err
			}
			if err := sleepContext(ctx, retryInterval); err != nil {
				return err
			}
		}
	}
}

// listDownNodes returns the nodes that do not answer.
func (p *Process) listDownNodes(ctx context.Context) ([]lifecycle.Outage, error) {
	nodes, err := p.Site.Inventory.Nodes(ctx)
	var list []lifecycle.Outage
	for _, n := range nodes {
		if m := p.Cluster.Machine(n.Name); m != nil && !m.IsUp() {
			list = append(list, lifecycle.Outage{Host: n.Name, Reason: "does not answer"})
		}
	}
	return list, err
}
