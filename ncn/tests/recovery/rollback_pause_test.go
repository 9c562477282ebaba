package recovery_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

func debian(version string) *ncn.ImageRef { return &ncn.ImageRef{Path: "debian", Version: version} }

func upgradeOf(image *ncn.ImageRef, hosts ...string) ncn.Spec {
	return ncn.Spec{Op: ncn.OpUpgrade, Hosts: hosts, Role: ncn.AnyRole, Image: image}
}

func rollbackOf(hosts ...string) ncn.Spec {
	return ncn.Spec{Op: ncn.OpRollback, Hosts: hosts, Role: ncn.AnyRole}
}

// fourWorkers is the layout of the kubeadm clusters in this file.
var fourWorkers = fakes.Layout{Kubeadm: true, Masters: 3, Workers: 4}

// installDebian12 rebuilds worker1 and worker2, so that they have a known image to roll back to.
func installDebian12(t *testing.T, f *rig.Fixture) {
	f.Site.PollInterval = time.Minute
	require.NoError(t, f.Run(ncn.OpRebuild, "worker1", "worker2"))
}

// startUpgrade runs the job "upgrade" in another process, with debian/13 for three workers and a
// soak of 6 hours after worker1. It returns when the host begins the step.
func startUpgrade(t *testing.T, f *rig.Fixture, host, step string) {
	spec := upgradeOf(debian("13"), "worker1", "worker2", "worker3")
	spec.Policy.Canary = 1
	spec.Policy.Waves.Soak = lifecycle.Duration(6 * time.Hour)

	reached, ended := make(chan struct{}), make(chan struct{})
	site := *f.Site
	site.Journal = f.Journal().Process("server")
	site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventStep && e.Node == host && e.Step == step {
			close(reached)
		}
	}

	go func() {
		defer close(ended)
		_ = rig.NewJobService(&site).Run(t.Context(), spec, job.WithID("upgrade")) // ends with the test
	}()
	t.Cleanup(func() { <-ended })
	<-reached
}

// startSoak starts the job "upgrade", and returns while its canary, worker1, is soaking.
func startSoak(t *testing.T, f *rig.Fixture) {
	startUpgrade(t, f, "worker1", "uncordon")
	time.Sleep(10 * time.Minute) // until the soak has begun
}

func isPaused(t *testing.T, f *rig.Fixture, id string) bool {
	status, err := f.Jobs().Get(t.Context(), id)
	require.NoError(t, err)
	return status.Paused != ""
}

func TestRollbackOfTheCanaryPausesItsUpgrade(t *testing.T) {
	tests := map[string][]string{
		"the canary": {"worker1"},
		// The upgrade still claims the other two.
		"all nodes of the upgrade": {"worker1", "worker2", "worker3"},
	}

	for name, hosts := range tests {
		rig.Subtest(t, name, fourWorkers, func(t *testing.T, f *rig.Fixture) {
			installDebian12(t, f)
			startSoak(t, f)
			var announced []string
			f.Site.Observer = func(e lifecycle.Event) {
				if e.Type == lifecycle.EventPause {
					announced = append(announced, e.Job)
				}
			}

			require.NoError(t, f.Jobs().Run(t.Context(), rollbackOf(hosts...), job.WithID("rollback")))
			time.Sleep(8 * time.Hour) // long enough for the upgrade to reach other nodes

			require.Equal(t, []string{"upgrade"}, announced)
			require.Equal(t, 4, f.Machine("worker1").Generation(), "rebuilt, upgraded and rolled back")
			require.Equal(t, rig.ReinstalledOnce, f.Machine("worker2").Generation(), "only rebuilt")
			require.Equal(t, rig.NeverReinstalled, f.Machine("worker3").Generation())

			rollback, err := f.Jobs().Get(t.Context(), "rollback", job.WithSteps)
			require.NoError(t, err)
			require.Contains(t, rollback.Pauses, "upgrade")
			require.Len(t, rollback.Advice, 1)
			cancel := rollback.Advice[0]
			require.Equal(t, job.Advice{Remedy: job.RemedyCancel, Job: "upgrade", Reason: cancel.Reason}, cancel)
		})
	}
}

func TestRollbackPausesOnlyTheJobsThatInstallTheRejectedImage(t *testing.T) {
	withWorkerImage := upgradeOf(debian("14"), "master1", "worker3")
	withWorkerImage.WorkerImage = debian("13")
	scheduled := upgradeOf(debian("13"), "worker1", "worker3")
	scheduled.Policy.NotBefore = time.Date(2000, 2, 1, 0, 0, 0, 0, time.UTC) // the fake clock starts in January
	rebuild := upgradeOf(debian("13"), "worker3")
	rebuild.Op = ncn.OpRebuild

	tests := map[string]struct {
		other    ncn.Spec
		isPaused bool
	}{
		"an upgrade that no process runs": {other: upgradeOf(debian("13"), "worker3"), isPaused: true},
		"a scheduled upgrade":             {other: scheduled, isPaused: true},
		"a rebuild with the image":        {other: rebuild, isPaused: true},
		"an upgrade with it for workers":  {other: withWorkerImage, isPaused: true},
		"an upgrade to the fixed image":   {other: upgradeOf(debian("14"), "worker3")},
		"an upgrade to the earlier image": {other: upgradeOf(debian("12"), "worker3")},
		"a reboot":                        {other: ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker3"}}},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, fourWorkers, func(t *testing.T, f *rig.Fixture) {
			installDebian12(t, f)
			require.NoError(t, f.Jobs().Run(t.Context(), upgradeOf(debian("13"), "worker1")))
			other, err := f.Jobs().Submit(t.Context(), tt.other)
			require.NoError(t, err)

			_, err = f.Jobs().Submit(t.Context(), rollbackOf("worker1"))

			require.NoError(t, err)
			require.Equal(t, tt.isPaused, isPaused(t, f, other), "although the rollback has not started")
		})
	}
}

func TestRollbackPausesAJobThatTakesTheImageFromTheBootParameters(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, f.Run(ncn.OpSetBootParameters, "ncn-w001", "ncn-w002"))
		rebuild := f.NewSpec(ncn.OpRebuild, "ncn-w001", "ncn-w002")
		rebuild.Policy.Canary = 1
		rebuild.Policy.Waves.Soak = lifecycle.Duration(6 * time.Hour)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Hour)
		defer cancel()
		require.Error(t, f.Jobs().Run(ctx, rebuild, job.WithID("rebuild")), "interrupted during its soak")

		_, err := f.Jobs().Submit(t.Context(), rollbackOf("ncn-w001"))

		require.NoError(t, err)
		require.True(t, isPaused(t, f, "rebuild"))
	})
}

func TestRollbackLeavesAnUpgradeThatIsCanceling(t *testing.T) {
	rig.Run(t, fourWorkers, func(t *testing.T, f *rig.Fixture) {
		installDebian12(t, f)
		require.NoError(t, f.Jobs().Run(t.Context(), upgradeOf(debian("13"), "worker1")))
		other, err := f.Jobs().Submit(t.Context(), upgradeOf(debian("13"), "worker3"))
		require.NoError(t, err)
		require.NoError(t, f.Jobs().Cancel(t.Context(), other, "bad image"))

		_, err = f.Jobs().Submit(t.Context(), rollbackOf("worker1"))

		require.NoError(t, err)
		require.False(t, isPaused(t, f, other))
	})
}

func TestPreviewAndInvalidRollbackPauseNothing(t *testing.T) {
	rig.Run(t, fourWorkers, func(t *testing.T, f *rig.Fixture) {
		installDebian12(t, f)
		startSoak(t, f)

		preview, err := f.Jobs().Preview(t.Context(), rollbackOf("worker1"))
		_, invalid := f.Jobs().Submit(t.Context(), rollbackOf("worker1", "worker9"))

		require.NoError(t, err)
		require.Contains(t, preview.Job.Pauses, "upgrade")
		require.ErrorIs(t, invalid, lifecycle.NotFound)
		require.False(t, isPaused(t, f, "upgrade"))
	})
}

func TestRollbackWhileTheUpgradeInstallsAnotherNode(t *testing.T) {
	tests := map[string]struct {
		hosts []string
		want  error
	}{
		"of the canary":    {hosts: []string{"worker1"}},
		"of that node too": {hosts: []string{"worker1", "worker2"}, want: lifecycle.Conflict},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, fourWorkers, func(t *testing.T, f *rig.Fixture) {
			installDebian12(t, f)
			startUpgrade(t, f, "worker2", "restore")

			err := f.Jobs().Run(t.Context(), rollbackOf(tt.hosts...))
			time.Sleep(8 * time.Hour) // long enough for the upgrade to reach other nodes

			require.ErrorIs(t, err, tt.want)
			require.False(t, f.IsCordoned("worker2"), "the upgrade finishes the node that it has begun")
			require.Equal(t, rig.NeverReinstalled, f.Machine("worker3").Generation())
			if err != nil {
				require.ErrorContains(t, err, "job upgrade is paused")
				require.NoError(t, f.Jobs().Run(t.Context(), rollbackOf(tt.hosts...)), "no cancel is needed")
			}
		})
	}
}

func TestRefusedRollbackNamesTheUpgradeAndPausesItAgainOnARetry(t *testing.T) {
	rig.Run(t, fourWorkers, func(t *testing.T, f *rig.Fixture) {
		installDebian12(t, f)
		startSoak(t, f)
		f.Machine("worker1").Crash()
		rollback := func() error {
			return ncn.Rollback(t.Context(), f.Site.Host("worker1"), ncn.Worker, ncn.WithID("rollback"))
		}

		retries := map[string]func() error{
			"repeated":  rollback,
			"continued": func() error { return f.Jobs().Continue(t.Context(), "rollback") },
		}

		for name, retry := range retries {
			err := rollback()
			require.ErrorAs(t, err, new(*ncn.ConsentError))
			require.ErrorContains(t, err, "job upgrade is paused")
			require.NoError(t, f.Jobs().Unpause(t.Context(), "upgrade"))

			_ = retry() // the node is still unreachable

			require.True(t, isPaused(t, f, "upgrade"), name)
		}
	})
}

func TestResumedRollbackKeepsTheOperatorsDecisionToContinue(t *testing.T) {
	rig.Run(t, fourWorkers, func(t *testing.T, f *rig.Fixture) {
		installDebian12(t, f)
		startSoak(t, f)
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		f.After("drain", interrupt)
		require.ErrorIs(t, f.Jobs().Run(ctx, rollbackOf("worker1"), job.WithID("rollback")), lifecycle.Canceled)
		require.True(t, isPaused(t, f, "upgrade"))
		require.NoError(t, f.Jobs().Continue(t.Context(), "upgrade"))

		require.NoError(t, f.Jobs().Execute(t.Context(), "rollback"))

		require.False(t, isPaused(t, f, "upgrade"))
	})
}

func TestRollbackKeepsTheReasonOfAnEarlierPause(t *testing.T) {
	rig.Run(t, fourWorkers, func(t *testing.T, f *rig.Fixture) {
		installDebian12(t, f)
		startSoak(t, f)
		require.NoError(t, f.Jobs().Pause(t.Context(), "upgrade", "change freeze"))

		_, err := f.Jobs().Submit(t.Context(), rollbackOf("worker1"))

		require.NoError(t, err)
		upgrade, err := f.Jobs().Get(t.Context(), "upgrade")
		require.NoError(t, err)
		require.Contains(t, upgrade.Paused, "change freeze")
	})
}

func TestContinueAfterARollbackDoesNotInstallTheRejectedImage(t *testing.T) {
	tests := map[string]func(*testing.T, *rig.Fixture){
		"the upgrade that installed it has ended": func(t *testing.T, f *rig.Fixture) {
			repair := f.AddFailingCheck(ncn.Planning, "worker3")
			require.Error(t, f.Jobs().Run(t.Context(), upgradeOf(debian("13"), "worker1", "worker3"), job.WithID("j")))
			repair()
		},
		"another upgrade is waiting": func(t *testing.T, f *rig.Fixture) {
			require.NoError(t, f.Jobs().Run(t.Context(), upgradeOf(debian("13"), "worker1")))
			_, err := f.Jobs().Submit(t.Context(), upgradeOf(debian("13"), "worker3"), job.WithID("j"))
			require.NoError(t, err)
		},
	}

	for name, upgrade := range tests {
		rig.Subtest(t, name, fourWorkers, func(t *testing.T, f *rig.Fixture) {
			installDebian12(t, f)
			upgrade(t, f)
			require.NoError(t, f.Jobs().Run(t.Context(), rollbackOf("worker1"), job.WithID("back")))
			generation := f.Machine("worker1").Generation()

			require.NoError(t, f.Jobs().Continue(t.Context(), "j"))
			err := f.Jobs().Execute(t.Context(), "j")

			require.ErrorContains(t, err, "the rollback back has rejected the image debian/13")
			require.Equal(t, generation, f.Machine("worker1").Generation())
			require.Equal(t, rig.NeverReinstalled, f.Machine("worker3").Generation())

			require.NoError(t, f.Jobs().Cancel(t.Context(), "j", rig.Reason))
			require.NoError(t, f.Jobs().Run(t.Context(), upgradeOf(debian("13"), "worker3")), "a new job may")
		})
	}
}

func TestContinueAfterARollbackOfAnImageFromTheBootParameters(t *testing.T) {
	rig.Run(t, rig.SmallestCSM(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		require.NoError(t, f.Run(ncn.OpSetBootParameters, "ncn-w001", "ncn-w002"))
		repair := f.AddFailingCheck(ncn.Planning, "ncn-w002")
		rebuild := f.NewSpec(ncn.OpRebuild, "ncn-w001", "ncn-w002")
		require.Error(t, f.Jobs().Run(t.Context(), rebuild, job.WithID("j")))
		repair()
		require.NoError(t, f.Jobs().Run(t.Context(), rollbackOf("ncn-w001")))

		require.NoError(t, f.Jobs().Continue(t.Context(), "j"))

		require.ErrorContains(t, f.Jobs().Execute(t.Context(), "j"), "has rejected the image")
		require.Equal(t, rig.NeverReinstalled, f.Machine("ncn-w002").Generation())
	})
}

func TestCanceledRollbackRejectsNothing(t *testing.T) {
	rig.Run(t, fourWorkers, func(t *testing.T, f *rig.Fixture) {
		installDebian12(t, f)
		require.NoError(t, f.Jobs().Run(t.Context(), upgradeOf(debian("13"), "worker1")))
		upgrade, err := f.Jobs().Submit(t.Context(), upgradeOf(debian("13"), "worker3"))
		require.NoError(t, err)
		rollback, err := f.Jobs().Submit(t.Context(), rollbackOf("worker1"))
		require.NoError(t, err)

		require.NoError(t, f.Jobs().Cancel(t.Context(), rollback, "a mistake"))
		require.NoError(t, f.Jobs().Continue(t.Context(), upgrade))

		require.NoError(t, f.Jobs().Execute(t.Context(), upgrade))
	})
}

func TestRunThatARollbackOvertakesFinishesOnlyANodeThatIsDown(t *testing.T) {
	for step, want := range map[string]int{"drain": rig.NeverReinstalled, "power-off": rig.ReinstalledOnce} {
		for name, isInterrupted := range map[string]bool{"running": false, "resumed": true} {
			rig.Subtest(t, name+" after "+step, fourWorkers, func(t *testing.T, f *rig.Fixture) {
				installDebian12(t, f)
				require.NoError(t, f.Jobs().Run(t.Context(), upgradeOf(debian("13"), "worker1")))
				ctx, interrupt := context.WithCancel(t.Context())
				defer interrupt()
				f.After(step, sync.OnceFunc(func() {
					_, err := f.Jobs().Submit(t.Context(), rollbackOf("worker1"))
					require.NoError(t, err)
					require.NoError(t, f.Jobs().Continue(t.Context(), "j"))
					if isInterrupted {
						interrupt()
					}
				}))

				_ = f.Jobs().Run(ctx, upgradeOf(debian("13"), "worker3"), job.WithID("j"))
				_ = f.Jobs().Execute(t.Context(), "j")

				require.Equal(t, want, f.Machine("worker3").Generation())
				require.False(t, f.IsCordoned("worker3"))
			})
		}
	}
}

func TestRejectedImageHaltsTheJobEvenIfTheRollbackIsCanceledHalfway(t *testing.T) {
	rig.Run(t, fourWorkers, func(t *testing.T, f *rig.Fixture) {
		installDebian12(t, f)
		require.NoError(t, f.Jobs().Run(t.Context(), upgradeOf(debian("13"), "worker1")))
		_, err := f.Jobs().Submit(t.Context(), upgradeOf(debian("13"), "worker3", "worker4"), job.WithID("j"))
		require.NoError(t, err)
		repair := f.AddFailingCheck(ncn.NextNode, "worker1")
		require.Error(t, f.Jobs().Run(t.Context(), rollbackOf("worker1"), job.WithID("back")))
		require.NoError(t, f.Jobs().Cancel(t.Context(), "back", rig.Reason))
		repair()
		require.NoError(t, f.Run(ncn.OpUnlock, "worker1"))

		require.NoError(t, f.Jobs().Continue(t.Context(), "j"))
		err = f.Jobs().Execute(t.Context(), "j")

		require.ErrorContains(t, err, "has rejected the image")
		require.ErrorContains(t, err, "halted")
	})
}

// The interrupted shutdown may still take effect, so the node does not count as intact.
func TestRollbackDoesNotStrandANodeWhoseShutdownHasBegun(t *testing.T) {
	rig.Run(t, fourWorkers, func(t *testing.T, f *rig.Fixture) {
		installDebian12(t, f)
		require.NoError(t, f.Jobs().Run(t.Context(), upgradeOf(debian("13"), "worker1")))
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		f.OnCall(func(call fakes.Call) error {
			if call.By.Step == "power-off" && call.Writes {
				interrupt()
			}
			return ctx.Err()
		}, nil)
		require.Error(t, f.Jobs().Run(ctx, upgradeOf(debian("13"), "worker3"), job.WithID("j")))
		f.OnCall(nil, nil)
		_, err := f.Jobs().Submit(t.Context(), rollbackOf("worker1"))
		require.NoError(t, err)

		require.NoError(t, f.Jobs().Continue(t.Context(), "j"))

		require.NoError(t, f.Jobs().Execute(t.Context(), "j"))
	})
}
