package jobs_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestErrorOfAFailedCheckIsInTheChain(t *testing.T) {
	rig.Run(t, withWorkers(3), func(t *testing.T, f *rig.Fixture) {
		errFan := errors.New("a fan has failed")
		f.Site.Checks = []ncn.Check{{Name: "fans", Run: func(context.Context, ncn.Task) error { return errFan }}}

		require.ErrorIs(t, ncn.Reboot(t.Context(), f.Site.Host("worker1")), errFan)
	})
}

func TestIDOfARunIsAConflict(t *testing.T) {
	rig.Run(t, withWorkers(3), func(t *testing.T, f *rig.Fixture) {
		backUp := func(id string) error { return ncn.Backup(t.Context(), f.Site.Host("worker1"), ncn.WithID(id)) }
		require.NoError(t, backUp("T"))

		require.Equal(t, lifecycle.Conflict, lifecycle.KindOf(backUp("T-worker1")))
		require.NoError(t, backUp("T.worker1"))
	})
}

func TestOverviewHasTheBlockerOfAStep(t *testing.T) {
	rig.Run(t, withWorkers(3), func(t *testing.T, f *rig.Fixture) {
		jobs := f.Jobs()
		addBusyCheck(f)
		ended := make(chan error)
		go func() { ended <- ncn.Reboot(t.Context(), f.Site.Host("worker1"), ncn.WithID("T")) }()
		time.Sleep(5 * time.Minute) // until the job is waiting for the check

		status, err := jobs.Get(t.Context(), "T", job.WithOverview)

		rig.RequireFailedCheck(t, <-ended, "quiet")
		require.NoError(t, err)
		require.Contains(t, status.Hosts[0].Blocker, "busy")
	})
}
