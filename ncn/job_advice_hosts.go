package ncn

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/disruption"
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
	soaks := b.probeSoakingNodes(ctx, s, detail, probes)
	locks := b.readLocksLeftBehind(ctx, s)
	readsRuns := b.spec.Op.Erases() && (detail == job.WithSteps || s.Owner == "")

	groups := map[string]string{}
	for _, m := range b.members {
		groups[m.Host] = m.SiteGroup
	}

	hosts := slices.Clone(s.Hosts)
	for i := range hosts {
		h := &hosts[i]
		h.SiteGroup = groups[h.Name]
		h.FailedSoak = cmp.Or(soaks[h.Name].failure, h.FailedSoak)
		h.Unhealthy = soaks[h.Name].unhealthy
		if lock := locks.Lock(h.Name); lock != nil && isLeftUnfinished(*h) {
			h.OutOfService = lock.Job == b.job && lock.Stage == disruption.Changed
		}
		if readsRuns && h.Run != "" {
			h.RescueCopies = b.listRescueCopies(ctx, *h)
		}
	}
	return hosts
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
