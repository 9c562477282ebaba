package sitefile_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/sitefile"
)

// A validation, which any reader may request, does not lock its node against a rebuild.
func TestReaderCannotKeepAnAdministratorFromANode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const node = "ncn-w002"
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3, Storage: 3})
		ncnSite := cluster.Site()
		jobs := sitefile.NewJobService(ncnSite, crus.Session{}, maintenance.Config{})
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- jobs.Serve(ctx) }()
		defer func() { stop(); <-ended }()
		submit := func(op ncn.Op, waive ncn.Waivers) string {
			id, err := jobs.Submit(ctx, ncn.Spec{Op: op, Role: ncn.Worker, Hosts: []string{node}, Waive: waive})
			require.NoError(t, err, op)
			return rollout.RunID(id, node)
		}
		status := func(run string) journal.Status {
			s, err := journal.ReadStatus(ctx, ncnSite.Journal, run)
			require.NoError(t, err)
			return s
		}

		cluster.FailGossTest(node, "clock")
		validation := submit("validate", nil)
		time.Sleep(30 * time.Minute) // the validation keeps waiting for the failing test
		require.Equal(t, lifecycle.StateOpen, status(validation).State)

		boot := cluster.Machine(node).BootID()
		rebuild := submit("rebuild", ncn.Waivers{"validate-before": "the rebuild is the repair"})
		time.Sleep(25 * time.Minute) // long enough to reinstall the node
		require.NotEqual(t, boot, cluster.Machine(node).BootID())

		time.Sleep(10 * time.Minute) // until the rebuild reaches its own validation
		second := submit("validate", nil)
		time.Sleep(time.Minute) // let the second validation start
		require.NotEqual(t, validation, second)
		require.Equal(t, lifecycle.StateOpen, status(rebuild).State, "the rebuild waits for the failing test")
		require.Equal(t, lifecycle.StateOpen, status(second).State)
		require.ErrorIs(t, ncn.Backup(ctx, ncnSite.Host(node), ncn.Worker), lifecycle.Conflict,
			"a backup conflicts with the rebuild")
	})
}

func TestRebootJobsTogetherLeaveAWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		jobs := sitefile.NewJobService(cluster.Site(), crus.Session{}, maintenance.Config{})
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- jobs.Serve(ctx) }()
		defer func() { stop(); <-ended }()

		var ids []string
		for _, m := range cluster.Machines() {
			id, err := jobs.Submit(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: []string{m.Name()}})
			require.NoError(t, err)
			ids = append(ids, id)
		}

		for range 180 { // half an hour
			time.Sleep(10 * time.Second)
			require.True(t, slices.ContainsFunc(cluster.Machines(), (*fakes.Machine).IsUp), "all workers are down")
		}

		for _, id := range ids {
			status, err := jobs.Get(ctx, id)
			require.NoError(t, err)
			require.Equal(t, lifecycle.StateDone, status.State, status.Message)
		}
	})
}
