package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/journal"
)

// Plans returns a [Work] that makes and runs a plan for every worker of the layout, width at a
// time, without jobs. planner returns the planner for resumed runs.
func Plans(
	width int, plan func(ctx context.Context, p *Process, host string) (*lifecycle.Plan, error),
	planner func(*Process) lifecycle.Planner,
) Work {
	return func(ctx context.Context, p *Process) error {
		return p.ForEachHost(ctx, workerNames(p.Cluster), width, func(ctx context.Context, host string) error {
			t := &hostTask{process: p, host: host, plan: plan, planner: planner(p)}
			return t.runOrResumeUntilDone(ctx)
		})
	}
}

// workerNames returns the names of the cluster's workers.
func workerNames(cluster *fakes.Cluster) []string {
	var hosts []string
	nodes, _ := cluster.Nodes(context.Background()) // there are no faults for this call
	for _, n := range nodes {
		if n.Role == lifecycle.Worker {
			hosts = append(hosts, n.Name)
		}
	}
	return hosts
}

// hostTask runs the plans of one host until the end.
type hostTask struct {
	process *Process
	host    string
	plan    func(context.Context, *Process, string) (*lifecycle.Plan, error)
	planner lifecycle.Planner
}

const (
	maxRefusals   = 5                // limit of refused runs for a host
	retryInterval = time.Minute      // polling interval
	planTimeout   = 10 * time.Minute // limit for planning
	maxRounds     = 4 * 24 * 60      // outlasts Config.RecoveryTimeout
)

func (t *hostTask) runOrResumeUntilDone(ctx context.Context) error {
	refusals := 0
	var last error
	for range maxRounds {
		id, state, ended, err := t.findLatestRun(ctx)
		switch {
		case err != nil:
			last = err
		case id != "" && state == lifecycle.StateOpen:
			last = engine.Resume(ctx, id, t.planner, t.process.Options()...)
			if lifecycle.StateOf(last) == "" && !isRetryableError(last) {
				return last // not temporary
			}
		case id != "" && !t.shouldRunAgain(state, ended):
			return nil
		default:
			if last = t.planAndRun(ctx); lifecycle.StateOf(last) == lifecycle.StateRefused {
				refusals++
			}
		}

		if ctx.Err() != nil || last == nil {
			return ctx.Err()
		}
		if refusals == maxRefusals {
			return fmt.Errorf("%s was refused %d times: %w", t.host, maxRefusals, last)
		}
		if err := clock.Sleep(ctx, retryInterval); err != nil {
			return err
		}
	}
	return last
}

// shouldRunAgain simulates an operator who retries one in four failed runs, and only once.
func (t *hostTask) shouldRunAgain(state lifecycle.State, endedRuns int) bool {
	return state != lifecycle.StateDone && endedRuns <= 1 && t.process.Rand("again "+t.host).IntN(4) == 0
}

// isRetryableError reports whether to try again later.
func isRetryableError(err error) bool {
	var held *lifecycle.LockedError
	switch lifecycle.KindOf(err) {
	case lifecycle.Unavailable, lifecycle.Unknown, lifecycle.Timeout, lifecycle.Precondition, lifecycle.Incomplete:
		// Precondition: the run has ended in the meantime
		return true
	}
	return err == nil || errors.As(err, &held)
}

func (t *hostTask) planAndRun(ctx context.Context) error {
	planning, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	plan, err := t.plan(planning, t.process, t.host)
	if err != nil {
		return err
	}
	return engine.Run(ctx, plan, t.process.Options()...)
}

// findLatestRun returns the host's open or else latest run, and the number of ended runs.
func (t *hostTask) findLatestRun(ctx context.Context) (id string, state lifecycle.State, ended int, err error) {
	runs, err := t.process.Journal.Find(ctx, journal.Query{Target: t.host})
	if err != nil {
		return "", "", 0, err
	}

	for _, h := range slices.Backward(runs) {
		if state != lifecycle.StateOpen {
			id, state = h.Run, h.State
		}
		if h.State != lifecycle.StateOpen {
			ended++
		}
	}
	return id, state, ended, nil
}
