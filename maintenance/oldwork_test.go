package maintenance_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestNewSessionDoesNotJoinLastMonthsSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cluster := newTestCluster(t, fakes.Layout{Workers: 3})
		flash := newPlugin("flash", ncn.Drained, ncn.Func(func(context.Context, ncn.Task) error { return nil }))
		jobs := job.New(cluster.Journal(), maintenance.Kind(maintenance.Config{Site: siteWithPlugins(cluster, flash)}))
		session := sessionForAllWorkers(t)
		session.Actions = []maintenance.Action{{Plugin: "flash", Type: maintenance.ActionHost}}

		alive, die := context.WithCancel(ctx)
		defer die()
		dieAtUncordon := lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Step == "uncordon" {
				die()
			}
		})
		require.ErrorIs(t, jobs.With(dieAtUncordon).Run(alive, session), lifecycle.Canceled)
		time.Sleep(rig.Month)

		_, err := jobs.Submit(ctx, session, job.JoinLate())

		require.ErrorIs(t, err, lifecycle.Conflict)
	})
}
