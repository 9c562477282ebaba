package calls_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

func fourWorkers() fakes.Layout { return fakes.Layout{Kubeadm: true, Masters: 1, Workers: 4} }

// addAlertCheck adds a check that fails on the alerting nodes, until clearAlerts is called.
func addAlertCheck(f *rig.Fixture, alerting ...string) (clearAlerts func()) {
	var isCleared atomic.Bool
	f.Site.Checks = []ncn.Check{{Name: "no-alerts", Run: func(_ context.Context, task ncn.Task) error {
		if !isCleared.Load() && slices.Contains(alerting, task.Node.Name) {
			return errors.New("monitoring is unreachable")
		}
		return nil
	}}}
	return func() { isCleared.Store(true) }
}

func rebuildWorker1(f *rig.Fixture, opts ...ncn.Option) error {
	return ncn.Rebuild(f.T.Context(), f.Site.Host("worker1"), append(opts, ncn.Worker)...)
}

func countReinstalls(f *rig.Fixture, node string) int {
	return f.Machine(node).Generation() - rig.NeverReinstalled
}

func TestRetryOfATemporaryErrorErasesOnce(t *testing.T) {
	rig.Run(t, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
		addAlertCheck(f, "worker1")

		for range 4 {
			err := rebuildWorker1(f) // a caller may retry although the request has no ID
			require.ErrorIs(t, err, lifecycle.Timeout)
			require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(err))
		}

		require.Equal(t, 1, countReinstalls(f, "worker1"))
	})
}

func TestErrorIsNotTemporaryIfARetryWouldEraseAgain(t *testing.T) {
	rebuildOf("ncn-w002").Run(t, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		site.Journal = nil
		cluster.AllowArmed("ncn-w002")
		site.Checks[0].Run = func(context.Context, ncn.Task) error { return errors.New("no response") }

		err := ncn.Rebuild(t.Context(), site.Host("ncn-w002"), ncn.Worker)

		require.ErrorIs(t, err, lifecycle.Timeout)
		require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(err))
	})
}

// A retry could erase the finished node again, so the error must not invite one.
func TestHalfDoneRebuildWithoutAnIDIsNotTemporary(t *testing.T) {
	rig.Run(t, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
		addAlertCheck(f, "worker2")
		f.Site.PollInterval = time.Minute
		spec := ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Hosts: []string{"worker1", "worker2"}}

		err := f.Jobs().Run(t.Context(), spec)

		require.Equal(t, 1, countReinstalls(f, "worker1"))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.Equal(t, lifecycle.Incomplete, lifecycle.KindOf(err))
	})
}

func TestRestartedProgramDoesNotEraseFinishedNodes(t *testing.T) {
	rig.Run(t, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
		clearAlerts := addAlertCheck(f, "worker3")
		f.Site.Checks[0].Before = ncn.Disruption
		spec := ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Hosts: []string{"worker1", "worker2", "worker3"}}
		require.Equal(t, lifecycle.Deferred, lifecycle.KindOf(f.Jobs().Run(t.Context(), spec)))
		clearAlerts()

		require.NoError(t, f.Jobs().Run(t.Context(), spec))

		require.Equal(t, 1, countReinstalls(f, "worker1"))
	})
}

// Repeating a failed call continues its job, unless another job has changed the node since.
func TestOnlyALaterChangeMakesACallWithoutIDNew(t *testing.T) {
	tests := []struct {
		later      ncn.Op
		node       string
		reinstalls int
	}{
		{later: ncn.OpBackup, node: "worker1", reinstalls: 1},
		{later: ncn.OpValidate, node: "worker1", reinstalls: 1},
		{later: ncn.OpDisarm, node: "worker1", reinstalls: 1},
		{later: ncn.OpReboot, node: "worker2", reinstalls: 1},
		{later: ncn.OpPostRebuildKube, node: "worker1", reinstalls: 2},
	}

	for _, tt := range tests {
		rig.Subtest(t, string(tt.later), fourWorkers(), func(t *testing.T, f *rig.Fixture) {
			clearAlerts := addAlertCheck(f, "worker1")
			rig.RequireFailedCheck(t, rebuildWorker1(f), "no-alerts")
			clearAlerts()
			later := ncn.Spec{Op: tt.later, Hosts: []string{tt.node}}
			later.Policy.MaxUnavailable.Count = 2
			require.NoError(t, f.Jobs().Run(t.Context(), later))

			require.NoError(t, rebuildWorker1(f))

			require.Equal(t, tt.reinstalls, countReinstalls(f, "worker1"))
		})
	}
}

func TestRetryErasesOnceIfAServerHasResumedTheJob(t *testing.T) {
	rig.Run(t, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
		first, crash := context.WithTimeout(t.Context(), 3*time.Minute)
		defer crash()
		require.Error(t, ncn.Rebuild(first, f.Site.Host("worker1"), ncn.Worker, ncn.WithID("r")))

		server, stop := context.WithTimeout(t.Context(), 15*time.Minute)
		defer stop()
		require.NoError(t, f.Jobs().Serve(server))

		require.NoError(t, rebuildWorker1(f, ncn.WithID("r")))
		require.Equal(t, 1, countReinstalls(f, "worker1"))
	})
}

func TestTemporaryErrorOfAJobWithAnIDCanPass(t *testing.T) {
	rig.Run(t, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
		clearAlerts := addAlertCheck(f, "worker1")
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker1"}}
		require.True(t, lifecycle.KindOf(f.Jobs().Run(t.Context(), spec, job.WithID("r"))).Temporary())
		boot := f.Machine("worker1").BootID()
		clearAlerts()

		require.NoError(t, f.Jobs().Run(t.Context(), spec, job.WithID("r")))

		require.Equal(t, boot, f.Machine("worker1").BootID())
	})
}

// Precondition promises that nothing has changed, so an error after the wipe must not have that
// kind.
func TestFailureAfterTheWipeIsNotAPreconditionError(t *testing.T) {
	rig.Run(t, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
		f.Machine("worker1").BreakInstaller(fakes.InstallerFails) // after it has erased the disks

		for range 2 {
			err := rebuildWorker1(f, ncn.WithID("r"))
			status, _ := f.Jobs().Get(t.Context(), "r")
			for _, err := range []error{err, status.Err(), f.Jobs().Execute(t.Context(), "r")} {
				require.NotErrorIs(t, err, lifecycle.Precondition)
				require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(err), err)
			}
		}
	})
}

func TestParallelRetriesEraseOnce(t *testing.T) {
	for name, id := range map[string]ncn.Option{"with an ID": ncn.WithID("r"), "without an ID": nil} {
		rig.Subtest(t, name, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
			clearAlerts := addAlertCheck(f, "worker1")
			rebuildInParallel := func(assertResult assert.ErrorAssertionFunc) {
				var callers sync.WaitGroup
				for range 4 {
					callers.Go(func() { assertResult(t, rebuildWorker1(f, id)) })
				}
				callers.Wait()
			}

			rebuildInParallel(assert.Error)
			clearAlerts()
			rebuildInParallel(assert.NoError)

			require.Equal(t, 1, countReinstalls(f, "worker1"))
		})
	}
}

func TestRetryDoesNotRenewConsent(t *testing.T) {
	for name, id := range map[string]ncn.Option{"with an ID": ncn.WithID("r"), "without an ID": nil} {
		rig.Subtest(t, name, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
			addAlertCheck(f, "worker1")
			preview, err := rig.NewJobService(f.Site).Preview(t.Context(),
				ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Hosts: []string{"worker1"}})
			require.NoError(t, err)
			disks := ncn.EraseDisks(preview.Spec.(ncn.Spec).ExpectedDisks["worker1"]...)

			require.NoError(t, ncn.Backup(t.Context(), f.Site.Host("worker1")))
			f.Machine("worker1").PowerOff()
			time.Sleep(10 * time.Minute) // until Kubernetes has noticed
			rig.RequireFailedCheck(t, rebuildWorker1(f, id, disks, ncn.Unreachable()), "no-alerts")
			require.Equal(t, 1, countReinstalls(f, "worker1"))

			f.Machine("worker1").PowerOff()
			time.Sleep(10 * time.Minute) // until Kubernetes has noticed
			rig.RequireConsentError(t, rebuildWorker1(f, id, disks, ncn.Unreachable()), "unreachable")
			require.Equal(t, 1, countReinstalls(f, "worker1"))
		})
	}
}

// The node's permit names the request, so I23 does not depend on the journal.
func TestRetryWithAnotherJournalErasesOnce(t *testing.T) {
	rig.Run(t, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, rebuildWorker1(f, ncn.WithID("r")))
		f.Site.Journal = journal.NewMemory()
		f.SetStoresForChecks(f.Site.Journal, nil)

		require.NoError(t, rebuildWorker1(f, ncn.WithID("r")))

		require.Equal(t, 1, countReinstalls(f, "worker1"))
	})
}

// A node that fails after its rebuild was marked complete is neither up to date nor partially
// rebuilt.
func TestRetryDoesNotEraseItsOwnBrokenSystem(t *testing.T) {
	rig.Run(t, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
		clearAlerts := addAlertCheck(f, "worker1")
		f.Site.Checks[0].Before = ncn.NextNode
		rig.RequireFailedCheck(t, rebuildWorker1(f, ncn.WithID("r")), "no-alerts")
		clearAlerts()
		require.NoError(t, f.Site.Kube.DeleteNode(t.Context(), "worker1", ""))

		_ = rebuildWorker1(f, ncn.WithID("r"))
		require.Equal(t, 1, countReinstalls(f, "worker1"))

		require.NoError(t, rebuildWorker1(f, ncn.WithID("new")))
		require.Equal(t, 2, countReinstalls(f, "worker1"))
	})
}

func TestUnusableIDIsRefused(t *testing.T) {
	rig.Run(t, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
		tooLong := strings.Repeat("0", 125)

		for _, id := range []string{"", "a/b", "-x", tooLong} {
			require.ErrorIs(t, rebuildWorker1(f, ncn.WithID(id)), lifecycle.Invalid, "ID %q", id)
		}

		f.Site.Journal = nil
		require.ErrorIs(t, rebuildWorker1(f, ncn.WithID("r")), lifecycle.Invalid)
		require.Empty(t, f.Calls())
	})
}

// A second request may join a running reboot only while the node has not gone down yet.
func TestRebootDoesNotTakeCreditForAnEarlierBoot(t *testing.T) {
	refusals := map[string]error{"drain": nil, "power-on": lifecycle.Conflict, "uncordon": lifecycle.Conflict}
	for step, want := range refusals {
		rig.Subtest(t, step, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
			spec := ncn.Spec{Op: ncn.OpReboot, Hosts: []string{"worker2"}}
			second := errors.New("not called")
			f.Site.Observer = func(e lifecycle.Event) {
				if e.Type == lifecycle.EventStep && e.Step == step {
					_, second = f.Jobs().Submit(t.Context(), spec)
					id, _ := f.Jobs().Submit(t.Context(), spec, job.JoinLate())
					assert.Equal(t, e.Job, id)
				}
			}

			require.NoError(t, ncn.Reboot(t.Context(), f.Site.Host("worker2")))

			require.ErrorIs(t, second, want, step)
		})
	}
}

func TestRetryRepeatsNoOneShotStep(t *testing.T) {
	tests := map[string]struct {
		id       ncn.Option
		response error
	}{
		"the step times out":               {id: ncn.WithID("r"), response: lifecycle.Timeout},
		"the step succeeds":                {id: ncn.WithID("r")},
		"the step succeeds, without an ID": {},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
			addAlertCheck(f, "worker1")
			flashes := 0
			flash := lifecycle.Step{Effect: lifecycle.OneShot, Do: func(context.Context) error {
				flashes++
				return tt.response
			}}
			f.Site.Actions = []ncn.Action{{
				Name: "flash", Phase: ncn.Drained, Applies: ncn.Always,
				Do: ncn.Steps(func(ncn.Task) []lifecycle.Step { return []lifecycle.Step{flash} }),
			}}

			err := ncn.Reboot(t.Context(), f.Site.Host("worker1"), tt.id)
			if tt.id != nil || lifecycle.KindOf(err).Temporary() {
				require.Error(t, ncn.Reboot(t.Context(), f.Site.Host("worker1"), tt.id))
			}

			require.Equal(t, 1, flashes)
		})
	}
}

func TestRetryForASkippedNodeIsNoSuccess(t *testing.T) {
	rig.Run(t, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
		addAlertCheck(f, "worker1")
		f.Site.Checks[0].Before = ncn.Disruption
		rig.RequireFailedCheck(t, rebuildWorker1(f, ncn.WithID("r")), "no-alerts")
		require.NoError(t, f.Jobs().Skip(t.Context(), "r", "worker1", "later"))

		require.ErrorIs(t, rebuildWorker1(f, ncn.WithID("r")), lifecycle.Canceled)
	})
}

func TestRetryThatCannotReadItsJobIsNoRefusal(t *testing.T) {
	rig.Run(t, fourWorkers(), func(t *testing.T, f *rig.Fixture) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()

		for range 2 {
			err := ncn.Rebuild(ctx, f.Site.Host("worker1"), ncn.Worker, ncn.WithID("r"))
			require.NotEqual(t, lifecycle.StateRefused, lifecycle.StateOf(err), err)
		}
	})
}
