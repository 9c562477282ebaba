package journaltest

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// Store opens the journals under test, and simulates failures. Its functions are never called
// concurrently.
type Store struct {
	// Open returns a journal on the store, as in a process that has just started. Two journals
	// share nothing but the store.
	Open func() journal.Journal
	// Crash simulates the sudden death of the process that uses j, without Release. Crash returns
	// once the store has had time to notice, for example when j's leases have expired.
	Crash func(j journal.Journal)
	// Expire ends j's leases without killing its process. Leave Expire nil for a store whose leases
	// do not expire.
	Expire func(j journal.Journal)
}

// Run tests an implementation of [journal.Journal]. It calls run once per test, with the test's
// name, and calls start to get a new, empty store.
func Run(run func(name string, f func(TB)), start func(TB) Store) {
	tests := []struct {
		name string
		f    func(*journalSuite)
	}{
		{"empty", (*journalSuite).testEmptyJournal},
		{"append and read", (*journalSuite).testAppendAndRead},
		{"callers own the returned slice", (*journalSuite).testRecordsAreCopies},
		{"large record", (*journalSuite).testLargeRecord},
		{"newest run first", (*journalSuite).testNewestRunFirst},
		{"find by target, kind and state", (*journalSuite).testFindFilters},
		{"find orders a target by epoch", (*journalSuite).testFindOrdersByEpoch},
		{"find follows the state of a run", (*journalSuite).testFindReflectsStateChanges},
		{"find in pages", (*journalSuite).testFindPagination},
		{"remove", (*journalSuite).testRemove},
		{"wait", (*journalSuite).testWait},
		{"names", (*journalSuite).testNameValidation},
		{"held", (*journalSuite).testLockedTargetIsRefused},
		{"unfinished run", (*journalSuite).testUnfinishedRunBlocksTarget},
		{"run retried after its end", (*journalSuite).testRetriedRunIsOpen},
		{"one target per run", (*journalSuite).testOneTargetPerRun},
		{"release raises the epoch", (*journalSuite).testReleaseRaisesEpoch},
		{"old lease", (*journalSuite).testOldLeaseIsRefused},
		{"foreign lease", (*journalSuite).testForeignLeaseIsRefused},
		{"refused attempts lock nothing", (*journalSuite).testRefusedAcquireLocksNothing},
		{"crash", (*journalSuite).testTakeoverAfterCrash},
		{"expired lease", (*journalSuite).testExpiredLease},
		{"owner", (*journalSuite).testOwner},
		{"asking for the owner disturbs no lease", (*journalSuite).testOwnerDisturbsNoLease},
		{"reopen", (*journalSuite).testRecordsSurviveReopen},
		{"canceled context", (*journalSuite).testCanceledContext},
		{"concurrent appends", (*journalSuite).testConcurrentAppends},
		{"concurrent acquires", (*journalSuite).testConcurrentAcquires},
		{"epochs are never shared", (*journalSuite).testEpochsAreUnique},
		{"requests", (*journalSuite).testSignals},
		{"members", (*journalSuite).testMembers},
		{"prune", (*journalSuite).testPrune},
	}

	for _, test := range tests {
		run(test.name, func(tb TB) {
			tb.Helper()
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
			defer cancel()

			// The garbage collector would close the files of a dropped journal, and so end its
			// leases.
			var opened sync.Map
			defer opened.Clear()
			store := start(tb)
			open := store.Open
			store.Open = func() journal.Journal {
				j := open()
				opened.Store(new(int), j)
				return j
			}

			test.f(&journalSuite{TB: tb, ctx: ctx, store: store})
		})
	}
}

// journalSuite is one running test with its own store.
type journalSuite struct {
	TB
	ctx   context.Context
	store Store
}

const (
	target = "ncn-w001"
	alice  = "alice@host-a pid 1"
	bob    = "bob@host-b pid 2"
)

var noon = time.Date(2026, 3, 1, 12, 0, 0, 123456789, time.UTC)

func (s *journalSuite) testEmptyJournal() {
	j := s.store.Open()
	s.expectFindReturns(j, journal.Query{})
	_, err := j.Records(s.ctx, "r1")
	s.expectErrorKind(err, lifecycle.NotFound)

	lease := s.mustAcquire(j, target, "r1", alice)
	s.expectEqualJSON("first epoch", lease, journal.Lease{Target: target, Run: "r1", Owner: alice, Epoch: 1})
	_, err = j.Records(s.ctx, "r1")
	s.expectErrorKind(err, lifecycle.NotFound)
	s.expectFindReturns(j, journal.Query{})
	s.expectFindReturns(j, journal.Query{Open: true})
}

func (s *journalSuite) testMembers() {
	members, err := s.store.Open().Members(s.ctx)
	if err != nil {
		s.Errorf("Members: %v", err)
	}

	for _, m := range members {
		if m.Name == "" && len(m.Addrs) == 0 && m.EtcdID == 0 {
			s.Errorf("a member has no name, address or ID")
		}
	}
}

func (s *journalSuite) testAppendAndRead() {
	j := s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	want := recordsWithAllFields()

	for _, rec := range want {
		rec.Version, rec.Run, rec.Rev, rec.Epoch = 99, "another", 99, 99 // the journal sets these fields
		s.requireNoError(j.Append(s.ctx, lease, rec))
	}

	for i := range want {
		want[i].Version = journal.Version
		want[i].Run = "r1"
		want[i].Rev = int64(i + 1)
		want[i].Epoch = 1
	}
	for name, j := range map[string]journal.Journal{"writer": j, "another process": s.store.Open()} {
		s.expectEqualJSON("records for the "+name, s.mustReadRecords(j, "r1"), want)
		s.expectFindReturns(j, journal.Query{}, "r1")
	}
}

// recordsWithAllFields returns records with every field set, and with text that needs escaping.
func recordsWithAllFields() []journal.Record {
	awkward := "line\nbreak, \"quotes\", <&> ü \u2028 \x00"
	step := journal.StepRecord{ID: "wipe", Summary: "erase the disks", Effect: lifecycle.OneShot}
	return []journal.Record{
		{
			Time: noon, Type: journal.RecordPlan, Actor: "admin", Request: "req-1",
			Plan: &journal.PlanRecord{
				Kind: "ncn.rebuild", Target: target, Args: json.RawMessage(`{"a":"<b>"}`),
				Facts: json.RawMessage(`[1,2.50,null]`),
				Steps: []journal.StepRecord{step}, Finally: []journal.StepRecord{step},
			},
		},
		{Time: noon.Add(time.Second), Type: journal.RecordIntent, Step: "wipe"},
		{
			Time: noon.Add(time.Minute), Type: journal.RecordResult, Step: "wipe", Outcome: lifecycle.OutcomeFailed,
			Kind: lifecycle.Unavailable, Message: awkward,
			Causes: []journal.Cause{{Type: "a.Error", Fields: json.RawMessage(`{"a":1}`), Err: awkward, Wraps: 1}},
		},
		{Type: journal.RecordResume, Actor: "admin"},
		{Time: noon.Add(time.Hour), Type: journal.RecordEnd, State: lifecycle.StateNeedsAttention, Message: awkward},
	}
}

func (s *journalSuite) testRecordsAreCopies() {
	j := s.store.Open()
	s.mustAppend(j, s.mustAcquire(j, target, "r1", alice), newPlanRecord(target))
	before := slices.Clone(s.mustReadRecords(j, "r1"))

	got := s.mustReadRecords(j, "r1")
	got[0].Message = "changed"

	s.expectEqualJSON("records after the caller changed its own", s.mustReadRecords(j, "r1"), before)
}

func (s *journalSuite) testLargeRecord() {
	j := s.store.Open()
	rec := newPlanRecord(target)
	rec.Plan.Facts = json.RawMessage(`"` + strings.Repeat("disk ", 50_000) + `"`)

	s.mustAppend(j, s.mustAcquire(j, target, "r1", alice), rec)

	s.expectEqualJSON("facts", s.mustReadRecords(s.store.Open(), "r1")[0].Plan.Facts, rec.Plan.Facts)
}

func (s *journalSuite) testNewestRunFirst() {
	j := s.store.Open()
	for i, run := range []string{"c", "b2", "b1", "a"} {
		rec := newPlanRecord(target)
		rec.Time = noon.Add(time.Duration(i+1) / 2 * time.Hour) // b2 and b1 at the same time
		s.writeFinishedRun(j, fmt.Sprintf("node-%d", i), run, rec)
	}

	s.expectFindReturns(s.store.Open(), journal.Query{}, "a", "b2", "b1", "c")
	s.expectFindReturns(s.store.Open(), journal.Query{Kind: "test"}, "a", "b2", "b1", "c")
}

func (s *journalSuite) testNameValidation() {
	j := s.store.Open()
	for _, bad := range []string{"", ".", "..", "...", "a/b", "../a", "a\x00", "a\nb"} {
		_, err := j.Acquire(s.ctx, bad, "r1", alice)
		s.expectErrorKind(err, lifecycle.Invalid)
		_, err = j.Acquire(s.ctx, target, bad, alice)
		s.expectErrorKind(err, lifecycle.Invalid)
		_, err = j.Records(s.ctx, bad)
		s.expectErrorKind(err, lifecycle.Invalid)
	}

	_, err := j.Acquire(s.ctx, target, "with space", alice)
	s.expectErrorKind(err, lifecycle.Invalid)

	for _, good := range []string{"a", "0", "R.1_x-9", ".a", "a..b"} {
		lease := s.mustAcquire(j, "t:"+good, good, alice)
		s.mustAppend(j, lease, newPlanRecord("t:"+good))
		s.expectEqualJSON("records of "+good, len(s.mustReadRecords(j, good)), 1)
		s.requireNoError(j.Release(s.ctx, lease))
	}
}

func (s *journalSuite) testRecordsSurviveReopen() {
	j := s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	for _, rec := range recordsWithAllFields() {
		s.mustAppend(j, lease, rec)
	}
	want := s.mustReadRecords(j, "r1")

	s.requireNoError(j.Release(s.ctx, lease))
	s.store.Crash(j)
	j = s.store.Open()

	s.expectEqualJSON("records after a reopen", s.mustReadRecords(j, "r1"), want)

	lease = s.mustAcquire(j, target, "r1", alice)
	s.expectEqualJSON("epoch after a reopen", lease.Epoch, int64(2))
	s.mustAppend(j, lease, journal.Record{Type: journal.RecordResume})
	s.expectEqualJSON("rev after a reopen", s.mustReadRecords(j, "r1")[len(want)].Rev, int64(len(want)+1))
}

func (s *journalSuite) testCanceledContext() {
	j := s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	s.mustAppend(j, lease, newPlanRecord(target))
	ctx, cancel := context.WithCancel(s.ctx)
	cancel()

	s.expectErrorKind(j.Append(ctx, lease, newEndRecord(lifecycle.StateDone)), lifecycle.Canceled)
	_, err := j.Acquire(ctx, "ncn-w002", "r2", alice)
	s.expectErrorKind(err, lifecycle.Canceled)
	_, err = j.Records(ctx, "r1")
	s.expectErrorKind(err, lifecycle.Canceled)
	s.expectErrorKind(j.CheckLease(ctx, lease), lifecycle.Canceled)
	s.expectErrorKind(j.Remove(ctx, journal.RunSummary{Run: "r1"}), lifecycle.Canceled)
	_, err = j.Wait(ctx, "r1", 0)
	s.expectErrorKind(err, lifecycle.Canceled)
	_, err = j.Find(ctx, journal.Query{})
	s.expectErrorKind(err, lifecycle.Canceled)

	s.expectEqualJSON("records after a canceled append", len(s.mustReadRecords(j, "r1")), 1)
	s.expectEqualJSON("epoch after a canceled acquire", s.mustAcquire(j, "ncn-w002", "r2", alice).Epoch, int64(1))
}

func (s *journalSuite) testConcurrentAppends() {
	const runs, writers, each = 4, 2, 10
	j, reader := s.store.Open(), s.store.Open()

	var wg sync.WaitGroup
	for r := range runs {
		run, node := fmt.Sprintf("r%d", r), fmt.Sprintf("node-%d", r)
		lease := s.mustAcquire(j, node, run, alice)
		s.mustAppend(j, lease, newPlanRecord(node))
		for w := range writers {
			wg.Go(func() {
				for i := range each {
					rec := journal.Record{Type: journal.RecordIntent, Step: fmt.Sprintf("%d-%d", w, i)}
					if err := j.Append(s.ctx, lease, rec); err != nil {
						s.Errorf("append to %s: %v", run, err)
					}
					if _, err := reader.Records(s.ctx, run); err != nil {
						s.Errorf("records of %s while it is written: %v", run, err)
					}
				}
			})
		}
	}
	wg.Wait()

	for r := range runs {
		recs := s.mustReadRecords(reader, fmt.Sprintf("r%d", r))
		seen := map[string]bool{}
		for i, rec := range recs {
			s.expectEqualJSON("rev", rec.Rev, int64(i+1))
			seen[rec.Step] = true
		}
		s.expectEqualJSON("records", len(recs), 1+writers*each)
		s.expectEqualJSON("different records", len(seen), 1+writers*each)
	}
}

func (s *journalSuite) testSignals() {
	j, sender := s.store.Open(), s.store.Open()
	s.expectErrorKind(sender.Signal(s.ctx, "r1", journal.Request{Action: "cancel"}), lifecycle.NotFound)
	s.expectErrorKind(sender.Signal(s.ctx, "../r1", journal.Request{Action: "cancel"}), lifecycle.Invalid)

	s.mustAppend(j, s.mustAcquire(j, target, "r1", alice), newPlanRecord(target))
	s.expectSignals(j, "r1", nil)

	want := []journal.Request{
		{Action: "cancel", Actor: "bob", Reason: "lunch\n<&>", Time: noon},
		{Action: "cancel", Actor: "carol", Time: noon.Add(-time.Hour)},
	}
	for _, req := range want {
		s.requireNoError(sender.Signal(s.ctx, "r1", req))
	}
	s.expectSignals(j, "r1", want)
	s.expectSignals(s.store.Open(), "r1", want)

	var wg sync.WaitGroup
	for range 4 {
		sender := s.store.Open()
		wg.Go(func() {
			if err := sender.Signal(s.ctx, "r1", want[0]); err != nil {
				s.Errorf("Signal: %v", err)
			}
		})
	}
	wg.Wait()
	s.expectSignals(j, "r1", append(want, want[0], want[0], want[0], want[0]))
}

func (s *journalSuite) testPrune() {
	j := s.store.Open()
	day := func(n int) time.Time { return noon.AddDate(0, 0, n).In(time.FixedZone("", 3600)) }
	// writeRun writes a run's plan, and its end unless it stays open.
	writeRun := func(on int, run, target, kind string, state lifecycle.State) journal.Lease {
		s.Helper()
		first := newPlanRecord(target)
		first.Plan.Kind = kind
		first.Time = day(on)
		last := newEndRecord(state)
		last.Time = day(on).Add(time.Hour)

		lease := s.mustAcquire(j, target, run, alice)
		s.mustAppend(j, lease, first)
		if state != lifecycle.StateOpen {
			s.mustAppend(j, lease, last)
			s.requireNoError(j.Release(s.ctx, lease))
		}
		return lease
	}
	// expectPruned prunes the runs that ended before a day, and expects the given IDs.
	expectPruned := func(before int, want ...string) {
		s.Helper()
		got, err := journal.Prune(s.ctx, j, day(before))
		s.requireNoError(err)
		slices.Sort(got)
		s.expectEqualJSON(fmt.Sprintf("runs pruned before day %d", before), got, want)
	}

	expectPruned(100)

	writeRun(0, "old-rollout", "rollout-1", "job/test", lifecycle.StateFailed)
	writeRun(1, "w1-first", target, "rebuild", lifecycle.StateFailed)
	writeRun(2, "w1-drain", target, "drain", lifecycle.StateDone) // the last of its kind
	writeRun(3, "w1-second", target, "rebuild", lifecycle.StateDone)
	writeRun(3, "w2-failed", "ncn-w002", "rebuild", lifecycle.StateFailed) // and no later run is done
	open := writeRun(4, "rollout", "rollout-2", "job/test", lifecycle.StateOpen)
	writeRun(5, "w1-third", target, "rebuild", lifecycle.StateDone) // may belong to the open rollout
	writeRun(6, "w1-fourth", target, "rebuild", lifecycle.StateDone)
	s.requireNoError(j.Signal(s.ctx, "w1-first", journal.Request{Action: "cancel"}))

	expectPruned(0)
	expectPruned(1, "old-rollout")
	expectPruned(100, "w1-first", "w1-second")
	_, err := s.store.Open().Records(s.ctx, "w1-first")
	s.expectErrorKind(err, lifecycle.NotFound)
	s.expectFindReturns(s.store.Open(), journal.Query{}, "w1-fourth", "w1-third", "rollout", "w2-failed", "w1-drain")

	last := newEndRecord(lifecycle.StateDone)
	last.Time = day(7)
	s.mustAppend(j, open, last)
	owned := s.mustAcquire(j, target, "w1-third", bob) // continued after its end
	expectPruned(100)                                  // both still have an owner
	s.requireNoError(j.Release(s.ctx, owned))
	s.requireNoError(j.Release(s.ctx, open))
	expectPruned(100, "rollout", "w1-third")

	lease := s.mustAcquire(j, target, "w1-first", alice) // the name is free again
	if lease.Epoch <= owned.Epoch {
		s.Errorf("epoch %d after epoch %d", lease.Epoch, owned.Epoch)
	}
	s.mustAppend(j, lease, newPlanRecord(target))
	s.expectSignals(j, "w1-first", nil)
}
