package calls_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// interruptRequest runs the spec as the job "old", whose process ends after the step.
func interruptRequest(f *rig.Fixture, spec ncn.Spec, step string) {
	ctx, interrupt := context.WithCancel(f.T.Context())
	defer interrupt()
	f.After(step, interrupt)
	err := f.Jobs().Run(ctx, spec, job.WithID("old"))
	require.Equal(f.T, lifecycle.StateOpen, lifecycle.StateOf(err), err)
}

// Last month's call was interrupted when the node was already back in service.
func TestRebootDoesNotReportLastMonthsBootAsItsOwn(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		ctx, interrupt := context.WithCancel(t.Context())
		f.After("uncordon", interrupt)
		require.ErrorIs(t, ncn.Reboot(ctx, f.Site.Host("worker1")), lifecycle.Canceled)
		f.Wait(rig.Month)
		old := f.Machine("worker1").BootID()

		require.ErrorIs(t, f.Reboot("worker1"), lifecycle.Incomplete)
		require.NoError(t, f.Reboot("worker1"))

		require.NotEqual(t, old, f.Machine("worker1").BootID())
	})
}

func TestNewRequestTakesNoCreditForOldWork(t *testing.T) {
	tests := map[ncn.Op]struct {
		step string
		want lifecycle.Kind
	}{
		ncn.OpReboot:   {"uncordon", lifecycle.Incomplete},
		ncn.OpMaintain: {"uncordon", lifecycle.Incomplete},
		ncn.OpBackup:   {"backup", lifecycle.Incomplete},
		ncn.OpRebuild:  {"uncordon", lifecycle.Conflict},
	}

	for op, tt := range tests {
		rig.Subtest(t, string(op), rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			spec := f.NewSpec(op, "worker1", "worker2")
			if op == ncn.OpMaintain {
				f.AddAction("flash", ncn.Drained, func(context.Context, ncn.Task) error { return nil })
				spec.Actions = []ncn.Use{{Name: "flash"}}
			}
			interruptRequest(f, spec, tt.step)
			f.Wait(rig.Month)
			requireConflicts := func() {
				// ncnctl passes the second option, and the REST server the third.
				for _, option := range []job.Option{job.WithLabels(nil), job.Confirmed(), job.JoinLate()} {
					_, err := f.Jobs().Submit(t.Context(), spec, option)
					locked := &lifecycle.LockedError{}
					require.ErrorAs(t, err, &locked)
					require.Equal(t, "old", locked.Run)
				}
			}

			requireConflicts()

			// A process that resumes the job does not make its work any newer.
			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()
			f.Site.Observer = func(e lifecycle.Event) {
				if e.Node == "worker2" && e.Type == lifecycle.EventResult {
					interrupt()
				}
			}
			require.ErrorIs(t, f.Jobs().Execute(ctx, "old"), lifecycle.Canceled)
			f.Site.Observer = nil
			f.Wait(time.Minute)

			requireConflicts()
			require.Equal(t, tt.want, lifecycle.KindOf(f.Jobs().Run(t.Context(), spec)))
		})
	}
}

func TestNightlyBackupTakesNoCreditForLastNightsBackup(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		spec := f.NewSpec(ncn.OpBackup, "worker1", "worker2")
		interruptRequest(f, spec, "backup")
		f.Wait(23 * time.Hour)

		require.ErrorIs(t, f.Jobs().Run(t.Context(), spec), lifecycle.Incomplete)
		require.NoError(t, f.Jobs().Run(t.Context(), spec))
	})
}

func TestResumedRebootRestartsItsNodeOnce(t *testing.T) {
	tests := map[string]struct {
		step string
		idle time.Duration
		opts []job.Option
	}{
		"prompt retry":          {step: "uncordon", idle: time.Minute},
		"retry on the next day": {step: "uncordon", idle: 24 * time.Hour},
		"late, with the ID":     {step: "uncordon", idle: rig.Month, opts: []job.Option{job.WithID("old")}},
		"late, only drained":    {step: "drain", idle: rig.Month},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			spec := f.NewSpec(ncn.OpReboot, "worker1")
			first := f.Machine("worker1").BootID()
			interruptRequest(f, spec, tt.step)
			f.Wait(tt.idle)
			interrupted := f.Machine("worker1").BootID()

			id, err := f.Jobs().Submit(t.Context(), spec, tt.opts...)
			require.NoError(t, err)
			require.NoError(t, f.Jobs().Run(t.Context(), spec, tt.opts...))

			require.Equal(t, "old", id)
			hasBootedBefore := interrupted != first
			hasBootedNow := f.Machine("worker1").BootID() != interrupted
			require.NotEqual(t, hasBootedBefore, hasBootedNow, "exactly one of the two calls boots the node")
		})
	}
}

func TestNewMaintenanceRepeatsTheActionOfAFailedJob(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		runs := 0
		flash := f.AddAction("flash", ncn.Drained, func(context.Context, ncn.Task) error { runs++; return nil })
		repair := f.AddFailingCheck(ncn.Return, "worker1")
		rig.RequireFailedCheck(t, ncn.Maintain(t.Context(), f.Site.Host("worker1"), flash), "sensor")
		repair()
		f.Wait(rig.Month)

		require.NoError(t, ncn.Maintain(t.Context(), f.Site.Host("worker1"), flash))

		require.Equal(t, 2, runs)
	})
}

func TestTimerRebootsANodeAgainAfterFinishingLastMonthsJob(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		timer := ncn.Timer{Site: f.Site, Spec: ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}}}
		rig.PutFile(t, f.Cluster, "worker1", "/run/reboot-required", "")
		ctx, interrupt := context.WithCancel(t.Context())
		f.After("uncordon", interrupt)
		_, err := timer.Run(ctx)
		require.ErrorIs(t, err, lifecycle.Canceled)
		f.Wait(rig.Month)
		old := f.Machine("worker1").BootID()
		rig.PutFile(t, f.Cluster, "worker1", "/run/reboot-required", "")

		_, err = timer.Run(t.Context())

		require.NoError(t, err)
		require.NotEqual(t, old, f.Machine("worker1").BootID())
	})
}
