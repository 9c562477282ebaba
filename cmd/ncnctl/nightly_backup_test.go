package main

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestScheduledRebootOfOneNodeDoesNotPreventBackupsOfTheOthers(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		day := time.Now().UTC().AddDate(0, 0, 3).Format("Mon")
		window := day + " 01:00-05:00"
		code, _, stderr := o.run("reboot", "ncn-w002", "--confirm", "ncn-w002", "--detach", "--window", window)
		require.Equal(o.t, exitOK, code, stderr)
		reboot := o.newestJob().ID
		o.expectNoChange(exitDeferred, "backup --all --role worker --dry-run")

		_, stderr = o.expect(exitDeferred, "--quiet backup --all --role worker")

		require.Contains(o.t, stderr, "ncn-w002")
		require.Contains(o.t, stderr, reboot)
		for _, node := range []string{"ncn-w001", "ncn-w003"} {
			_, err := o.site.FindBackup(o.t.Context(), node)
			require.NoError(o.t, err)
		}
		_, err := o.site.FindBackup(o.t.Context(), "ncn-w002")
		require.ErrorIs(o.t, err, lifecycle.NotFound)
		o.expect(exitLocked, "backup ncn-w002")
	})
}

func TestBackupOfAllNodesFinishesAnInterruptedBackupOfOne(t *testing.T) {
	onCSMCluster(t, fakes.CSM16, func(o operator) {
		ctx, crash := context.WithCancel(o.t.Context())
		defer crash()
		jobs := o.newServer().With(lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventStep && e.Step == "backup" {
				crash()
			}
		}))
		require.Error(o.t, jobs.Run(ctx, ncn.Spec{Op: ncn.OpBackup, Hosts: []string{"ncn-w001"}}, job.WithID("old")))
		require.Equal(o.t, job.ActivityInterrupted, o.getJob("old").Activity)

		o.expect(exitOK, "backup --all --role worker")

		require.Equal(o.t, lifecycle.StateDone, o.getJob("old").State)
	})
}
