package site_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/examples/site"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/maintenance"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestReaderCannotKeepAnAdministratorFromANode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const node = "ncn-w002"
		w := fakes.NewCluster(t, fakes.Layout{Masters: 3, Workers: 3, Storage: 3})
		n := w.Site()
		jobs := site.NewJobService(n, crus.Session{}, maintenance.Config{})
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- jobs.Serve(ctx) }()
		defer func() { stop(); <-ended }()
		begin := func(verb ncn.Op, waive ncn.Waivers) string {
			id, err := jobs.Submit(ctx, ncn.Spec{Op: verb, Role: ncn.Worker, Hosts: []string{node}, Waive: waive})
			require.NoError(t, err, verb)
			return rollout.RunID(id, node)
		}
		status := func(run string) journal.Status {
			s, err := journal.ReadStatus(ctx, n.Journal, run)
			require.NoError(t, err)
			return s
		}

		w.FailGossTest(node, "clock")
		validation := begin("validate", nil)
		time.Sleep(30 * time.Minute)
		require.Equal(t, lifecycle.StateOpen, status(validation).State)
		boot := w.Machine(node).BootID()
		rebuild := begin("rebuild", ncn.Waivers{"validate-before": "the rebuild is the repair"})
		time.Sleep(25 * time.Minute)
		require.NotEqual(t, boot, w.Machine(node).BootID())

		time.Sleep(10 * time.Minute)
		second := begin("validate", nil)
		time.Sleep(time.Minute)
		require.NotEqual(t, validation, second)
		require.Equal(t, lifecycle.StateOpen, status(rebuild).State, "the rebuild waits for the failing test")
		require.Equal(t, lifecycle.StateOpen, status(second).State)
		require.ErrorIs(t, ncn.Backup(ctx, n.Host(node), ncn.Worker), lifecycle.Conflict,
			"a backup needs a node at rest")
	})
}

func TestRebootJobsTogetherLeaveAWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.NewCluster(t, fakes.Layout{Workers: 3})
		jobs := site.NewJobService(w.Site(), crus.Session{}, maintenance.Config{})
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- jobs.Serve(ctx) }()
		defer func() { stop(); <-ended }()
		var ids []string
		for _, m := range w.Machines() {
			id, err := jobs.Submit(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: []string{m.Name()}})
			require.NoError(t, err)
			ids = append(ids, id)
		}
		for range 180 {
			time.Sleep(10 * time.Second)
			require.True(t, slices.ContainsFunc(w.Machines(), (*fakes.Machine).IsUp), "all workers are down")
		}
		for _, id := range ids {
			job, err := jobs.Get(ctx, id)
			require.NoError(t, err)
			require.Equal(t, lifecycle.StateDone, job.State, job.Message)
		}
	})
}
