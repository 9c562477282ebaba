package scaletest_test

import (
	"context"
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/scaletest"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

func rebuildOneWorker() ncn.Spec {
	return ncn.Spec{Op: ncn.OpRebuild, Hosts: workerNames(1), Role: ncn.Worker}
}

func TestEndedRunsOfOtherHostsAreNotRead(t *testing.T) {
	tests := map[string]func(context.Context, *ncn.Site, *job.Service) error{
		"plan a worker": func(ctx context.Context, site *ncn.Site, _ *job.Service) error {
			return planOneWorker(ctx, site)
		},
		"rebuild a master": func(ctx context.Context, site *ncn.Site, _ *job.Service) error {
			return ncn.Rebuild(ctx, site.Host("ncn-m002"), ncn.Master)
		},
		"rebuild a storage node": func(ctx context.Context, site *ncn.Site, _ *job.Service) error {
			return ncn.Rebuild(ctx, site.Host("ncn-s002"), ncn.Storage)
		},
		"show the nodes": func(ctx context.Context, site *ncn.Site, _ *job.Service) error {
			return errOf(site.NodeStates(ctx))
		},
		"submit a single-node operation": func(ctx context.Context, _ *ncn.Site, j *job.Service) error {
			return errOf(j.Submit(ctx, rebuildOneWorker()))
		},
		"create a maintenance session": func(ctx context.Context, _ *ncn.Site, j *job.Service) error {
			return errOf(j.Submit(ctx, newSession(time.Now())))
		},
		"create a CRUS session": func(ctx context.Context, _ *ncn.Site, j *job.Service) error {
			return errOf(j.Submit(ctx, crus.Spec{
				StartingLabel: "all", UpgradingLabel: "upgrading", FailedLabel: "failed",
				UpgradeStepSize: 1, UpgradeTemplateID: "new", WorkloadManagerType: "slurm",
			}))
		},
		"list maintenance sessions": func(ctx context.Context, _ *ncn.Site, j *job.Service) error {
			return errOf(j.List(ctx, job.Filter{Kind: maintenance.Session{}.JobKind()}))
		},
		"list the newest jobs": func(ctx context.Context, _ *ncn.Site, j *job.Service) error {
			return errOf(j.List(ctx, job.Filter{Limit: 3}))
		},
		"serve for 5 idle minutes": func(ctx context.Context, _ *ncn.Site, j *job.Service) error {
			ctx, cancel := context.WithTimeout(ctx, 5*time.Minute+time.Second)
			defer cancel()
			return j.Serve(ctx)
		},
	}
	for name, do := range tests {
		t.Run(name, func(t *testing.T) {
			countReads := func(endedRuns int) (items int64) {
				synctest.Test(t, func(t *testing.T) {
					cluster := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3, Storage: 3, Compute: 2})
					cluster.Compute().CreateGroup("all", cluster.Compute().Nodes()...)
					cluster.Compute().CreateGroup("upgrading")
					cluster.Compute().CreateGroup("failed")
					cluster.Compute().CreateBOSTemplate("new", "all")
					require.NoError(t, scaletest.AddEndedRuns(t.Context(), cluster.Journal(), endedRuns))
					time.Sleep(time.Minute) // in simulated time, so that those runs are older than the new ones

					j := &countedJournal{Journal: cluster.Journal()}
					site := cluster.Site()
					site.Journal = j
					jobs := job.New(j, ncn.Kind(site), maintenance.Kind(maintenance.Config{Site: site}),
						crus.Kind(crus.Session{Groups: cluster.Groups(), Boot: cluster.BOS(), WLM: cluster.Slurm()}))

					require.NoError(t, do(t.Context(), site, jobs))
					items = j.items.Load()
				})
				return items
			}

			require.LessOrEqual(t, countReads(400), countReads(0)+50, "records read with 400 ended runs, and with none")
		})
	}
}

// countBytesRead returns the number of bytes that this process has read from files.
func countBytesRead(tb testing.TB) (n int64) {
	text, _ := os.ReadFile("/proc/self/io")
	if _, err := fmt.Sscanf(string(text), "rchar: %d", &n); err != nil {
		tb.Skip("this system does not count the bytes that a process reads")
	}
	return n
}

// The directory journal must not scan old runs internally either. A new Dir has no cache, like a
// new ncnctl process.
func TestDirectoryIsNotScanned(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, scaletest.CreateJournalWithOldRuns(t.Context(), dir, 200))
	site := fakes.NewCluster(t, fakes.Layout{Workers: 3}).Site()
	site.Journal = journal.NewDir(dir)

	before := countBytesRead(t)
	require.NoError(t, planOneWorker(t.Context(), site))
	require.NoError(t, errOf(job.New(site.Journal, ncn.Kind(site)).Submit(t.Context(), rebuildOneWorker())))

	require.Less(t, countBytesRead(t)-before, int64(20_000), "bytes read for a node without earlier runs")
}

// BenchmarkAgedJournal plans a rebuild, and serves an idle journal for 100 polls.
func BenchmarkAgedJournal(b *testing.B) {
	for _, endedRuns := range []int{0, 20_000} {
		dir := b.TempDir()
		require.NoError(b, scaletest.CreateJournalWithOldRuns(b.Context(), dir, endedRuns))
		site := fakes.NewCluster(b, fakes.Layout{Workers: 3}).Site()
		site.Journal = journal.NewDir(dir)

		b.Run(fmt.Sprintf("plan/ended=%d", endedRuns), func(b *testing.B) {
			for b.Loop() {
				require.NoError(b, planOneWorker(b.Context(), site))
			}
		})

		b.Run(fmt.Sprintf("idle-server/ended=%d", endedRuns), func(b *testing.B) {
			j := &countedJournal{Journal: site.Journal}
			jobs := job.New(j, ncn.Kind(site))
			jobs.PollInterval = time.Millisecond
			before := countBytesRead(b)

			for b.Loop() {
				ctx, cancel := context.WithTimeout(b.Context(), 100*jobs.PollInterval)
				require.NoError(b, jobs.Serve(ctx))
				cancel()
			}

			b.ReportMetric(0, "ns/op")
			b.ReportMetric(float64(j.items.Load())/float64(b.N), "records/op")
			b.ReportMetric(float64(countBytesRead(b)-before)/float64(b.N), "read-B/op")
		})
	}
}

func planOneWorker(ctx context.Context, site *ncn.Site) error {
	preview, _ := job.New(site.Journal, ncn.Kind(site)).Preview(ctx, rebuildOneWorker(), job.SkipSteps())
	return preview.Err()
}
