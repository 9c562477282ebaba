package job_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

func (s *testSite) flashedRuns() (runs []string) {
	s.withLock(func() {
		for run := range s.flashed {
			runs = append(runs, run)
		}
	})
	return runs
}

func TestOwnerLeavesAHostThatAControlHasJustFreed(t *testing.T) {
	tests := map[string]func(context.Context, testProcess) error{
		"hold":   func(ctx context.Context, p testProcess) error { return p.Hold(ctx, "first", "a", "in use") },
		"cancel": func(ctx context.Context, p testProcess) error { return p.Cancel(ctx, "first", "wrong version") },
	}

	for name, freeHost := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				site := newTestSite()
				client := site.startClient(t)
				site.unavailable = func(ctx context.Context) ([]lifecycle.Disruption, error) {
					ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
					defer cancel()
					<-ctx.Done()
					return nil, nil
				}
				client.mustSubmit(t, newFlashSpec("a"), job.WithID("first"))
				site.startServer(t)
				time.Sleep(time.Second) // the owner is listing the unavailable hosts

				require.NoError(t, freeHost(ctx, client))
				_, err := client.Submit(ctx, flashSpec{Hosts: []string{"a"}, Version: "2"}, job.WithID("second"))
				time.Sleep(time.Hour) // long enough for both to flash the host

				require.Len(t, site.flashedRuns(), 1, "second Submit: %v", err)
			})
		})
	}
}

func TestUnholdAndASingleRunDoNotBothGoAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		client := site.startClient(t)
		id := client.mustSubmit(t, newFlashSpec("a"))
		require.NoError(t, client.Hold(ctx, id, "a", "later"))
		single := make(chan error, 1)
		j := &hookedJournal{Journal: site.store}
		j.afterFind = func() {
			go func() { single <- engine.Run(ctx, site.newPlan("a"), engine.WithJournal(site.store)) }()
			time.Sleep(time.Second)
		}

		require.NoError(t, job.New(j, site.jobKind()).Unhold(ctx, id, "a"))

		require.ErrorIs(t, client.Execute(ctx, id), lifecycle.Precondition)
		require.NoError(t, <-single)
		require.Equal(t, []string{"single-run"}, site.flashedRuns())
	})
}

// faultyJournal calls hooks around each write, and can fail every Find.
type faultyJournal struct {
	journal.Journal
	before, after func(journal.Record)
	find          error
}

func (j *faultyJournal) Append(ctx context.Context, l journal.Lease, r journal.Record) error {
	j.before(r)
	defer j.after(r)
	return j.Journal.Append(ctx, l, r)
}

func (j *faultyJournal) Find(ctx context.Context, q journal.Query) ([]journal.RunSummary, error) {
	if j.find != nil {
		return nil, j.find
	}
	return j.Journal.Find(ctx, q)
}

func TestRetryWhoseClientHangsUpYieldsToARival(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		client := site.startClient(t)
		id := client.mustSubmit(t, newFlashSpec("a"), job.WithID("job"))
		require.NoError(t, client.Cancel(ctx, id, "not now"))
		require.ErrorIs(t, client.Execute(ctx, id), lifecycle.Canceled)

		request, hangUp := context.WithCancel(ctx)
		defer hangUp()
		j := &faultyJournal{Journal: site.store}
		j.before = func(r journal.Record) {
			if r.Type == journal.RecordRetry {
				go func() { _ = engine.Run(ctx, site.newPlan("a"), engine.WithJournal(site.store)) }()
				time.Sleep(time.Second)
			}
		}
		j.after = func(journal.Record) { hangUp() }

		require.NoError(t, job.New(j, site.jobKind()).Continue(request, id))
		site.startServer(t)
		time.Sleep(time.Hour) // long enough for both to flash the host

		require.Len(t, site.flashedRuns(), 1)
	})
}

func TestScheduledJobHaltsIfARivalHasItsClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		client := site.startClient(t)
		first := client.mustSubmit(t, flashSpec{Hosts: []string{"a"}, Groups: []string{"upgrading"}})
		second := client.mustSubmit(t, flashSpec{
			Hosts: []string{"b"}, Groups: []string{"upgrading"}, Start: time.Now().Add(time.Second),
		})

		site.startServer(t)
		require.ErrorContains(t, client.waitForJob(t, second).Err(), first)
		require.NoError(t, client.waitForJob(t, first).Err())
		require.Len(t, site.flashedRuns(), 1)

		require.NoError(t, client.Continue(ctx, second))
		require.NoError(t, client.waitForJob(t, second).Err())
	})
}

func TestRefusedContinueChangesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		client := site.startClient(t)
		id := client.mustSubmit(t, newFlashSpec("a", "b"))
		require.NoError(t, client.Hold(ctx, id, "b", "later"))
		require.NoError(t, client.Cancel(ctx, id, "not now"))
		require.ErrorIs(t, client.Execute(ctx, id), lifecycle.Canceled)
		client.mustSubmit(t, newFlashSpec("b"))

		require.ErrorIs(t, client.Continue(ctx, id), lifecycle.Conflict)

		status, _ := client.Get(ctx, id)
		require.NotEqual(t, lifecycle.StateOpen, status.State)
	})
}

func TestServeReportsAFailingJournal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		client := site.startClient(t)
		client.mustSubmit(t, newFlashSpec("a"))
		var events atomic.Int32
		day, cancel := context.WithTimeout(ctx, 24*time.Hour)
		defer cancel()
		j := &faultyJournal{Journal: site.store, find: lifecycle.Unavailable.Errorf("input/output error")}
		countEvents := lifecycle.WithObserver(func(lifecycle.Event) { events.Add(1) })

		err := job.New(j, site.jobKind()).With(countEvents).Serve(day)

		if err == nil {
			require.Positive(t, events.Load(), "nothing was reported in 24 hours")
		}
	})
}

// flipBit corrupts the last record of a journal file.
func flipBit(t *testing.T, name string) {
	data, err := os.ReadFile(name)
	require.NoError(t, err)
	data[len(data)-5] ^= 1
	require.NoError(t, os.WriteFile(name, data, 0o600))
}

func TestLocateIgnoresADamagedJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		dir := t.TempDir()
		jobs := job.New(journal.NewDir(dir), site.jobKind())
		require.NoError(t, jobs.Run(ctx, newFlashSpec("a"), job.WithID("good")))
		_, err := jobs.Submit(ctx, newFlashSpec("b"), job.WithID("bad"))
		require.NoError(t, err)
		flipBit(t, filepath.Join(dir, "runs", "bad.jsonl"))

		id, _, err := jobs.Locate(ctx, "a")

		require.NoError(t, err)
		require.Equal(t, "good", id)
	})
}

// The owner of a job never reads its records again, so a damaged job continues.
func TestDamagedJobKeepsItsHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		dir := t.TempDir()
		jobs := job.New(journal.NewDir(dir), site.jobKind())
		done := make(chan error)
		go func() { done <- jobs.Run(ctx, newFlashSpec("a", "b", "c"), job.WithID("first")) }()
		time.Sleep(time.Minute) // a and b boot, and c waits
		flipBit(t, filepath.Join(dir, "runs", "first.jsonl"))

		second := job.New(journal.NewDir(dir), site.jobKind()).Run(ctx, newFlashSpec("c"), job.WithID("second"))

		require.ErrorIs(t, second, lifecycle.Precondition)
		<-done
		require.Len(t, site.flashedRuns(), 3)
	})
}

func TestPruneKeepsTheRunsOfAJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		client := site.startClient(t)
		site.broken["b"] = true
		// b fails at once, the job 5 minutes later
		require.ErrorIs(t, client.Run(ctx, newFlashSpec("a", "b"), job.WithID("old")), lifecycle.Incomplete)
		site.repairHosts()
		cut := time.Now().Add(-time.Minute)
		time.Sleep(time.Hour) // so that the second job is clearly the later one
		require.NoError(t, client.Run(ctx, newFlashSpec("b"), job.WithID("new")))

		_, err := journal.Prune(ctx, site.store, cut)
		require.NoError(t, err)

		require.NoError(t, client.Continue(ctx, "old"))
		require.ErrorIs(t, client.Execute(ctx, "old"), lifecycle.Incomplete, "a later job has changed b")
	})
}

// Six processes submit jobs for one host to a journal directory, and exactly one succeeds.
func TestRivalsOnADirectory(t *testing.T) {
	for round := range 10 {
		t.Run(fmt.Sprint("round ", round), func(t *testing.T) {
			site := newTestSite()
			dir := t.TempDir()

			var wg sync.WaitGroup
			var admitted atomic.Int32
			for i := range 6 {
				wg.Go(func() {
					_, err := job.New(journal.NewDir(dir), site.jobKind()).Submit(t.Context(),
						flashSpec{Hosts: []string{"a"}, Version: fmt.Sprint(i)})
					if err == nil {
						admitted.Add(1)
					} else if lifecycle.KindOf(err) != lifecycle.Conflict {
						t.Error(err)
					}
				})
			}
			wg.Wait()

			require.EqualValues(t, 1, admitted.Load())

			// The conflict is also found without the index.
			require.NoError(t, os.RemoveAll(filepath.Join(dir, "index")))
			_, err := job.New(journal.NewDir(dir), site.jobKind()).Submit(t.Context(), newFlashSpec("a"))
			require.ErrorIs(t, err, lifecycle.Conflict)
		})
	}
}

func TestIndexAgreesWithAScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		dir := t.TempDir()
		j := journal.NewDir(dir)
		jobs := job.New(j, site.jobKind())
		requireIndexMatches := func() {
			all, err := j.Find(ctx, journal.Query{})
			require.NoError(t, err)
			for _, q := range []journal.Query{{Open: true}, {Target: "a"}, {Kind: "job/"}, {Kind: "flash.host"}} {
				var want []journal.RunSummary
				for _, h := range all {
					if q.Matches(h) {
						want = append(want, h)
					}
				}
				got, err := j.Find(ctx, q)
				require.NoError(t, err)
				require.ElementsMatch(t, want, got)
			}
		}

		for i := range 6 {
			id := fmt.Sprint("j", i)
			site.withLock(func() { site.broken["a"] = true })
			require.ErrorIs(t, jobs.Run(ctx, newFlashSpec("a", "b"), job.WithID(id)), lifecycle.Incomplete)
			requireIndexMatches()

			site.repairHosts()
			require.NoError(t, jobs.Continue(ctx, id))
			requireIndexMatches()

			short, cancel := context.WithTimeout(ctx, time.Minute)
			require.Equal(t, lifecycle.StateOpen, lifecycle.StateOf(jobs.Execute(short, id)))
			cancel()
			if i%2 == 0 {
				require.NoError(t, os.RemoveAll(filepath.Join(dir, "index")))
			}
			requireIndexMatches()

			require.NoError(t, jobs.Execute(ctx, id))
			_, err := journal.Prune(ctx, j, time.Now().Add(-20*time.Minute))
			require.NoError(t, err)
			requireIndexMatches()
		}
	})
}

// A program that is started again must find its job under its ID.
func TestRequestWithAnIDJoinsNoOtherJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		client := site.startClient(t)
		first := client.mustSubmit(t, newFlashSpec("a"))

		err := client.Run(ctx, newFlashSpec("a"), job.WithID("change-17"))

		requireLockedBy(t, first, err)
	})
}

func TestStartedJobIsUpdatedOnlyIfItsKindAllowsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		site := newTestSite()
		client := site.startClient(t)
		site.broken["a"] = true
		require.ErrorIs(t, client.Run(ctx, newFlashSpec("a"), job.WithID("j")), lifecycle.Incomplete)
		definition := site.jobDefinition()
		definition.Update = nil
		jobs := job.New(site.store, job.Define(definition))

		err := jobs.Update(ctx, "j", flashSpec{Hosts: []string{"a"}, Version: "2"})

		require.ErrorIs(t, err, lifecycle.Precondition)
	})
}
