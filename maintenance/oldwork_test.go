package maintenance_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestNewSessionDoesNotJoinLastMonthsSession(t *testing.T) {
	runInSynctest(t, fakes.Layout{Workers: 3}, func(ctx context.Context, t *testing.T, s *testCluster) {
		flash := newPlugin("flash", ncn.Drained, ncn.Func(func(context.Context, ncn.Task) error { return nil }))
		jobs := job.New(s.Journal(), maintenance.Kind(maintenance.Config{Site: siteWithPlugins(s.Cluster, flash)}))
		session := mustParseSession(t, twoHosts)
		session.Actions = []maintenance.Action{{Plugin: "flash", Type: maintenance.ActionHost}}
		alive, die := context.WithCancel(ctx)
		defer die()
		require.Error(t, jobs.With(lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Step == "uncordon" {
				die()
			}
		})).Run(alive, session))
		time.Sleep(30 * 24 * time.Hour)

		_, err := jobs.Submit(ctx, session, job.JoinLate())

		require.ErrorIs(t, err, lifecycle.Conflict)
	})
}
