package backups_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func backupOfWorkers() ncn.Spec {
	return ncn.Spec{Op: ncn.OpBackup, Hosts: []string{"worker1", "worker2", "worker3"}}
}

// listBackedUpWorkers returns the workers that have a backup in the store.
func listBackedUpWorkers(f *rig.Fixture) []string {
	return slices.DeleteFunc(backupOfWorkers().Hosts, func(node string) bool {
		_, err := f.Site.FindBackup(f.T.Context(), node)
		return err != nil
	})
}

// submitReboot submits a reboot that no process runs yet.
func submitReboot(f *rig.Fixture, id string, policy rollout.Policy, nodes ...string) {
	_, err := f.Jobs().Submit(f.T.Context(), ncn.Spec{Op: ncn.OpReboot, Hosts: nodes, Policy: policy}, job.WithID(id))
	require.NoError(f.T, err)
}

// inThreeDays returns a policy whose next maintenance window opens in three days.
func inThreeDays() rollout.Policy {
	day := time.Now().UTC().AddDate(0, 0, 3).Weekday()
	return rollout.Policy{Windows: []rollout.Window{{Days: []time.Weekday{day}, Start: "01:00", End: "05:00"}}}
}

// requireDeferredFor checks that a job reports a node as deferred, and names the job that holds it.
func requireDeferredFor(t *testing.T, status job.Status, node, holder string) {
	t.Helper()
	i := slices.IndexFunc(status.Hosts, func(h job.HostStatus) bool { return h.Name == node })
	h := status.Hosts[i]
	require.Equal(t, job.HostDeferred, h.State, h.Message)
	require.Contains(t, h.Message, holder)
}

func TestBackupDefersTheNodeOfAnotherJob(t *testing.T) {
	tests := map[string]func(*rig.Fixture){
		"waiting for its window": func(f *rig.Fixture) { submitReboot(f, "other", inThreeDays(), "worker2") },
		"paused": func(f *rig.Fixture) {
			submitReboot(f, "other", rollout.Policy{}, "worker2")
			require.NoError(f.T, f.Jobs().Pause(f.T.Context(), "other", rig.Reason))
		},
		"interrupted": func(f *rig.Fixture) {
			ctx, crash := context.WithCancel(f.T.Context())
			f.After("drain", crash)
			require.Error(f.T, f.Jobs().Run(ctx, f.NewSpec(ncn.OpReboot, "worker2"), job.WithID("other")))
		},
		"running": func(f *rig.Fixture) {
			started, ended := make(chan struct{}), make(chan struct{})
			hang := f.AddAction("hang", ncn.Drained, func(ctx context.Context, _ ncn.Task) error {
				close(started)
				<-ctx.Done()
				return ctx.Err()
			})
			go func() {
				defer close(ended)
				_ = ncn.Maintain(f.T.Context(), f.Site.Host("worker2"), hang, ncn.WithID("other"))
			}()
			f.T.Cleanup(func() { <-ended })
			<-started
		},
	}

	for name, occupyWorker2 := range tests {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			occupyWorker2(f)

			err := f.Jobs().Run(t.Context(), backupOfWorkers(), job.WithID("nightly"))

			require.ErrorIs(t, err, lifecycle.Deferred)
			locked := new(lifecycle.LockedError)
			require.ErrorAs(t, err, &locked)
			require.Equal(t, "other", locked.Run)
			require.Equal(t, []string{"worker1", "worker3"}, listBackedUpWorkers(f))
			status, err := f.Jobs().Get(t.Context(), "nightly")
			require.NoError(t, err)
			requireDeferredFor(t, status, "worker2", "other")
		})
	}
}

func TestBackupAndItsPreviewReportEachBusyNodeWithItsJob(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		submitReboot(f, "first", inThreeDays(), "worker1")
		submitReboot(f, "second", inThreeDays(), "worker2")
		f.Machine("worker2").Crash() // a node that is rebooting cannot be planned either

		preview, err := f.Jobs().Preview(t.Context(), backupOfWorkers())
		require.NoError(t, err)
		err = f.Jobs().Run(t.Context(), backupOfWorkers(), job.WithID("nightly"))

		require.NoError(t, preview.Err())
		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, []string{"worker3"}, listBackedUpWorkers(f))
		status, err := f.Jobs().Get(t.Context(), "nightly")
		require.NoError(t, err)
		for _, s := range []job.Status{preview.Job, status} {
			requireDeferredFor(t, s, "worker1", "first")
			requireDeferredFor(t, s, "worker2", "second")
		}
	})
}

func TestBackupIsRefusedIfAllItsNodesAreBusy(t *testing.T) {
	for name, nodes := range map[string][]string{"one node": {"worker1"}, "two nodes": {"worker1", "worker2"}} {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			submitReboot(f, "other", inThreeDays(), "worker1", "worker2")
			spec := ncn.Spec{Op: ncn.OpBackup, Hosts: nodes}

			_, previewErr := f.Jobs().Preview(t.Context(), spec)
			_, submitErr := f.Jobs().Submit(t.Context(), spec)

			for _, err := range []error{previewErr, submitErr} {
				locked := new(lifecycle.LockedError)
				require.ErrorAs(t, err, &locked)
				require.Equal(t, "other", locked.Run)
			}
		})
	}
}

func TestContinuedBackupSavesTheNodeOnceItIsFree(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		submitReboot(f, "other", rollout.Policy{}, "worker2")
		backUp := func() error { return f.Jobs().Run(t.Context(), backupOfWorkers(), job.WithID("nightly")) }
		require.ErrorIs(t, backUp(), lifecycle.Deferred)
		require.ErrorIs(t, backUp(), lifecycle.Deferred, "the node is still busy")

		require.NoError(t, f.Jobs().Execute(t.Context(), "other"))

		require.NoError(t, backUp())
		require.Equal(t, backupOfWorkers().Hosts, listBackedUpWorkers(f))
	})
}

func TestBackupDefersANodeThatIsTakenWhileItIsBeingPlanned(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		operator := *f.Site
		startAndCrash := sync.OnceFunc(func() {
			ctx, crash := context.WithCancel(t.Context())
			defer crash()
			operator.Observer = func(e lifecycle.Event) {
				if e.Type == lifecycle.EventResult && e.Step == "drain" {
					crash()
				}
			}
			_ = ncn.Reboot(ctx, operator.Host("worker2"), ncn.WithID("other"))
		})

		// Another job takes worker2 just as the backup first contacts it.
		f.Site.Exec = rig.ExecFunc(
			func(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
				if n.Name == "worker2" {
					startAndCrash()
				}
				return operator.Exec.Run(ctx, n, c)
			})
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()

		err := f.Jobs().Run(ctx, backupOfWorkers())

		require.ErrorIs(t, err, lifecycle.Deferred)
		require.Equal(t, []string{"worker1", "worker3"}, listBackedUpWorkers(f))
	})
}

func TestBackupIncludesNodesThatAnOpenJobDoesNotNeedNow(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		submitReboot(f, "next-week", rollout.Policy{NotBefore: time.Now().AddDate(0, 0, 7)}, "worker1")
		submitReboot(f, "other", inThreeDays(), "worker2")
		require.NoError(t, f.Jobs().Hold(t.Context(), "other", "worker2", rig.Reason))

		err := f.Jobs().Run(t.Context(), backupOfWorkers())

		require.NoError(t, err)
		require.Equal(t, backupOfWorkers().Hosts, listBackedUpWorkers(f))
	})
}

func TestBackupSavesANodeThatAFailedJobHasLeftLocked(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.BreakFirmware("worker2")

		err := f.Jobs().Run(t.Context(), backupOfWorkers())

		require.NoError(t, err)
		require.Equal(t, backupOfWorkers().Hosts, listBackedUpWorkers(f))
		require.Len(t, f.MaintenanceLocks(), 1, "the node stays locked")
	})
}

func TestBackupNamesTheFailedJobOfANodeThatItCannotSave(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.BreakFirmware("worker2") // in the job "flash"
		f.Machine("worker2").Crash()

		err := f.Jobs().Run(t.Context(), backupOfWorkers())

		require.ErrorContains(t, err, "job flash")
		require.Equal(t, []string{"worker1", "worker3"}, listBackedUpWorkers(f))
	})
}

func TestFailedBackupStopsNeitherOtherNodesNorTheNextBackup(t *testing.T) {
	tests := map[string]func(*rig.Fixture){
		"unreachable": func(f *rig.Fixture) { f.Machine("worker1").Crash() },
		"the transfer fails": func(f *rig.Fixture) {
			exec := f.Site.Exec
			f.Site.Exec = rig.ExecFunc(
				func(ctx context.Context, n lifecycle.Node, c lifecycle.Command) (lifecycle.Result, error) {
					if n.Name == "worker1" && c.Name == "ncn.backup" {
						return lifecycle.Result{}, lifecycle.Unavailable.Errorf("connection reset")
					}
					return exec.Run(ctx, n, c)
				})
		},
	}

	for name, breakWorker1 := range tests {
		rig.Subtest(t, name, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
			breakWorker1(f)
			submitReboot(f, "other", inThreeDays(), "worker2")

			for _, night := range []string{"monday", "tuesday"} {
				err := f.Jobs().Run(t.Context(), backupOfWorkers(), job.WithID(night))

				require.Error(t, err)
				require.NotEqual(t, lifecycle.Deferred, lifecycle.KindOf(err), "a deferral does not hide a failure")
				require.Equal(t, []string{"worker3"}, listBackedUpWorkers(f))
				newest, err := f.Site.FindBackup(t.Context(), "worker3")
				require.NoError(t, err)
				require.Contains(t, newest, night)
				time.Sleep(24 * time.Hour) // until the next night
			}
		})
	}
}

func TestOpenBackupHoldsOnlyTheNodeThatItIsSaving(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		ctx, crash := context.WithCancel(t.Context())
		defer crash()
		f.Site.Observer = func(e lifecycle.Event) {
			if e.Type == lifecycle.EventStep && e.Step == "backup" {
				crash()
			}
		}
		require.ErrorIs(t, f.Jobs().Run(ctx, backupOfWorkers(), job.WithID("nightly")), lifecycle.Canceled)

		locked := new(lifecycle.LockedError)
		require.ErrorAs(t, f.Reboot("worker1"), &locked)
		require.Equal(t, "nightly", locked.Run)
		require.NoError(t, f.Reboot("worker3"))
	})
}

func TestNodeNameSelectsTheJobThatHoldsItRatherThanTheBackup(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		submitReboot(f, "other", inThreeDays(), "worker2")
		time.Sleep(time.Minute) // the backup is the newer job
		_, err := f.Jobs().Submit(t.Context(), backupOfWorkers())
		require.NoError(t, err)

		id, _, err := f.Jobs().Locate(t.Context(), "worker2")

		require.NoError(t, err)
		require.Equal(t, "other", id)
	})
}
