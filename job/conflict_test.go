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

func runWithTestSite(t *testing.T, f func(t *testing.T, ctx context.Context, s *testSite, p testProcess)) {
	synctest.Test(t, func(t *testing.T) { s := newTestSite(); f(t, t.Context(), s, s.startClient(t)) })
}

func (s *testSite) flashedRuns() (runs []string) {
	s.withLock(func() {
		for run := range s.flashed {
			runs = append(runs, run)
		}
	})
	return runs
}

func TestOwnerLeavesAHostThatAControlHasJustFreed(t *testing.T) {
	for _, control := range []string{"hold", "cancel"} {
		t.Run(control, func(t *testing.T) {
			runWithTestSite(t, func(t *testing.T, ctx context.Context, s *testSite, p testProcess) {
				s.out = func(ctx context.Context) ([]lifecycle.Disruption, error) {
					ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
					defer cancel()
					<-ctx.Done()
					return nil, nil
				}
				first := p.mustSubmit(t, newFlashSpec("a"), job.WithID("first"))
				s.startServer(t)
				time.Sleep(time.Second) // the owner asks the cluster who is out
				if control == "hold" {
					require.NoError(t, p.Hold(ctx, first, "a", "somebody else does it"))
				} else {
					require.NoError(t, p.Cancel(ctx, first, "wrong version"))
				}
				_, err := p.Submit(ctx, flashSpec{Hosts: []string{"a"}, Version: "2"}, job.WithID("second"))
				time.Sleep(time.Hour)
				require.Len(t, s.flashedRuns(), 1, "second Submit: %v", err)
			})
		})
	}
}

func TestUnholdAndASingleRunDoNotBothGoAhead(t *testing.T) {
	runWithTestSite(t, func(t *testing.T, ctx context.Context, s *testSite, p testProcess) {
		id := p.mustSubmit(t, newFlashSpec("a"))
		require.NoError(t, p.Hold(ctx, id, "a", "later"))
		single := make(chan error, 1)
		j := &hookedJournal{Journal: s.store}
		j.afterFind = func() {
			go func() { single <- engine.Run(ctx, s.newPlan("a"), engine.WithJournal(s.store)) }()
			time.Sleep(time.Second)
		}
		require.NoError(t, job.New(j, s.jobKind()).Unhold(ctx, id, "a"))
		require.Error(t, p.Execute(ctx, id))
		require.NoError(t, <-single)
		require.Equal(t, []string{"single-run"}, s.flashedRuns())
	})
}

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
	runWithTestSite(t, func(t *testing.T, ctx context.Context, s *testSite, p testProcess) {
		id := p.mustSubmit(t, newFlashSpec("a"), job.WithID("job"))
		require.NoError(t, p.Cancel(ctx, id, "not now"))
		require.Error(t, p.Execute(ctx, id))
		request, hangUp := context.WithCancel(ctx)
		defer hangUp()
		j := &faultyJournal{Journal: s.store}
		j.before = func(r journal.Record) {
			if r.Type == journal.RecordRetry {
				go func() { _ = engine.Run(ctx, s.newPlan("a"), engine.WithJournal(s.store)) }()
				time.Sleep(time.Second)
			}
		}
		j.after = func(journal.Record) { hangUp() }
		require.NoError(t, job.New(j, s.jobKind()).Continue(request, id))
		s.startServer(t)
		time.Sleep(time.Hour)
		require.Len(t, s.flashedRuns(), 1)
	})
}

func TestScheduledJobHaltsIfARivalHasItsClaim(t *testing.T) {
	runWithTestSite(t, func(t *testing.T, ctx context.Context, s *testSite, p testProcess) {
		first := p.mustSubmit(t, flashSpec{Hosts: []string{"a"}, Groups: []string{"upgrading"}})
		second := p.mustSubmit(t, flashSpec{
			Hosts: []string{"b"}, Groups: []string{"upgrading"}, Start: time.Now().Add(time.Second),
		})
		s.startServer(t)
		require.ErrorContains(t, p.waitForJob(t, second).Err(), first)
		require.NoError(t, p.waitForJob(t, first).Err())
		require.Len(t, s.flashedRuns(), 1)
		require.NoError(t, p.Continue(ctx, second))
		require.NoError(t, p.waitForJob(t, second).Err())
	})
}

func TestRefusedContinueChangesNothing(t *testing.T) {
	runWithTestSite(t, func(t *testing.T, ctx context.Context, s *testSite, p testProcess) {
		id := p.mustSubmit(t, newFlashSpec("a", "b"))
		require.NoError(t, p.Hold(ctx, id, "b", "later"))
		require.NoError(t, p.Cancel(ctx, id, "not now"))
		require.Error(t, p.Execute(ctx, id))
		p.mustSubmit(t, newFlashSpec("b"))
		require.ErrorIs(t, p.Continue(ctx, id), lifecycle.Conflict)
		status, _ := p.Get(ctx, id)
		require.NotEqual(t, lifecycle.StateOpen, status.State)
	})
}

func TestServeReportsAFailingJournal(t *testing.T) {
	runWithTestSite(t, func(t *testing.T, ctx context.Context, s *testSite, p testProcess) {
		p.mustSubmit(t, newFlashSpec("a"))
		var events atomic.Int32
		day, cancel := context.WithTimeout(ctx, 24*time.Hour)
		defer cancel()
		j := &faultyJournal{Journal: s.store, find: lifecycle.Unavailable.Errorf("input/output error")}
		err := job.New(j, s.jobKind()).With(lifecycle.WithObserver(func(lifecycle.Event) { events.Add(1) })).Serve(day)
		require.True(t, err != nil || events.Load() > 0, "24 hours without a word")
	})
}

func flipBit(t *testing.T, name string) {
	data, err := os.ReadFile(name)
	require.NoError(t, err)
	data[len(data)-5] ^= 1
	require.NoError(t, os.WriteFile(name, data, 0o600))
}

func TestLocateIgnoresADamagedJob(t *testing.T) {
	runWithTestSite(t, func(t *testing.T, ctx context.Context, s *testSite, _ testProcess) {
		dir := t.TempDir()
		jobs := job.New(journal.NewDir(dir), s.jobKind())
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
	runWithTestSite(t, func(t *testing.T, ctx context.Context, s *testSite, _ testProcess) {
		dir := t.TempDir()
		jobs := job.New(journal.NewDir(dir), s.jobKind())
		done := make(chan error)
		go func() { done <- jobs.Run(ctx, newFlashSpec("a", "b", "c"), job.WithID("first")) }()
		time.Sleep(time.Minute)
		flipBit(t, filepath.Join(dir, "runs", "first.jsonl"))
		second := job.New(journal.NewDir(dir), s.jobKind()).Run(ctx, newFlashSpec("c"), job.WithID("second"))
		require.ErrorIs(t, second, lifecycle.Precondition)
		<-done
		require.Len(t, s.flashedRuns(), 3)
	})
}

func TestPruneKeepsTheRunsOfAJob(t *testing.T) {
	runWithTestSite(t, func(t *testing.T, ctx context.Context, s *testSite, p testProcess) {
		s.broken["b"] = true
		// b fails at once, the job 5 minutes later
		require.Error(t, p.Run(ctx, newFlashSpec("a", "b"), job.WithID("old")))
		s.repairHosts()
		cut := time.Now().Add(-time.Minute)
		time.Sleep(time.Hour)
		require.NoError(t, p.Run(ctx, newFlashSpec("b"), job.WithID("new")))
		_, err := journal.Prune(ctx, s.store, cut)
		require.NoError(t, err)
		require.NoError(t, p.Continue(ctx, "old"))
		require.ErrorIs(t, p.Execute(ctx, "old"), lifecycle.Incomplete, "a later job has changed b")
	})
}

func TestRivalsOnADirectory(t *testing.T) {
	for round := range 10 {
		s, dir := newTestSite(), t.TempDir()
		var wg sync.WaitGroup
		var ok atomic.Int32
		for i := range 6 {
			wg.Go(func() {
				_, err := job.New(journal.NewDir(dir), s.jobKind()).Submit(t.Context(),
					flashSpec{Hosts: []string{"a"}, Version: fmt.Sprint(i)})
				if err == nil {
					ok.Add(1)
				} else if lifecycle.KindOf(err) != lifecycle.Conflict {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		require.EqualValues(t, 1, ok.Load(), round)
		require.NoError(t, os.RemoveAll(filepath.Join(dir, "index")))
		_, err := job.New(journal.NewDir(dir), s.jobKind()).Submit(t.Context(), newFlashSpec("a"))
		require.ErrorIs(t, err, lifecycle.Conflict)
	}
}

func TestIndexAgreesWithAScan(t *testing.T) {
	runWithTestSite(t, func(t *testing.T, ctx context.Context, s *testSite, _ testProcess) {
		dir := t.TempDir()
		j := journal.NewDir(dir)
		jobs := job.New(j, s.jobKind())
		check := func() {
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
			s.withLock(func() { s.broken["a"] = true })
			require.Error(t, jobs.Run(ctx, newFlashSpec("a", "b"), job.WithID(id)))
			check()
			s.repairHosts()
			require.NoError(t, jobs.Continue(ctx, id))
			check()
			short, cancel := context.WithTimeout(ctx, time.Minute)
			require.Error(t, jobs.Execute(short, id))
			cancel()
			if i%2 == 0 {
				require.NoError(t, os.RemoveAll(filepath.Join(dir, "index")))
			}
			check()
			require.NoError(t, jobs.Execute(ctx, id))
			_, err := journal.Prune(ctx, j, time.Now().Add(-20*time.Minute))
			require.NoError(t, err)
			check()
		}
	})
}

// A program that is started again must find its job under its ID.
func TestRequestWithAnIDJoinsNoOtherJob(t *testing.T) {
	runWithTestSite(t, func(t *testing.T, ctx context.Context, _ *testSite, p testProcess) {
		requireLockedBy(t, p.mustSubmit(t, newFlashSpec("a")), p.Run(ctx, newFlashSpec("a"), job.WithID("change-17")))
	})
}

func TestUpdateOfABegunJobNeedsTheConsentOfItsKind(t *testing.T) {
	runWithTestSite(t, func(t *testing.T, ctx context.Context, s *testSite, p testProcess) {
		s.broken["a"] = true
		require.Error(t, p.Run(ctx, newFlashSpec("a"), job.WithID("j")))
		definition := s.jobDefinition()
		definition.Update = nil
		err := job.New(s.store, job.Define(definition)).Update(ctx, "j", flashSpec{Hosts: []string{"a"}, Version: "2"})
		require.ErrorIs(t, err, lifecycle.Precondition)
	})
}
