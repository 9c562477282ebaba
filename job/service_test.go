package job_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

func TestFailedJobIsContinuedRepeatedAndDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTestSite("w2"), t.Context()
		p := s.startClient(t)
		id := p.mustSubmit(t, newFlashSpec("w1", "w2", "w3"), job.WithLabels(map[string]string{"by": "me"}))
		require.NoError(t, p.Continue(ctx, id), "an open job stays unchanged")
		s.startServer(t) // only now, because the job halts at once

		failed := p.waitForJob(t, id)
		require.Equal(t, lifecycle.StateFailed, failed.State)
		require.Equal(t, []job.HostState{job.HostDone, job.HostFailed, job.HostWaiting}, hostStates(failed))
		require.Equal(t, "boot: no DHCP", failed.Hosts[1].Message)
		require.ErrorIs(t, failed.Err(), lifecycle.Incomplete)
		require.Equal(t, lifecycle.StateFailed, lifecycle.StateOf(p.Execute(ctx, id)))
		described, err := p.Get(ctx, id, job.WithSteps)
		require.NoError(t, err)
		require.Equal(t, "check DHCP", described.Hosts[1].Steps[1].Help)

		s.repairHosts()
		require.NoError(t, p.Continue(ctx, id))
		done := p.waitForJob(t, id)
		require.NoError(t, done.Err())
		require.Equal(t, []int{1, 2, 1}, []int{done.Hosts[0].Attempts, done.Hosts[1].Attempts, done.Hosts[2].Attempts})
		require.ErrorIs(t, p.Continue(ctx, id), lifecycle.Precondition, "nothing is left")
		s.requireFlashedOnce(t, 3)

		again := p.mustSubmit(t, newFlashSpec("w1", "w2", "w3"), job.WithLabels(map[string]string{"by": "me"}))
		mine, err := p.List(ctx, job.Filter{Labels: map[string]string{"by": "me"}})
		require.NoError(t, err)
		require.Len(t, mine, 2)
		require.NoError(t, p.Delete(ctx, again, "a mistake"))
		time.Sleep(time.Hour)
		_, err = p.Get(ctx, again)
		require.ErrorIs(t, err, lifecycle.NotFound)
		require.ErrorIs(t, p.Continue(ctx, again), lifecycle.NotFound)
		all, err := p.List(ctx, job.Filter{})
		require.NoError(t, err)
		require.Len(t, all, 1)
	})
}

type otherSpec struct{ Explode bool }

func (otherSpec) JobKind() string { return "other" }

func TestSubmitRefuses(t *testing.T) {
	s := newTestSite()
	other := job.Define(job.Definition[otherSpec, struct{}]{
		Rollout: func(_ string, spec otherSpec, _ struct{}) (*rollout.Rollout, error) {
			if spec.Explode {
				panic("a bug")
			}
			return nil, nil
		},
	})
	_, err := s.startClient(t).Submit(t.Context(), otherSpec{})
	require.ErrorIs(t, err, lifecycle.NotFound)
	jobs := job.New(s.store, s.jobKind(), other)
	for _, spec := range []job.Spec{
		nil, (*flashSpec)(nil), newFlashSpec(), newFlashSpec("w1", "w1"), newFlashSpec("a/b"), otherSpec{},
	} {
		_, err := jobs.Submit(t.Context(), spec)
		require.ErrorIs(t, err, lifecycle.Invalid, "%v", spec)
		_, err = jobs.Preview(t.Context(), spec)
		require.ErrorIs(t, err, lifecycle.Invalid, "%v", spec)
	}
	_, err = jobs.Submit(t.Context(), otherSpec{Explode: true})
	require.Equal(t, lifecycle.Internal, lifecycle.KindOf(err))
	heads, err := s.store.Find(t.Context(), journal.Query{})
	require.NoError(t, err)
	require.Empty(t, heads)
}

// olderSpec is flashSpec in a program that does not know the field version.
type olderSpec struct {
	Hosts []string `json:"hosts"`
}

func (olderSpec) JobKind() string { return "flash" }

func TestProgramRefusesAJobWithAnUnknownOption(t *testing.T) {
	s := newTestSite()
	id := s.startClient(t).mustSubmit(t, flashSpec{Hosts: []string{"w1"}, Version: "2"})
	older := job.Define(job.Definition[olderSpec, struct{}]{
		Rollout: func(string, olderSpec, struct{}) (*rollout.Rollout, error) { panic("must not be called") },
	})
	require.ErrorIs(t, job.New(s.store, older).Execute(t.Context(), id), lifecycle.Invalid)
}

func TestRunWithoutAJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSite()
		jobs := job.New(nil, s.jobKind())
		for range 2 {
			require.NoError(t, jobs.Run(t.Context(), newFlashSpec("w1", "w2"), job.WithID("once")))
		}
		s.requireFlashedOnce(t, 2)
		require.ErrorIs(t, jobs.Run(t.Context(), newFlashSpec("w3"), job.WithID("once")), lifecycle.Conflict)
	})
}

func TestRunWaitsForAnotherOwnerAndTakesOver(t *testing.T) {
	for _, dies := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := newTestSite()
			p := s.startServer(t)
			id := p.mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
			time.Sleep(time.Minute)
			if dies {
				time.AfterFunc(time.Minute, p.kill)
			}
			q := s.startClient(t)
			requireLockedBy(t, id, q.Execute(t.Context(), id))
			require.NoError(t, q.Run(t.Context(), newFlashSpec("w1", "w2", "w3")))
			s.requireFlashedOnce(t, 3)
		})
	}
}

func TestListNamesTheOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestSite().startClient(t)
		id := p.mustSubmit(t, newFlashSpec("w1"))
		listOwner := func() string {
			jobs, err := p.List(t.Context(), job.Filter{})
			require.NoError(t, err)
			return jobs[0].Owner
		}
		ended := make(chan error)
		go func() { ended <- p.With(lifecycle.WithOwner("controller-2")).Execute(t.Context(), id) }()
		synctest.Wait()
		require.Equal(t, "controller-2", listOwner())
		require.NoError(t, <-ended)
		require.Empty(t, listOwner())
	})
}

func TestDryRunChangesNothing(t *testing.T) {
	s := newTestSite()
	p := s.startClient(t)
	status, err := p.Preview(t.Context(), newFlashSpec("w1", "w2"))
	require.NoError(t, err)
	require.NoError(t, status.Err())
	require.Equal(t, lifecycle.OutcomeWouldRun, status.Job.Hosts[1].Steps[0].Outcome)
	s.unplanned = true
	status, err = p.Preview(t.Context(), newFlashSpec("w1"))
	require.NoError(t, err)
	require.Equal(t, lifecycle.StateRefused, lifecycle.StateOf(status.Err()))
	heads, err := s.store.Find(t.Context(), journal.Query{})
	require.NoError(t, err)
	require.Empty(t, heads)
	require.Empty(t, s.flashed)
}

func TestContinue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTestSite(), t.Context()
		p := s.startServer(t)
		id := p.mustSubmit(t, newFlashSpec("w1", "w2", "w3", "w4"))
		time.Sleep(time.Minute)
		require.NoError(t, p.Hold(ctx, id, "w4", "DIMM"))
		require.NoError(t, p.Pause(ctx, id, "lunch"))
		require.NoError(t, p.Cancel(ctx, id, "not now"))
		canceled := p.waitForJob(t, id)
		require.ErrorIs(t, canceled.Err(), lifecycle.Canceled)
		require.NoError(t, p.Continue(ctx, id))
		require.Equal(t, lifecycle.StateDone, p.waitForJob(t, id).State)
		s.requireFlashedOnce(t, 4)
		require.ErrorIs(t, p.Continue(ctx, id), lifecycle.Precondition)
	})
}

func TestUpdateKeepsHostsThatHaveBegun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTestSite("w2"), t.Context()
		p := s.startServer(t)
		id := p.mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
		require.ErrorIs(t, p.Update(ctx, id, newFlashSpec("w1", "w2")), lifecycle.Conflict, "it is open")
		p.waitForJob(t, id)
		s.repairHosts()
		require.ErrorIs(t, p.Update(ctx, id, newFlashSpec("w2", "w3")), lifecycle.Precondition, "w1 has begun")
		require.NoError(t, p.Update(ctx, id, newFlashSpec("w1", "w2", "w4")))
		_, err := p.Submit(ctx, newFlashSpec("w4"))
		requireLockedBy(t, id, err)
		done := p.waitForJob(t, id)
		require.NoError(t, done.Err())
		spec, err := job.SpecOf[flashSpec](done)
		require.NoError(t, err)
		require.Equal(t, newFlashSpec("w1", "w2", "w4"), spec)
		require.Equal(t, "w4", done.Hosts[2].Name)
		s.requireFlashedOnce(t, 3)
	})
}

// After a crash before or after any write, another process takes over, and each one-shot effect
// happens once.
func TestJobsKilledAnywhere(t *testing.T) {
	scene := func(kill int, before bool) (writes int) {
		synctest.Test(t, func(t *testing.T) {
			s, ctx := newTestSite("w2"), t.Context()
			var mu sync.Mutex
			alive := map[string]testProcess{}
			start := func() testProcess {
				p := s.startServer(t)
				mu.Lock()
				defer mu.Unlock()
				alive[p.name] = p
				return p
			}
			s.store.OnAppend(func(now bool, lease journal.Lease, _ journal.Record) error {
				mu.Lock()
				if now {
					writes++
				}
				p, hit := alive[lease.Owner]
				if hit = hit && writes == kill && now == before; hit {
					delete(alive, lease.Owner)
				}
				mu.Unlock()
				if hit {
					p.kill()
					start()
				}
				return nil
			})
			start()
			viewer := s.startClient(t)
			// ask calls f in new processes until the wanted number of jobs is open or done.
			ask := func(want int, f func(testProcess) error) (newest string) {
				for range 5 {
					err := f(start())
					all, unread := viewer.List(ctx, job.Filter{})
					require.NoError(t, unread)
					if len(all) == want && all[0].State != lifecycle.StateFailed {
						return all[0].ID
					}
					require.Error(t, err)
					time.Sleep(time.Second)
				}
				require.FailNow(t, "it did not happen")
				return ""
			}
			submit := func(p testProcess) error {
				_, err := p.Submit(ctx, newFlashSpec("w1", "w2", "w3"))
				return err
			}
			id := ask(1, submit)
			require.Equal(t, lifecycle.StateFailed, viewer.waitForJob(t, id).State)
			s.repairHosts()
			ask(1, func(p testProcess) error { return p.Continue(ctx, id) })
			require.NoError(t, viewer.waitForJob(t, id).Err(), "killed at %d, before: %v", kill, before)
			again := ask(2, submit)
			require.Equal(t, lifecycle.StateDone, viewer.waitForJob(t, again).State)
			s.requireFlashedOnce(t, 6)
		})
		return writes
	}
	total := scene(0, true)
	require.Greater(t, total, 50)
	for kill := 1; kill <= total; kill += level.Size(7, 1, 1) {
		scene(kill, true)
		scene(kill, false)
	}
}

func TestSkipAfterRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, ctx := newTestSite("w1").startClient(t), t.Context()
		id := p.mustSubmit(t, newFlashSpec("w1"))
		require.Error(t, p.Execute(ctx, id))
		require.NoError(t, p.Continue(ctx, id))
		require.NoError(t, p.Skip(ctx, id, "w1", "it is broken"))
		require.NoError(t, p.Execute(ctx, id))
		require.Equal(t, []job.HostState{job.HostSkipped}, hostStates(p.waitForJob(t, id)))
	})
}

// A host whose run somebody retried by itself is tried again by the job's own retry.
func TestRetryAfterHostWasRetriedAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTestSite("w1"), t.Context()
		p := s.startServer(t)
		id := p.mustSubmit(t, newFlashSpec("w1"))
		run := p.waitForJob(t, id).Hosts[0].Run
		require.ErrorContains(t, engine.Retry(ctx, run, s.restorePlan, engine.WithJournal(s.store)), "no DHCP")
		s.repairHosts()
		require.NoError(t, p.Continue(ctx, id))
		require.Equal(t, lifecycle.StateDone, p.waitForJob(t, id).State)
	})
}

// A failed host is not tried again only because its job was interrupted, even if the first attempt
// could not be planned.
func TestInterruptedRetryIsNoRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTestSite("w1"), t.Context()
		s.unplanned = true
		p := s.startServer(t)
		id := p.mustSubmit(t, newFlashSpec("w1"))
		require.Equal(t, []job.HostState{job.HostRefused}, hostStates(p.waitForJob(t, id)))
		s.withLock(func() { s.unplanned = false })
		s.store.OnAppend(func(before bool, _ journal.Lease, rec journal.Record) error {
			if before && rec.Run == id && rec.Type == journal.RecordResult {
				p.kill()
			}
			return nil
		})
		require.NoError(t, p.Continue(ctx, id))
		time.Sleep(time.Hour)
		s.store.OnAppend(nil)
		require.Equal(t, []job.HostState{job.HostFailed}, hostStates(s.startServer(t).waitForJob(t, id)))
		records, err := s.store.Records(ctx, rollout.RunID(id, "w1"))
		require.NoError(t, err)
		for _, rec := range records {
			require.NotEqual(t, journal.RecordRetry, rec.Type)
		}
	})
}

// Hosts in the middle of a run need a process that knows the kind.
func TestJobOfUnknownKindEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTestSite(), t.Context()
		owner := s.startClient(t)
		told := make(chan string, 100)
		stranger := job.New(s.store.Process("stranger")).With(lifecycle.WithObserver(func(e lifecycle.Event) {
			if e.Type == lifecycle.EventWait {
				told <- e.Detail
			}
		}))
		go func() { _ = stranger.Serve(ctx) }()

		id := owner.mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
		time.Sleep(time.Hour)
		require.Len(t, told, 1, "a reason is told once")
		status, err := stranger.Get(ctx, id, job.WithSteps)
		require.NoError(t, err)
		require.Contains(t, status.WaitReason, `"flash"`)
		require.ErrorIs(t, stranger.Execute(ctx, id), lifecycle.NotFound)
		require.NoError(t, stranger.Cancel(ctx, id, "nobody knows it"))
		require.ErrorIs(t, owner.waitForJob(t, id).Err(), lifecycle.Canceled)

		id = owner.mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
		q := s.startServer(t)
		time.Sleep(2 * time.Minute) // w1 and w2 boot
		q.kill()
		require.NoError(t, stranger.Cancel(ctx, id, "nobody knows it"))
		time.Sleep(time.Hour)
		err = stranger.Execute(ctx, id)
		require.ErrorIs(t, err, lifecycle.NotFound)
		require.ErrorContains(t, err, "w1, w2")
		require.ErrorIs(t, s.startServer(t).waitForJob(t, id).Err(), lifecycle.Canceled)
	})
}

func TestServePrunes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTestSite().startClient(t)
		p.Retention = 24 * time.Hour
		go func() { _ = p.Serve(t.Context()) }()
		id := p.mustSubmit(t, newFlashSpec("w1"))
		time.Sleep(23 * time.Hour)
		require.NoError(t, p.waitForJob(t, id).Err())
		time.Sleep(3 * time.Hour)
		_, err := p.Get(t.Context(), id)
		require.ErrorIs(t, err, lifecycle.NotFound)
	})
}

func TestServeActsForTheSubmitter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSite()
		id, err := s.startClient(t).With(lifecycle.WithActor("ann"), lifecycle.WithRequestID("r7")).Submit(t.Context(),
			newFlashSpec("w1"))
		require.NoError(t, err)
		records, err := s.store.Records(t.Context(), s.startServer(t).waitForJob(t, id).Hosts[0].Run)
		require.NoError(t, err)
		require.Equal(t, []string{"ann", "r7"}, []string{records[1].Actor, records[1].Request})
	})
}

func TestServeInterruptedReportsNothing(t *testing.T) {
	s := newTestSite()
	s.startClient(t).mustSubmit(t, newFlashSpec("w1"))
	ctx, stop := context.WithCancel(t.Context())
	jobs := job.New(&hookedJournal{Journal: s.store, afterFind: stop}, s.jobKind())
	require.NoError(t, jobs.With(lifecycle.WithObserver(func(e lifecycle.Event) { t.Error(e) })).Serve(ctx))
}

// A host that its own failed run left cordoned was taken out by nobody else: a retry begins with
// it.
func TestRetryOfAHostThatItsRunCordoned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSite("a")
		var out []lifecycle.Disruption
		s.out = func(context.Context) ([]lifecycle.Disruption, error) { return out, nil }
		p := s.startClient(t)
		id := p.mustSubmit(t, newFlashSpec("a", "b"))
		require.Error(t, p.Execute(t.Context(), id))
		s.repairHosts()
		out = []lifecycle.Disruption{{Host: "a", By: rollout.RunID(id, "a"), Reason: "cordoned"}}
		began := time.Now()
		require.NoError(t, p.Continue(t.Context(), id))
		require.NoError(t, p.Execute(t.Context(), id))
		require.Less(t, time.Since(began), time.Hour)
	})
}

// A job that somebody retries while it is deleted is canceled.
func TestJobRetriedWhileItIsDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newTestSite(), t.Context()
		id := s.startClient(t).mustSubmit(t, newFlashSpec("w1", "w2", "w3"))
		require.NoError(t, s.startClient(t).Cancel(ctx, id, "not now")) // before any host can begin
		p := s.startServer(t)
		p.waitForJob(t, id)
		synctest.Wait() // the server has let go of the job
		retry := func() {
			require.NoError(t, p.Continue(ctx, id))
			synctest.Wait() // w1 and w2 boot, and w3 waits for them
		}
		j := &hookedJournal{Journal: s.store.Process("other"), afterRecords: retry}
		require.NoError(t, job.New(j).Delete(ctx, id, "a mistake"))
		time.Sleep(24 * time.Hour)
		s.requireFlashedOnce(t, 2)
		_, err := p.Get(ctx, id)
		require.ErrorIs(t, err, lifecycle.NotFound)
	})
}

func TestDescribeAnswersWhileTheClusterIsSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestSite()
		s.out = func(ctx context.Context) ([]lifecycle.Disruption, error) { <-ctx.Done(); return nil, ctx.Err() }
		p, began := s.startClient(t), time.Now()
		status, err := p.Get(t.Context(), p.mustSubmit(t, newFlashSpec("w1")), job.WithSteps)
		require.NoError(t, err)
		require.Contains(t, status.WaitReason, "cannot determine")
		require.Less(t, time.Since(began), 10*time.Second)
	})
}

func TestListAndLocate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, ctx := newTestSite().startClient(t), t.Context()
		require.NoError(t, p.Run(ctx, newFlashSpec("w1", "w2"), job.WithID("a"),
			job.WithLabels(map[string]string{"k": "v"})))
		require.NoError(t, p.Run(ctx, newFlashSpec("w2", "w3"), job.WithID("b")))
		p.mustSubmit(t, newFlashSpec("w3", "w4"), job.WithID("c"))
		for want, f := range map[string]job.Filter{
			"c b a": {}, "c b": {Limit: 2}, "c": {Open: true}, "b a": {Host: "w2"}, "b": {Host: "w2", Limit: 1},
			"a": {Labels: map[string]string{"k": "v"}, Limit: 1}, "": {Kind: "other"},
		} {
			all, err := p.List(ctx, f)
			require.NoError(t, err)
			var ids []string
			for _, s := range all {
				ids = append(ids, s.ID)
			}
			require.Equal(t, want, strings.Join(ids, " "), "%+v", f)
		}
		for name, want := range map[string]string{
			"a": "a ", "a-w2": "a w2", "w1": "a w1", "w2": "b w2", "w3": "c w3", "w4": "c w4",
		} {
			id, host, err := p.Locate(ctx, name)
			require.NoError(t, err)
			require.Equal(t, want, id+" "+host)
		}
		for _, name := range []string{"w5", "", "../x"} {
			_, _, err := p.Locate(ctx, name)
			require.ErrorIs(t, err, lifecycle.NotFound)
		}
	})
}

func TestLocatePrefersTheNewestJobEvenWithoutARunOnTheHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, ctx := newTestSite().startClient(t), t.Context()
		require.NoError(t, p.Run(ctx, newFlashSpec("w1"), job.WithID("a")))
		p.mustSubmit(t, newFlashSpec("w1", "w2"), job.WithID("b"))
		require.NoError(t, p.Cancel(ctx, "b", "wrong rack"))
		require.Error(t, p.Execute(ctx, "b"))
		require.NoError(t, p.Run(ctx, newFlashSpec("w3"), job.WithID("c")))
		for _, host := range []string{"w1", "w2"} {
			id, _, err := p.Locate(ctx, host)
			require.NoError(t, err)
			require.Equal(t, "b", id)
		}
	})
}
