package job_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

func TestFailedJobIsContinuedRepeatedAndDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite("w2")
		client := site.startClient(t)
		id := client.mustSubmit(t, newFlashSpec("w1", "w2", "w3"), job.WithLabels(map[string]string{"by": "me"}))
		require.NoError(t, client.Continue(ctx, id), "an open job stays unchanged")
		site.startServer(t) // only now, because the job halts at once

		failed := client.waitForJob(t, id)
		require.Equal(t, lifecycle.StateFailed, failed.State)
		require.Equal(t, []job.HostState{job.HostDone, job.HostFailed, job.HostWaiting}, hostStates(failed))
		require.Equal(t, "boot: no DHCP", failed.Hosts[1].Message)
		require.ErrorIs(t, failed.Err(), lifecycle.Incomplete)
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(client.Execute(ctx, id)))
		described, err := client.Get(ctx, id, job.WithSteps)
		require.NoError(t, err)
		require.Equal(t, "check DHCP", described.Hosts[1].Steps[1].Help)

		site.repairHosts()
		require.NoError(t, client.Continue(ctx, id))
		done := client.waitForJob(t, id)
		require.NoError(t, done.Err())
		require.Equal(t, []int{1, 2, 1}, []int{done.Hosts[0].Attempts, done.Hosts[1].Attempts, done.Hosts[2].Attempts})
		require.ErrorIs(t, client.Continue(ctx, id), lifecycle.Precondition, "nothing is left")
		site.requireFlashedRuns(t, 3)

		again := client.mustSubmit(t, newFlashSpec("w1", "w2", "w3"), job.WithLabels(map[string]string{"by": "me"}))
		mine, err := client.List(ctx, job.Filter{Labels: map[string]string{"by": "me"}})
		require.NoError(t, err)
		require.Len(t, mine, 2)

		require.NoError(t, client.Delete(ctx, again, "a mistake"))
		time.Sleep(time.Hour) // until the server has ended the job
		_, err = client.Get(ctx, again)
		require.ErrorIs(t, err, lifecycle.NotFound)
		require.ErrorIs(t, client.Continue(ctx, again), lifecycle.NotFound)
		all, err := client.List(ctx, job.Filter{})
		require.NoError(t, err)
		require.Len(t, all, 1)
	})
}

type otherSpec struct{ Explode bool }

func (otherSpec) JobKind() string { return "other" }

func TestSubmitRefuses(t *testing.T) {
	site := newTestSite()
	other := job.Define(job.Definition[otherSpec, struct{}]{
		Rollout: func(_ string, spec otherSpec, _ struct{}) (*rollout.Rollout, error) {
			if spec.Explode {
				panic("a bug")
			}
			return nil, nil
		},
	})
	jobs := job.New(site.store, site.jobKind(), other)

	t.Run("unknown kind", func(t *testing.T) {
		_, err := site.startClient(t).Submit(t.Context(), otherSpec{})
		require.ErrorIs(t, err, lifecycle.NotFound)
	})

	invalidSpecs := map[string]job.Spec{
		"nil":               nil,
		"nil pointer":       (*flashSpec)(nil),
		"no hosts":          newFlashSpec(),
		"duplicate host":    newFlashSpec("w1", "w1"),
		"invalid host name": newFlashSpec("a/b"),
		"no rollout":        otherSpec{},
	}
	for name, spec := range invalidSpecs {
		t.Run(name, func(t *testing.T) {
			_, submitErr := jobs.Submit(t.Context(), spec)
			_, previewErr := jobs.Preview(t.Context(), spec)

			require.ErrorIs(t, submitErr, lifecycle.Invalid)
			require.ErrorIs(t, previewErr, lifecycle.Invalid)
		})
	}

	t.Run("the kind panics", func(t *testing.T) {
		_, err := jobs.Submit(t.Context(), otherSpec{Explode: true})
		require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err))
	})

	heads, err := site.store.Find(t.Context(), journal.Query{})
	require.NoError(t, err)
	require.Empty(t, heads)
}

// olderSpec is flashSpec in a program that does not know the field version.
type olderSpec struct {
	Hosts []string `json:"hosts"`
}

func (olderSpec) JobKind() string { return "flash" }

func TestProgramRefusesAJobWithAnUnknownOption(t *testing.T) {
	site := newTestSite()
	id := site.startClient(t).mustSubmit(t, flashSpec{Hosts: []string{"w1"}, Version: "2"})
	older := job.Define(job.Definition[olderSpec, struct{}]{
		Rollout: func(string, olderSpec, struct{}) (*rollout.Rollout, error) { panic("must not be called") },
	})

	err := job.New(site.store, older).Execute(t.Context(), id)

	require.ErrorIs(t, err, lifecycle.Invalid)
	require.ErrorContains(t, err, "upgrade this program, or cancel the job")
}

func TestRunWithoutAJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		jobs := job.New(nil, site.jobKind())

		for range 2 {
			require.NoError(t, jobs.Run(t.Context(), newFlashSpec("w1", "w2"), job.WithID("once")))
		}

		site.requireFlashedRuns(t, 2)
		require.ErrorIs(t, jobs.Run(t.Context(), newFlashSpec("w3"), job.WithID("once")), lifecycle.Conflict)
	})
}

func TestRunWaitsForAnotherOwnerAndTakesOver(t *testing.T) {
	for name, dies := range map[string]bool{"the owner finishes": false, "the owner dies": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				site := newTestSite()
				server := site.startServer(t)
				id := server.mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
				time.Sleep(time.Minute) // w1 and w2 boot
				if dies {
					time.AfterFunc(time.Minute, server.kill)
				}
				other := site.startClient(t)
				requireLockedBy(t, id, other.Execute(t.Context(), id))

				require.NoError(t, other.Run(t.Context(), newFlashSpec("w1", "w2", "w3")))

				site.requireFlashedRuns(t, 3)
			})
		})
	}
}

func TestListNamesTheOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := newTestSite().startClient(t)
		id := client.mustSubmit(t, newFlashSpec("w1"))
		listOwner := func() string {
			jobs, err := client.List(t.Context(), job.Filter{})
			require.NoError(t, err)
			return jobs[0].Owner
		}

		ended := make(chan error)
		go func() { ended <- client.With(lifecycle.WithOwner("controller-2")).Execute(t.Context(), id) }()
		synctest.Wait()
		require.Equal(t, "controller-2", listOwner())

		require.NoError(t, <-ended)
		require.Empty(t, listOwner())
	})
}

func TestDryRunChangesNothing(t *testing.T) {
	site := newTestSite()
	client := site.startClient(t)

	status, err := client.Preview(t.Context(), newFlashSpec("w1", "w2"))
	require.NoError(t, err)
	require.NoError(t, status.Err())
	require.Equal(t, lifecycle.OutcomeWouldRun, status.Job.Hosts[1].Steps[0].Outcome)

	site.failsPlanning = true
	status, err = client.Preview(t.Context(), newFlashSpec("w1"))
	require.NoError(t, err)
	require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(status.Err()))

	heads, err := site.store.Find(t.Context(), journal.Query{})
	require.NoError(t, err)
	require.Empty(t, heads)
	require.Empty(t, site.flashed)
}

// Continuing a canceled job also ends its pause and its holds.
func TestContinue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		server := site.startServer(t)
		id := server.mustSubmit(t, newFlashSpec("w1", "w2", "w3", "w4"))
		time.Sleep(time.Minute) // w1 and w2 boot
		require.NoError(t, server.Hold(ctx, id, "w4", "DIMM"))
		require.NoError(t, server.Pause(ctx, id, "lunch"))
		require.NoError(t, server.Cancel(ctx, id, "not now"))
		canceled := server.waitForJob(t, id)
		require.ErrorIs(t, canceled.Err(), lifecycle.Canceled)

		require.NoError(t, server.Continue(ctx, id))

		require.Equal(t, lifecycle.StateDone, server.waitForJob(t, id).State)
		site.requireFlashedRuns(t, 4)
		require.ErrorIs(t, server.Continue(ctx, id), lifecycle.Precondition)
	})
}

func TestUpdateKeepsHostsThatHaveBegun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite("w2")
		server := site.startServer(t)
		id := server.mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
		require.ErrorIs(t, server.Update(ctx, id, newFlashSpec("w1", "w2")), lifecycle.Conflict, "it is open")

		server.waitForJob(t, id)
		site.repairHosts()
		require.ErrorIs(t, server.Update(ctx, id, newFlashSpec("w2", "w3")), lifecycle.Precondition, "w1 has begun")

		require.NoError(t, server.Update(ctx, id, newFlashSpec("w1", "w2", "w4")))
		_, err := server.Submit(ctx, newFlashSpec("w4"))
		requireLockedBy(t, id, err)

		done := server.waitForJob(t, id)
		require.NoError(t, done.Err())
		spec, err := job.SpecOf[flashSpec](done)
		require.NoError(t, err)
		require.Equal(t, newFlashSpec("w1", "w2", "w4"), spec)
		require.Equal(t, "w4", done.Hosts[2].Name)
		site.requireFlashedRuns(t, 3)
	})
}

func TestSkipAfterRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		client := newTestSite("w1").startClient(t)
		id := client.mustSubmit(t, newFlashSpec("w1"))
		require.ErrorIs(t, client.Execute(ctx, id), lifecycle.Incomplete)

		require.NoError(t, client.Continue(ctx, id))
		require.NoError(t, client.Skip(ctx, id, "w1", "it is broken"))
		require.NoError(t, client.Execute(ctx, id))

		require.Equal(t, []job.HostState{job.HostSkipped}, hostStates(client.waitForJob(t, id)))
	})
}

// Continuing a job retries a host even if its run has already been retried outside the job.
func TestRetryAfterHostWasRetriedAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite("w1")
		server := site.startServer(t)
		id := server.mustSubmit(t, newFlashSpec("w1"))
		run := server.waitForJob(t, id).Hosts[0].Run
		require.ErrorContains(t, engine.Retry(ctx, run, site.restorePlan, engine.WithJournal(site.store)), "no DHCP")
		site.repairHosts()

		require.NoError(t, server.Continue(ctx, id))

		require.Equal(t, lifecycle.StateDone, server.waitForJob(t, id).State)
	})
}

// A failed host is not tried again only because its job was interrupted, even if the first attempt
// could not be planned.
func TestInterruptionDoesNotRetryAFailedHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite("w1")
		site.failsPlanning = true
		server := site.startServer(t)
		id := server.mustSubmit(t, newFlashSpec("w1"))
		require.Equal(t, []job.HostState{job.HostRefused}, hostStates(server.waitForJob(t, id)))

		site.withLock(func() { site.failsPlanning = false })
		site.store.OnAppend(func(before bool, _ journal.Lease, rec journal.Record) error {
			if before && rec.Run == id && rec.Type == journal.RecordResult {
				server.kill()
			}
			return nil
		})
		require.NoError(t, server.Continue(ctx, id))
		time.Sleep(time.Hour) // until the server has been killed
		site.store.OnAppend(nil)

		require.Equal(t, []job.HostState{job.HostFailed}, hostStates(site.startServer(t).waitForJob(t, id)))
		records, err := site.store.Records(ctx, rollout.RunID(id, "w1"))
		require.NoError(t, err)
		for _, rec := range records {
			require.NotEqual(t, journal.RecordRetry, rec.Type)
		}
	})
}

// Hosts in the middle of a run need a process that knows the kind.
func TestJobOfUnknownKindEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		owner := site.startClient(t)
		waits := make(chan string, 100)
		stranger := job.New(site.store.Process("stranger")).With(lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventWait {
				waits <- e.Detail
			}
		}))
		go func() { _ = stranger.Serve(ctx) }()

		id := owner.mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
		time.Sleep(time.Hour) // the stranger polls many times
		require.Len(t, waits, 1, "a reason is reported once")
		status, err := stranger.Get(ctx, id, job.WithSteps)
		require.NoError(t, err)
		require.Contains(t, status.WaitReason, `"flash"`)
		require.ErrorIs(t, stranger.Execute(ctx, id), lifecycle.NotFound)
		require.NoError(t, stranger.Cancel(ctx, id, "nobody knows it"))
		require.ErrorIs(t, owner.waitForJob(t, id).Err(), lifecycle.Canceled)

		id = owner.mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
		other := site.startServer(t)
		time.Sleep(2 * time.Minute) // w1 and w2 boot
		other.kill()
		require.NoError(t, stranger.Cancel(ctx, id, "nobody knows it"))
		time.Sleep(time.Hour) // the stranger polls many times
		err = stranger.Execute(ctx, id)
		require.ErrorIs(t, err, lifecycle.NotFound)
		require.ErrorContains(t, err, "w1, w2")
		require.ErrorIs(t, site.startServer(t).waitForJob(t, id).Err(), lifecycle.Canceled)
	})
}

func TestServePrunes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client := newTestSite().startClient(t)
		client.Retention = 24 * time.Hour
		go func() { _ = client.Serve(t.Context()) }()
		id := client.mustSubmit(t, newFlashSpec("w1"))

		time.Sleep(23 * time.Hour) // within the retention
		require.NoError(t, client.waitForJob(t, id).Err())

		time.Sleep(3 * time.Hour) // past the retention
		_, err := client.Get(t.Context(), id)
		require.ErrorIs(t, err, lifecycle.NotFound)
	})
}

func TestServeActsForTheSubmitter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		submitter := site.startClient(t).With(lifecycle.WithActor("ann"), lifecycle.WithRequestID("r7"))
		id, err := submitter.Submit(t.Context(), newFlashSpec("w1"))
		require.NoError(t, err)

		status := site.startServer(t).waitForJob(t, id)

		records, err := site.store.Records(t.Context(), status.Hosts[0].Run)
		require.NoError(t, err)
		require.Equal(t, []string{"ann", "r7"}, []string{records[1].Actor, records[1].Request})
	})
}

func TestServeInterruptedReportsNothing(t *testing.T) {
	site := newTestSite()
	site.startClient(t).mustSubmit(t, newFlashSpec("w1"))
	ctx, stop := context.WithCancel(t.Context())
	jobs := job.New(&hookedJournal{Journal: site.store, afterFind: stop}, site.jobKind())

	require.NoError(t, jobs.With(lifecycle.WithObserver(func(e lifecycle.Event) { t.Error(e) })).Serve(ctx))
}

// A cordon from a host's own failed run does not make the retry wait.
func TestRetryOfAHostThatItsRunCordoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite("a")
		var out []lifecycle.Disruption
		site.unavailable = func(context.Context) ([]lifecycle.Disruption, error) { return out, nil }
		client := site.startClient(t)
		id := client.mustSubmit(t, newFlashSpec("a", "b"))
		require.ErrorIs(t, client.Execute(t.Context(), id), lifecycle.Incomplete)
		site.repairHosts()
		out = []lifecycle.Disruption{{Host: "a", By: rollout.RunID(id, "a"), Reason: "cordoned"}}
		began := time.Now()

		require.NoError(t, client.Continue(t.Context(), id))
		require.NoError(t, client.Execute(t.Context(), id))

		require.Less(t, time.Since(began), time.Hour)
	})
}

// A job that is continued while it is being deleted is canceled.
func TestJobRetriedWhileItIsDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		id := site.startClient(t).mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
		require.NoError(t, site.startClient(t).Cancel(ctx, id, "not now")) // before any host can begin
		server := site.startServer(t)
		server.waitForJob(t, id)
		synctest.Wait() // the server has let go of the job
		retry := func() {
			require.NoError(t, server.Continue(ctx, id))
			synctest.Wait() // w1 and w2 boot, and w3 waits for them
		}
		j := &hookedJournal{Journal: site.store.Process("other"), afterRecords: retry}

		require.NoError(t, job.New(j).Delete(ctx, id, "a mistake"))
		time.Sleep(24 * time.Hour) // long enough to flash w3, if the job continued

		site.requireFlashedRuns(t, 2)
		_, err := server.Get(ctx, id)
		require.ErrorIs(t, err, lifecycle.NotFound)
	})
}

func TestStatusIsAvailableWhileTheClusterIsUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		site := newTestSite()
		site.unavailable = func(ctx context.Context) ([]lifecycle.Disruption, error) { <-ctx.Done(); return nil, ctx.Err() }
		client := site.startClient(t)
		began := time.Now()

		status, err := client.Get(t.Context(), client.mustSubmit(t, newFlashSpec("w1")), job.WithSteps)

		require.NoError(t, err)
		require.Contains(t, status.WaitReason, "cannot determine")
		require.Less(t, time.Since(began), 10*time.Second)
	})
}
