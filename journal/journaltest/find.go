package journaltest

import (
	"context"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

func (s *journalSuite) mustFind(j journal.Journal, q journal.Query) []journal.RunSummary {
	s.Helper()
	summaries, err := j.Find(s.ctx, q)
	s.requireNoError(err)
	return summaries
}

func (s *journalSuite) expectFindReturns(j journal.Journal, q journal.Query, want ...string) {
	s.Helper()
	var got []string
	for _, h := range s.mustFind(j, q) {
		got = append(got, h.Run)
	}
	s.expectEqualJSON(fmt.Sprintf("runs for %+v", q), got, want)
}

// planRecordAt returns a plan record that was written some hours after noon.
func planRecordAt(hours int, target, kind string) journal.Record {
	rec := newPlanRecord(target)
	rec.Time = noon.Add(time.Duration(hours) * time.Hour)
	rec.Plan.Kind = kind
	return rec
}

func (s *journalSuite) testFindFilters() {
	j, other := s.store.Open(), s.store.Open()
	s.writeFinishedRun(j, target, "wipe-1", planRecordAt(1, target, "wipe"))
	s.writeFinishedRun(j, target+"0", "wipe-2", planRecordAt(2, target+"0", "wipe"))
	s.writeFinishedRun(j, "t1", "job-a", planRecordAt(3, "t1", "job/a"))
	s.writeFinishedRun(j, "t2", "jobs", planRecordAt(4, "t2", "jobs"))
	s.writeFinishedRun(j, "t3", "dots", planRecordAt(5, "t3", ".."))
	s.mustAppend(j, s.mustAcquire(j, "t4", "job-ab", alice), planRecordAt(6, "t4", "job/ab"))
	s.mustAppend(j, s.mustAcquire(j, target, "boot", alice), planRecordAt(7, target, "boot"))

	s.expectFindReturns(other, journal.Query{Target: target}, "boot", "wipe-1")
	s.expectFindReturns(other, journal.Query{Target: target, Open: true}, "boot")
	s.expectFindReturns(other, journal.Query{Target: target, Kind: "wipe"}, "wipe-1")
	s.expectFindReturns(other, journal.Query{Target: target, Limit: 1, ExceptKinds: "wipe b"}, "boot")
	s.expectFindReturns(other, journal.Query{Target: "../unknown"})
	s.expectFindReturns(other, journal.Query{Open: true}, "boot", "job-ab")
	s.expectFindReturns(other, journal.Query{Kind: "wipe"}, "wipe-2", "wipe-1")
	s.expectFindReturns(other, journal.Query{Kind: "job"})
	s.expectFindReturns(other, journal.Query{Kind: "job/a"}, "job-a")
	s.expectFindReturns(other, journal.Query{Kind: "job/"}, "job-ab", "job-a")
	s.expectFindReturns(other, journal.Query{Kind: "job/", Open: true}, "job-ab")
	s.expectFindReturns(other, journal.Query{Kind: ".."}, "dots")
}

func (s *journalSuite) testFindOrdersByEpoch() {
	j := s.store.Open()
	s.writeFinishedRun(j, target, "first", planRecordAt(2, target, "test"))
	s.writeFinishedRun(j, target, "second", planRecordAt(1, target, "test")) // the clock was set back
	s.expectFindReturns(j, journal.Query{Target: target, Limit: 1}, "second")
	reader := planRecordAt(3, target, "test")
	reader.Plan.ReadOnly = true
	reader.Plan.Lock = "reader-1"
	s.writeFinishedRun(j, "reader-1", "reader", reader)

	s.expectFindReturns(j, journal.Query{Target: target}, "reader", "second", "first")
	s.expectFindReturns(j, journal.Query{Target: target, After: "reader", Limit: 1}, "second")
	s.expectFindReturns(j, journal.Query{Target: "reader-1"})
}

func (s *journalSuite) testFindReflectsStateChanges() {
	j, other := s.store.Open(), s.store.Open()
	open := journal.Query{Open: true}
	lease := s.mustAcquire(j, target, "r1", alice)
	s.mustAppend(j, lease, newPlanRecord(target))
	want := journal.RunSummary{
		Run: "r1", Target: target, Kind: "test", Epoch: 1, Began: noon,
		State: lifecycle.StateOpen, Rev: 1, Owner: alice,
	}
	s.expectEqualJSON("an open run", s.mustFind(other, open), []journal.RunSummary{want})

	s.mustAppend(j, lease, newEndRecord(lifecycle.StateFailed))
	s.expectFindReturns(other, open)
	want.State = lifecycle.StateFailed
	want.Ended = noon
	want.Rev = 2
	want.Owner = ""
	s.expectEqualJSON("an ended run", s.mustFind(other, journal.Query{Target: target}), []journal.RunSummary{want})

	s.mustAppend(j, lease, journal.Record{Type: journal.RecordRetry})
	s.expectFindReturns(other, open, "r1")

	s.mustAppend(j, lease, newEndRecord(lifecycle.StateFailed))
	s.requireNoError(j.Release(s.ctx, lease))
	s.mustAppend(j, s.mustAcquire(j, target, "r1", bob), journal.Record{Type: journal.RecordRetry})
	s.store.Crash(j)
	want.State = lifecycle.StateOpen
	want.Ended = time.Time{}
	want.Rev = 5
	want.Owner = bob
	s.expectEqualJSON("a retried run", s.mustFind(other, open), []journal.RunSummary{want})
}

func (s *journalSuite) testFindPagination() {
	j := s.store.Open()
	leases := map[string]journal.Lease{}
	for i := range 5 {
		run := fmt.Sprint("r", i)
		leases[run] = s.mustAcquire(j, run, run, alice)
		s.mustAppend(j, leases[run], planRecordAt(i/2, run, fmt.Sprint("job/", i%2)))
	}

	for _, q := range []journal.Query{{}, {Kind: "job/"}, {Open: true}} {
		q.Limit = 2
		for _, page := range [][]string{{"r4", "r3"}, {"r2", "r1"}, {"r0"}} {
			s.expectFindReturns(j, q, page...)
			q.After = page[len(page)-1]
		}
		s.expectFindReturns(j, q)
	}

	s.mustAppend(j, leases["r2"], newEndRecord(lifecycle.StateDone))
	s.expectFindReturns(j, journal.Query{Open: true, After: "r2"}, "r1", "r0")

	_, err := j.Find(s.ctx, journal.Query{After: "unknown"})
	s.expectErrorKind(err, lifecycle.NotFound)
	for _, q := range []journal.Query{{Limit: -1}, {After: "../r1"}} {
		_, err = j.Find(s.ctx, q)
		s.expectErrorKind(err, lifecycle.Invalid)
	}
}

func (s *journalSuite) testRemove() {
	j, other := s.store.Open(), s.store.Open()
	onlySummary := func() journal.RunSummary {
		s.Helper()
		summaries := s.mustFind(other, journal.Query{})
		if len(summaries) != 1 {
			s.Fatalf("got %d runs, want 1", len(summaries))
		}
		return summaries[0]
	}

	lease := s.mustAcquire(j, target, "r1", alice)
	s.mustAppend(j, lease, newPlanRecord(target))
	s.requireNoError(j.Release(s.ctx, lease))
	stale := onlySummary()
	s.expectErrorKind(other.Remove(s.ctx, stale), lifecycle.Precondition) // the run is open

	lease = s.mustAcquire(j, target, "r1", alice)
	s.mustAppend(j, lease, newEndRecord(lifecycle.StateDone))
	ended := onlySummary()
	s.expectErrorKind(other.Remove(s.ctx, ended), lifecycle.Conflict) // the run still has an owner
	s.requireNoError(j.Release(s.ctx, lease))
	s.expectErrorKind(other.Remove(s.ctx, stale), lifecycle.Conflict) // the run has changed since

	s.requireNoError(other.Remove(s.ctx, ended))
	s.expectErrorKind(other.Remove(s.ctx, ended), lifecycle.NotFound)
	for _, q := range []journal.Query{{}, {Target: target}, {Kind: "test"}} {
		s.expectFindReturns(j, q)
	}

	s.writeFinishedRun(j, target, "r1", newPlanRecord(target))
	s.expectErrorKind(other.Remove(s.ctx, ended), lifecycle.Conflict) // another run with the same ID
}

func (s *journalSuite) testWait() {
	j, other := s.store.Open(), s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	// expectWakeup makes a change while Wait is being called, and returns the new version.
	expectWakeup := func(run string, seen int64, change func()) int64 {
		s.Helper()
		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()

		latest := seen
		done := make(chan error, 1)
		go func() {
			var err error
			for latest == seen && err == nil {
				latest, err = other.Wait(ctx, run, seen)
			}
			done <- err
		}()

		change()
		s.requireNoError(<-done)
		return latest
	}

	expectWakeup("", 0, func() { s.mustAppend(j, lease, newPlanRecord(target)) })
	seen := expectWakeup("r1", 0, func() {})
	seen = expectWakeup("r1", seen, func() {
		s.requireNoError(j.Signal(s.ctx, "r1", journal.Request{Action: "cancel"}))
	})
	expectWakeup("r1", seen, func() { s.mustAppend(j, lease, newEndRecord(lifecycle.StateDone)) })

	_, err := j.Wait(s.ctx, "../r1", 0)
	s.expectErrorKind(err, lifecycle.Invalid)
}
