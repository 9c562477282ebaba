package ncn

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn/internal/hostservice"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// This file checks soaking nodes for a job's status. It runs none of the site's own checks, because
// anyone who may read the status triggers it.

// probeSoakingNodes checks the soaking nodes of a job that is between two waves, because the job
// itself does so only at the end of the soak. It returns the results by node.
func (b batch) probeSoakingNodes(
	ctx context.Context, s job.Status, detail job.Detail, probes *soakProbes,
) map[string]soakProbe {
	isInWave := slices.ContainsFunc(s.Hosts, func(h job.HostStatus) bool {
		return h.State == job.HostRunning || h.State.IsFailure() && s.State != lifecycle.StateOpen
	})
	mayHaveGateAhead := s.State == lifecycle.StateOpen || s.Halted != "" || s.Canceled != ""
	isBetweenWaves := mayHaveGateAhead && hasHostIn(s, job.HostWaiting) && !isInWave
	if !b.checksHealthBetweenWaves() || !isBetweenWaves {
		return nil
	}

	timeout := statusTimeout
	switch isPolled := detail == job.WithOverview || s.Owner != "" && s.Paused == ""; {
	case !isPolled:
		probes, timeout = newSoakProbes(), planTimeout
	case s.Policy.Waves.Soak == 0:
		return nil
	}
	ctx, cancel := context.WithTimeout(jobscope.ForView(ctx), timeout)
	defer cancel()

	done, _ := b.listDoneNodes(ctx)
	done = slices.DeleteFunc(done, func(h scheduler.DoneHost) bool { return !h.IsSoaking || h.FailedSoak != "" })
	found := mapParallel(done, func(h scheduler.DoneHost) soakProbe {
		return probes.reuseOrRun(ctx, h.Run, b.site.currentTime(), func() soakProbe { return b.probeSoak(ctx, s, h) })
	})
	byNode := map[string]soakProbe{}
	for i, h := range done {
		byNode[h.Host] = found[i]
	}
	return byNode
}

// soakProbe is what a probe has found. It names no problem if the node's state is unknown.
type soakProbe struct {
	began              time.Time
	failure, unhealthy string
}

// probeSoak checks one soaking node. A later job, such as a rollback, explains a new boot, but the
// health gate that has halted a job does not accept that.
func (b batch) probeSoak(ctx context.Context, s job.Status, h scheduler.DoneHost) soakProbe {
	if last, _ := b.site.findLastJobThatStopped(ctx, h.Host); last != b.job && s.Halted == "" {
		return soakProbe{}
	}

	var runs history
	if h.IsCanary && s.State == lifecycle.StateOpen && !b.site.isRetired(ctx, h.Host) {
		runs, _ = b.site.loadRunsForWaveCheck(ctx, h) // without them, its health is unknown
	}
	if len(runs) == 0 || ctx.Err() != nil {
		return soakProbe{failure: problemOfSoak(b.checkSoak(ctx, h))}
	}

	node := runs[len(runs)-1].facts.Node
	if _, err := b.site.newMachine(node).Inspect(ctx); err != nil {
		isSilent := errors.Is(err, lifecycle.Unavailable) || errors.Is(ctx.Err(), context.DeadlineExceeded)
		if isSilent && !step.IsRunnerFailure(err) {
			return soakProbe{unhealthy: "the node does not respond"}
		}
		return soakProbe{}
	}
	if failure := problemOfSoak(b.checkSoak(ctx, h)); failure != "" {
		return soakProbe{failure: failure}
	}
	return soakProbe{unhealthy: b.findHealthProblem(ctx, node, runs.firstServiceBaseline())}
}

// findHealthProblem returns why a reachable node fails the check "healthy" or "services", or "".
func (b batch) findHealthProblem(ctx context.Context, node lifecycle.Node, services *hostservice.Baseline) string {
	if b.site.requireTransports(b.site.transportsNeededByGates(node.Role)...) != nil {
		return ""
	}
	err := b.site.newSafetyGates(nil).CheckHealthy(ctx, node)
	if lifecycle.KindOf(err) == lifecycle.Precondition && ctx.Err() == nil {
		return lifecycle.CauseText(err)
	}
	if services == nil || b.spec.waiversOf(node.Name).hasWaiver(checkServices) {
		return ""
	}

	sample, err := hostservice.ReadSample(ctx, b.site.newMachine(node), *services)
	if err != nil {
		return ""
	}
	if err := sample.Check(hostservice.Sample{}); err != nil {
		return lifecycle.CauseText(err)
	}
	return ""
}

// soakProbes keeps each result of probeSoak for a minute, because programs poll a job's status
// every few seconds, and a soak may last for days.
type soakProbes struct {
	mu    sync.Mutex
	byRun map[string]soakProbe
}

func newSoakProbes() *soakProbes { return &soakProbes{byRun: map[string]soakProbe{}} }

func (p *soakProbes) reuseOrRun(ctx context.Context, run string, now time.Time, probe func() soakProbe) soakProbe {
	p.mu.Lock()
	maps.DeleteFunc(p.byRun, func(_ string, old soakProbe) bool { return now.Sub(old.began).Abs() >= time.Minute })
	last, isKnown := p.byRun[run]
	p.mu.Unlock()
	if isKnown {
		return last
	}

	result := probe()
	if errors.Is(ctx.Err(), context.Canceled) { // a reader who has left must not hide a failure from others
		return result
	}
	result.began = now
	p.mu.Lock()
	defer p.mu.Unlock()
	p.byRun[run] = result
	return result
}
