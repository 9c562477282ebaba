package scaletest_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/scaletest"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestNightlyBackupsAndValidationsAreNotRead(t *testing.T) {
	site := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2, Fast: true}).Site()
	require.NoError(t, ncn.Backup(t.Context(), site.Host("worker1")))
	validate := ncn.Spec{Op: ncn.OpValidate, Hosts: []string{"worker1"}}
	require.NoError(t, job.New(site.Journal, ncn.Kind(site)).Run(t.Context(), validate))
	dirs := map[int]string{60: t.TempDir(), 120: t.TempDir()}
	for nights, dir := range dirs {
		runs, err := scaletest.RepeatNightly(t.Context(), site.Journal, nights)
		require.NoError(t, err)
		require.NoError(t, scaletest.WriteJournal(t.Context(), dir, runs))
	}

	tests := map[string]func(context.Context, *job.Service) error{
		"show the nodes":    func(ctx context.Context, _ *job.Service) error { return errOf(site.NodeStates(ctx)) },
		"find failed soaks": func(ctx context.Context, _ *job.Service) error { return errOf(site.FailedSoaks(ctx)) },
		"preview a reboot": func(ctx context.Context, jobs *job.Service) error {
			return errOf(jobs.Preview(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}}))
		},
	}
	for name, do := range tests {
		t.Run(name, func(t *testing.T) {
			countBytes := func(nights int) int64 {
				site.Journal = journal.NewDir(dirs[nights])
				before := countBytesRead(t)
				require.NoError(t, do(t.Context(), job.New(site.Journal, ncn.Kind(site))))
				return countBytesRead(t) - before
			}

			require.Less(t, countBytes(120), countBytes(60)+20_000, "bytes read after 120 nights, and after 60")
		})
	}
}
