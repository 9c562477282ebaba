package sim

import (
	"context"
	"errors"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

const (
	rolloutID         = "rollout"
	maxUpgradeRetries = 3
)

// Rebuilds returns a [Work] that rebuilds every worker of the layout, width at a time. As in
// ncnctl, each rebuild is a job of one node. The Work sets Op, Hosts and Role of the spec. Like an
// operator, the Work continues a job that was refused a few times, and sometimes one that failed.
func Rebuilds(width int, spec ncn.Spec) Work {
	return func(ctx context.Context, p *Process) error {
		p.Site.Limits.MaxUnavailable = width
		return p.ForEachHost(ctx, workerNames(p.Cluster), width, func(ctx context.Context, host string) error {
			shouldContinue := func(ended scheduler.Status) bool {
				h := ended.Hosts.Hosts[0]
				if len(h.EarlierRuns) == 0 && h.State == lifecycle.StateRefused {
					return h.Attempts < maxRefusals
				}
				return len(h.EarlierRuns) == 0 && h.Attempts <= maxRefusals && p.Rand("again "+host).IntN(4) == 0
			}
			return p.runJob(ctx, "rebuild-"+host, rebuildOf(spec, host), shouldContinue)
		})
	}
}

// Rollout returns a [Work] that rebuilds every worker of the layout as one job under the policy,
// and runs the job until it has ended. The spec is as for [Rebuilds].
func Rollout(policy rollout.Policy, spec ncn.Spec) Work {
	spec.Policy = policy
	return func(ctx context.Context, p *Process) error {
		return p.runJob(ctx, rolloutID, rebuildOf(spec, workerNames(p.Cluster)...), neverContinue)
	}
}

// Upgrade returns a [Work] that upgrades every node of the layout as a job, and runs the job
// until it has ended. The Work sets Op, Hosts and Role of the spec. A failed upgrade is continued a
// few times, as by an operator.
func Upgrade(spec ncn.Spec) Work {
	return func(ctx context.Context, p *Process) error {
		spec := spec
		spec.Op = ncn.OpUpgrade
		spec.Role = ncn.AnyRole
		spec.Hosts = nil
		nodes, _ := p.Cluster.Nodes(context.Background()) //nolint:contextcheck // a call without faults
		for _, n := range nodes {
			spec.Hosts = append(spec.Hosts, n.Name)
		}

		retries := 0
		return p.runJob(ctx, rolloutID, spec, func(scheduler.Status) bool {
			retries++
			return retries <= maxUpgradeRetries
		})
	}
}

func rebuildOf(spec ncn.Spec, hosts ...string) ncn.Spec {
	spec.Op = ncn.OpRebuild
	spec.Hosts = hosts
	spec.Role = ncn.Worker
	return spec
}

func neverContinue(scheduler.Status) bool { return false }

func (p *Process) newJobService() *job.Service {
	jobs := job.New(p.Journal, ncn.Kind(p.Site)).With(p.Options()...)
	jobs.PollInterval = p.Site.PollInterval
	return jobs
}

// runJob submits a job unless it exists, and runs the job until it has ended. shouldContinue is
// asked after a failure or a cancellation.
func (p *Process) runJob(
	ctx context.Context,
	id string,
	spec ncn.Spec,
	shouldContinue func(scheduler.Status) bool,
) error {
	jobs := p.newJobService()
	for {
		status, err := scheduler.Load(ctx, p.Journal, id)
		switch {
		case errors.Is(err, lifecycle.NotFound):
			if _, err = jobs.Submit(ctx, spec, job.WithID(id)); !isRetryableError(err) {
				return err
			}
		case err != nil: // retried below
		case status.State == lifecycle.StateOpen:
			err = jobs.Execute(ctx, id)
		case status.State == lifecycle.StateDone || !shouldContinue(status):
			return nil
		default:
			err = jobs.Continue(ctx, id)
		}

		if err == nil {
			continue
		}
		if err := clock.Sleep(ctx, retryInterval); err != nil {
			return err
		}
	}
}
