package ncn

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/job"
)

// statusTimeout limits a query for a status that programs poll.
const statusTimeout = 5 * time.Second

// describeHosts implements [job.Definition].DescribeHosts. It omits what it cannot read, because a
// job's status is needed most while the cluster is down.
func (b batch) describeHosts(
	ctx context.Context, s job.Status, detail job.Detail, probes *soakProbes,
) []job.HostStatus {
	soaks := b.findUnrecordedSoakFailures(ctx, s, detail, probes)
	locks := b.readLocksLeftBehind(ctx, s)
	readsRuns := b.spec.Op.Erases() && (detail == job.WithSteps || s.Owner == "")

	hosts := slices.Clone(s.Hosts)
	for i := range hosts {
		h := &hosts[i]
		if problem := soaks[h.Name]; problem != "" {
			h.FailedSoak = problem
		}
		if lock := locks.Lock(h.Name); lock != nil && isLeftUnfinished(*h) {
			h.OutOfService = lock.Job == b.job && lock.Stage == disruption.Changed
		}
		if readsRuns && h.Run != "" {
			h.RescueCopies = b.listRescueCopies(ctx, *h)
		}
	}
	return hosts
}

// findUnrecordedSoakFailures checks the soaking nodes of a job that is between two waves, because
// the job itself does so only at the end of the soak. It returns the problems by node.
func (b batch) findUnrecordedSoakFailures(
	ctx context.Context, s job.Status, detail job.Detail, probes *soakProbes,
) map[string]string {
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
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	done, _ := b.listDoneNodes(ctx)
	done = slices.DeleteFunc(done, func(h scheduler.DoneHost) bool { return !h.IsSoaking || h.FailedSoak != "" })
	found := mapParallel(done, func(h scheduler.DoneHost) string {
		return probes.reuseOrRun(h.Run, b.site.currentTime(), func() string { return b.probeSoak(ctx, s, h) })
	})
	problems := map[string]string{}
	for i, h := range done {
		problems[h.Host] = found[i]
	}
	return problems
}

// probeSoak returns why the node has failed its soak, or "". A later job, such as a rollback,
// explains a new boot, but the health gate that has halted a job does not accept that.
func (b batch) probeSoak(ctx context.Context, s job.Status, h scheduler.DoneHost) string {
	if last, _ := b.site.findLastJobThatStopped(ctx, h.Host); last != b.job && s.Halted == "" {
		return ""
	}
	return problemOfSoak(b.checkSoak(ctx, h))
}

// soakProbes keeps each result of probeSoak for a minute, because programs poll a job's status
// every few seconds, and a soak may last for days.
type soakProbes struct {
	mu    sync.Mutex
	byRun map[string]soakProbe
}

func newSoakProbes() *soakProbes { return &soakProbes{byRun: map[string]soakProbe{}} }

type soakProbe struct {
	began   time.Time
	problem string
}

func (p *soakProbes) reuseOrRun(run string, now time.Time, probe func() string) string {
	p.mu.Lock()
	maps.DeleteFunc(p.byRun, func(_ string, old soakProbe) bool { return now.Sub(old.began).Abs() >= time.Minute })
	last, isKnown := p.byRun[run]
	p.mu.Unlock()
	if isKnown {
		return last.problem
	}

	problem := probe()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.byRun[run] = soakProbe{began: now, problem: problem}
	return problem
}

func isLeftUnfinished(h job.HostStatus) bool { return h.Attempts > 0 && h.State != job.HostDone }

// readLocksLeftBehind returns the lock table if the job has ended with an unfinished node, and
// otherwise an empty table.
func (b batch) readLocksLeftBehind(ctx context.Context, s job.Status) disruption.Table {
	if s.State == lifecycle.StateOpen || !b.site.hasLocks() || !slices.ContainsFunc(s.Hosts, isLeftUnfinished) {
		return disruption.Table{}
	}

	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	table, _ := disruption.Read(ctx, b.site.lockStore())
	return table
}

// listRescueCopies returns the prefixes of the copies that the node's runs have stored, newest
// first.
func (b batch) listRescueCopies(ctx context.Context, h job.HostStatus) (prefixes []string) {
	runs, _ := b.site.loadRuns(ctx, append(slices.Clip(h.EarlierRuns), h.Run)...)
	for _, run := range slices.Backward(runs) {
		if f := run.facts; f.Rescue != nil && (history{run}).hasSucceeded(stepid.Backup) {
			prefixes = append(prefixes, backup.Prefix(f.Node.Name+RescueSuffix, f.Planned, f.Plan))
		}
	}
	return slices.Compact(prefixes)
}
