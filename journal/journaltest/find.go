package journaltest

import (
	"context"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle"
)

func (s *journalSuite) find(j lifecycle.Journal, q lifecycle.Query) []lifecycle.Head {
	s.Helper()
	heads, err := j.Find(s.ctx, q)
	s.ok(err)
	return heads
}

func (s *journalSuite) expectRuns(j lifecycle.Journal, q lifecycle.Query, want ...string) {
	s.Helper()
	var got []string
	for _, h := range s.find(j, q) {
		got = append(got, h.Run)
	}
	s.same(fmt.Sprintf("runs for %+v", q), got, want)
}

// planAt returns a plan record that was written some hours after noon.
func planAt(hours int, target, kind string) lifecycle.Record {
	rec := plan(target)
	rec.Time, rec.Plan.Kind = noon.Add(time.Duration(hours)*time.Hour), kind
	return rec
}

func (s *journalSuite) findFilters() {
	j, other := s.store.Open(), s.store.Open()
	s.finished(j, target, "wipe-1", planAt(1, target, "wipe"))
	s.finished(j, target+"0", "wipe-2", planAt(2, target+"0", "wipe"))
	s.finished(j, "t1", "job-a", planAt(3, "t1", "job/a"))
	s.finished(j, "t2", "jobs", planAt(4, "t2", "jobs"))
	s.finished(j, "t3", "dots", planAt(5, "t3", ".."))
	s.append(j, s.acquire(j, "t4", "job-ab", alice), planAt(6, "t4", "job/ab"))
	s.append(j, s.acquire(j, target, "boot", alice), planAt(7, target, "boot"))

	s.expectRuns(other, lifecycle.Query{Target: target}, "boot", "wipe-1")
	s.expectRuns(other, lifecycle.Query{Target: target, Open: true}, "boot")
	s.expectRuns(other, lifecycle.Query{Target: target, Kind: "wipe"}, "wipe-1")
	s.expectRuns(other, lifecycle.Query{Target: "../unknown"})
	s.expectRuns(other, lifecycle.Query{Open: true}, "boot", "job-ab")
	s.expectRuns(other, lifecycle.Query{Kind: "wipe"}, "wipe-2", "wipe-1")
	s.expectRuns(other, lifecycle.Query{Kind: "job"})
	s.expectRuns(other, lifecycle.Query{Kind: "job/a"}, "job-a")
	s.expectRuns(other, lifecycle.Query{Kind: "job/"}, "job-ab", "job-a")
	s.expectRuns(other, lifecycle.Query{Kind: "job/", Open: true}, "job-ab")
	s.expectRuns(other, lifecycle.Query{Kind: ".."}, "dots")
}

func (s *journalSuite) findByEpoch() {
	j := s.store.Open()
	s.finished(j, target, "first", planAt(2, target, "test"))
	s.finished(j, target, "second", planAt(1, target, "test")) // the clock was set back
	reader := planAt(3, target, "test")
	reader.Plan.ReadOnly, reader.Plan.Lock = true, "reader-1"
	s.finished(j, "reader-1", "reader", reader)
	s.expectRuns(j, lifecycle.Query{Target: target}, "reader", "second", "first")
	s.expectRuns(j, lifecycle.Query{Target: target, After: "reader", Limit: 1}, "second")
	s.expectRuns(j, lifecycle.Query{Target: "reader-1"})
}

func (s *journalSuite) findState() {
	j, other := s.store.Open(), s.store.Open()
	open := lifecycle.Query{Open: true}
	lease := s.acquire(j, target, "r1", alice)
	s.append(j, lease, plan(target))
	want := lifecycle.Head{Run: "r1", Target: target, Kind: "test", Epoch: 1, Began: noon}
	want.State, want.Rev, want.Owner = lifecycle.Open, 1, alice
	s.same("an open run", s.find(other, open), []lifecycle.Head{want})

	s.append(j, lease, end(lifecycle.Failed))
	s.expectRuns(other, open)
	want.State, want.Rev, want.Owner, want.Ended = lifecycle.Failed, 2, "", noon
	s.same("an ended run", s.find(other, lifecycle.Query{Target: target}), []lifecycle.Head{want})

	s.append(j, lease, lifecycle.Record{Type: lifecycle.RecordRetry})
	s.expectRuns(other, open, "r1")
	s.append(j, lease, end(lifecycle.Failed))
	s.ok(j.Release(s.ctx, lease))
	s.append(j, s.acquire(j, target, "r1", bob), lifecycle.Record{Type: lifecycle.RecordRetry})
	s.store.Crash(j)
	want.State, want.Rev, want.Owner, want.Ended = lifecycle.Open, 5, bob, time.Time{}
	s.same("a retried run", s.find(other, open), []lifecycle.Head{want})
}

func (s *journalSuite) findPages() {
	j := s.store.Open()
	leases := map[string]lifecycle.Lease{}
	for i := range 5 {
		run := fmt.Sprint("r", i)
		leases[run] = s.acquire(j, run, run, alice)
		s.append(j, leases[run], planAt(i/2, run, fmt.Sprint("job/", i%2)))
	}
	for _, q := range []lifecycle.Query{{}, {Kind: "job/"}, {Open: true}} {
		q.Limit = 2
		for _, page := range [][]string{{"r4", "r3"}, {"r2", "r1"}, {"r0"}} {
			s.expectRuns(j, q, page...)
			q.After = page[len(page)-1]
		}
		s.expectRuns(j, q)
	}
	s.append(j, leases["r2"], end(lifecycle.Done))
	s.expectRuns(j, lifecycle.Query{Open: true, After: "r2"}, "r1", "r0")
	_, err := j.Find(s.ctx, lifecycle.Query{After: "unknown"})
	s.kind(err, lifecycle.NotFound)
	for _, q := range []lifecycle.Query{{Limit: -1}, {After: "../r1"}} {
		_, err = j.Find(s.ctx, q)
		s.kind(err, lifecycle.Invalid)
	}
}

func (s *journalSuite) remove() {
	j, other := s.store.Open(), s.store.Open()
	head := func() lifecycle.Head {
		s.Helper()
		heads := s.find(other, lifecycle.Query{})
		if len(heads) != 1 {
			s.Fatalf("got %d runs, want 1", len(heads))
		}
		return heads[0]
	}
	lease := s.acquire(j, target, "r1", alice)
	s.append(j, lease, plan(target))
	s.ok(j.Release(s.ctx, lease))
	stale := head()
	s.kind(other.Remove(s.ctx, stale), lifecycle.Precondition) // open

	lease = s.acquire(j, target, "r1", alice)
	s.append(j, lease, end(lifecycle.Done))
	ended := head()
	s.kind(other.Remove(s.ctx, ended), lifecycle.Conflict) // driven
	s.ok(j.Release(s.ctx, lease))
	s.kind(other.Remove(s.ctx, stale), lifecycle.Conflict) // changed
	s.ok(other.Remove(s.ctx, ended))
	s.kind(other.Remove(s.ctx, ended), lifecycle.NotFound)
	for _, q := range []lifecycle.Query{{}, {Target: target}, {Kind: "test"}} {
		s.expectRuns(j, q)
	}

	s.finished(j, target, "r1", plan(target))
	s.kind(other.Remove(s.ctx, ended), lifecycle.Conflict) // another run with the same ID
}

func (s *journalSuite) wait() {
	j, other := s.store.Open(), s.store.Open()
	lease := s.acquire(j, target, "r1", alice)
	// expectWakeup makes a change while Wait is being called, and returns the new version.
	expectWakeup := func(run string, seen int64, change func()) int64 {
		s.Helper()
		ctx, cancel := context.WithCancel(s.ctx)
		defer cancel()
		now, done := seen, make(chan error, 1)
		go func() {
			var err error
			for now == seen && err == nil {
				now, err = other.Wait(ctx, run, seen)
			}
			done <- err
		}()
		change()
		s.ok(<-done)
		return now
	}
	expectWakeup("", 0, func() { s.append(j, lease, plan(target)) })
	seen := expectWakeup("r1", 0, func() {})
	seen = expectWakeup("r1", seen, func() { s.ok(j.Signal(s.ctx, "r1", lifecycle.Request{Action: "cancel"})) })
	expectWakeup("r1", seen, func() { s.append(j, lease, end(lifecycle.Done)) })
	_, err := j.Wait(s.ctx, "../r1", 0)
	s.kind(err, lifecycle.Invalid)
}
