package journaltest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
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
	parts := []struct {
		name string
		f    func(*journalSuite)
	}{
		{"empty", (*journalSuite).testEmptyJournal},
		{"append and read", (*journalSuite).testAppendAndRead},
		{"callers may change returned records", (*journalSuite).testRecordsAreCopies},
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
	for _, part := range parts {
		run(part.name, func(tb TB) {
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
			part.f(&journalSuite{TB: tb, ctx: ctx, store: store})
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
		want[i].Version, want[i].Run, want[i].Rev, want[i].Epoch = journal.Version, "r1", int64(i+1), 1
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
	s.appendAndExpect(j, s.mustAcquire(j, target, "r1", alice), newPlanRecord(target))
	before := s.mustReadRecords(j, "r1")
	got := s.mustReadRecords(j, "r1")
	got[0].Message = "changed"
	got[0].Plan.Args[2] = 'X'
	s.expectEqualJSON("records after the caller changed its own", s.mustReadRecords(j, "r1"), before)
}

func (s *journalSuite) testLargeRecord() {
	j := s.store.Open()
	rec := newPlanRecord(target)
	rec.Plan.Facts = json.RawMessage(`"` + strings.Repeat("disk ", 50_000) + `"`)
	s.appendAndExpect(j, s.mustAcquire(j, target, "r1", alice), rec)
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
		s.appendAndExpect(j, lease, newPlanRecord("t:"+good))
		s.expectEqualJSON("records of "+good, len(s.mustReadRecords(j, good)), 1)
		s.requireNoError(j.Release(s.ctx, lease))
	}
}

func (s *journalSuite) testLockedTargetIsRefused() {
	j := s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	want := lifecycle.LockedError{Resource: target, Run: "r1", Owner: alice}
	for _, other := range []journal.Journal{s.store.Open(), j} {
		for _, run := range []string{"r1", "r2"} {
			_, err := other.Acquire(s.ctx, target, run, bob)
			s.expectLockedBy(err, want)
		}
	}
	s.appendAndExpect(j, lease, newPlanRecord(target))   // the refused attempts changed nothing
	s.mustAcquire(s.store.Open(), "ncn-w002", "r3", bob) // another target is free
}

func (s *journalSuite) testUnfinishedRunBlocksTarget() {
	j, other := s.store.Open(), s.store.Open()
	s.requireNoError(j.Release(s.ctx, s.mustAcquire(j, target, "r0", alice))) // never begun: nothing to resume
	lease := s.mustAcquire(j, target, "r1", alice)
	s.appendAndExpect(j, lease, newPlanRecord(target))
	s.requireNoError(j.Release(s.ctx, lease))

	_, err := other.Acquire(s.ctx, target, "r2", bob)
	s.expectLockedBy(err, lifecycle.LockedError{Resource: target, Run: "r1", Owner: alice})
	s.requireNoError(other.Release(s.ctx, s.mustAcquire(other, "ncn-w002", "r3", bob))) // another target is free

	lease = s.mustAcquire(other, target, "r1", bob)
	s.appendAndExpect(other, lease, newEndRecord(lifecycle.StateFailed))
	s.requireNoError(other.Release(s.ctx, lease))
	s.appendAndExpect(j, s.mustAcquire(j, target, "r2", alice), newPlanRecord(target))
}

// testRetriedRunIsOpen checks that the last record decides whether a run is open, and that an end
// in state Open does not end the run.
func (s *journalSuite) testRetriedRunIsOpen() {
	j := s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	s.appendAndExpect(j, lease, newPlanRecord(target))
	for _, last := range []journal.Record{{Type: journal.RecordResume}, newEndRecord(lifecycle.StateOpen)} {
		s.appendAndExpect(j, lease, newEndRecord(lifecycle.StateFailed))
		s.appendAndExpect(j, lease, last)
		s.requireNoError(j.Release(s.ctx, lease))
		_, err := j.Acquire(s.ctx, target, "r2", bob)
		s.expectLockedBy(err, lifecycle.LockedError{Resource: target, Run: "r1", Owner: alice})
		lease = s.mustAcquire(j, target, "r1", alice)
	}
}

func (s *journalSuite) testOneTargetPerRun() {
	j := s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	s.appendAndExpect(j, lease, newPlanRecord(target))
	if _, err := s.store.Open().Acquire(s.ctx, "ncn-w002", "r1", bob); err == nil {
		s.Errorf("run r1 got two owners, by two targets")
	}
	s.requireNoError(j.Release(s.ctx, lease))
	_, err := j.Acquire(s.ctx, "ncn-w002", "r1", bob)
	s.expectErrorKind(err, lifecycle.Invalid)
	s.expectEqualJSON("epoch", s.mustAcquire(j, target, "r1", alice).Epoch, int64(2))
}

func (s *journalSuite) testReleaseRaisesEpoch() {
	j, other := s.store.Open(), s.store.Open()
	for epoch := int64(1); epoch <= 4; epoch++ { // also without a record in between
		at := j
		if epoch%2 == 0 {
			at = other
		}
		lease := s.mustAcquire(at, target, "r1", alice)
		s.expectEqualJSON("epoch", lease.Epoch, epoch)
		if epoch == 3 {
			s.appendAndExpect(at, lease, newPlanRecord(target))
		}
		s.requireNoError(at.Release(s.ctx, lease))
		s.requireNoError(at.Release(s.ctx, lease))
	}
	s.expectEqualJSON("epoch of the record", s.mustReadRecords(j, "r1")[0].Epoch, int64(3))
	s.requireNoError(j.Release(s.ctx, journal.Lease{}))
}

func (s *journalSuite) testOldLeaseIsRefused() {
	j := s.store.Open()
	old := s.mustAcquire(j, target, "r1", alice)
	s.appendAndExpect(j, old, newPlanRecord(target))
	s.requireNoError(j.Release(s.ctx, old))
	s.appendAndExpect(j, old, newEndRecord(lifecycle.StateDone), lifecycle.Conflict)
	lease := s.mustAcquire(j, target, "r1", alice)
	s.appendAndExpect(j, old, newEndRecord(lifecycle.StateDone), lifecycle.Conflict)
	s.expectEqualJSON("records after two refused appends", len(s.mustReadRecords(j, "r1")), 1)

	s.requireNoError(j.Release(s.ctx, old)) // superseded: must not release the new lease
	_, err := s.store.Open().Acquire(s.ctx, target, "r1", bob)
	s.expectLockedBy(err, lifecycle.LockedError{Resource: target, Run: "r1", Owner: alice})
	s.appendAndExpect(j, lease, newEndRecord(lifecycle.StateDone))
}

func (s *journalSuite) testForeignLeaseIsRefused() {
	j, other := s.store.Open(), s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	s.appendAndExpect(j, lease, newPlanRecord(target))
	s.appendAndExpect(other, lease, newEndRecord(lifecycle.StateDone), lifecycle.Conflict)
	forged := lease
	forged.Epoch++
	s.appendAndExpect(j, forged, newEndRecord(lifecycle.StateDone), lifecycle.Conflict)
	forged = lease
	forged.Target = "ncn-w002"
	s.appendAndExpect(j, forged, newEndRecord(lifecycle.StateDone), lifecycle.Conflict)
	s.appendAndExpect(j, journal.Lease{}, newEndRecord(lifecycle.StateDone), lifecycle.Conflict)
	s.requireNoError(other.Release(s.ctx, lease)) // not its own: no error, and no effect
	s.appendAndExpect(j, lease, newEndRecord(lifecycle.StateDone))
	s.expectEqualJSON("records", len(s.mustReadRecords(other, "r1")), 2)
}

// testRefusedAcquireLocksNothing checks that refused attempts do not block the run that may have
// the target.
func (s *journalSuite) testRefusedAcquireLocksNothing() {
	j := s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	s.appendAndExpect(j, lease, newPlanRecord(target))
	s.requireNoError(j.Release(s.ctx, lease))

	ctx, stop := context.WithCancel(s.ctx)
	var wg sync.WaitGroup
	for i := range 3 {
		other, run := s.store.Open(), fmt.Sprintf("other-%d", i)
		wg.Go(func() {
			for ctx.Err() == nil {
				if _, err := other.Acquire(ctx, target, run, bob); err == nil {
					s.Errorf("%s acquired a target whose run r1 is open", run)
					return
				}
			}
		})
	}
	for range 100 {
		lease, err := j.Acquire(s.ctx, target, "r1", alice)
		if lifecycle.KindOf(err) == lifecycle.Unavailable { // no response in time, on a slow machine
			continue
		}
		if err != nil {
			s.Errorf("Acquire was refused although the target has no owner: %v", err)
			break
		}
		s.requireNoError(j.Release(s.ctx, lease))
	}
	stop()
	wg.Wait()
}

func (s *journalSuite) testTakeoverAfterCrash() {
	j, other := s.store.Open(), s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	s.appendAndExpect(j, lease, newPlanRecord(target))
	s.store.Crash(j)

	_, err := other.Acquire(s.ctx, target, "r2", bob)
	s.expectLockedBy(err, lifecycle.LockedError{Resource: target, Run: "r1", Owner: alice})
	taken := s.mustAcquire(other, target, "r1", bob)
	s.expectEqualJSON("lease of the successor", taken, journal.Lease{Target: target, Run: "r1", Owner: bob, Epoch: 2})
	s.appendAndExpect(other, lease, newEndRecord(lifecycle.StateFailed), lifecycle.Conflict)
	s.appendAndExpect(other, taken, newEndRecord(lifecycle.StateDone))
	var got [][2]int64
	for _, rec := range s.mustReadRecords(s.store.Open(), "r1") {
		got = append(got, [2]int64{rec.Rev, rec.Epoch})
	}
	s.expectEqualJSON("rev and epoch of the records", got, [][2]int64{{1, 1}, {2, 2}})
}

func (s *journalSuite) testExpiredLease() {
	if s.store.Expire == nil {
		return
	}
	j, other := s.store.Open(), s.store.Open()
	old := s.mustAcquire(j, target, "r1", alice)
	s.appendAndExpect(j, old, newPlanRecord(target))
	s.store.Expire(j)
	taken := s.mustAcquire(other, target, "r1", bob)
	s.expectEqualJSON("epoch of the successor", taken.Epoch, int64(2))
	s.appendAndExpect(j, old, newEndRecord(lifecycle.StateFailed), lifecycle.Conflict)
	s.requireNoError(j.Release(s.ctx, old))
	_, err := j.Acquire(s.ctx, target, "r1", alice)
	s.expectLockedBy(err, lifecycle.LockedError{Resource: target, Run: "r1", Owner: bob})
	s.appendAndExpect(other, taken, newEndRecord(lifecycle.StateDone))
	s.expectEqualJSON("records", len(s.mustReadRecords(j, "r1")), 2)
}

func (s *journalSuite) testRecordsSurviveReopen() {
	j := s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	for _, rec := range recordsWithAllFields() {
		s.appendAndExpect(j, lease, rec)
	}
	want := s.mustReadRecords(j, "r1")
	s.requireNoError(j.Release(s.ctx, lease))
	s.store.Crash(j)
	j = s.store.Open()
	s.expectEqualJSON("records after a reopen", s.mustReadRecords(j, "r1"), want)
	lease = s.mustAcquire(j, target, "r1", alice)
	s.expectEqualJSON("epoch after a reopen", lease.Epoch, int64(2))
	s.appendAndExpect(j, lease, journal.Record{Type: journal.RecordResume})
	s.expectEqualJSON("rev after a reopen", s.mustReadRecords(j, "r1")[len(want)].Rev, int64(len(want)+1))
}

func (s *journalSuite) testCanceledContext() {
	j := s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	s.appendAndExpect(j, lease, newPlanRecord(target))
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
		s.appendAndExpect(j, lease, newPlanRecord(node))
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

func (s *journalSuite) testConcurrentAcquires() {
	const processes = 6
	var wg sync.WaitGroup
	var mu sync.Mutex
	var won []string
	for i := range processes {
		j, run := s.store.Open(), fmt.Sprintf("r%d", i)
		wg.Go(func() {
			_, err := j.Acquire(s.ctx, target, run, alice)
			for lifecycle.KindOf(err) == lifecycle.Unavailable && s.ctx.Err() == nil { // no response in time
				_, err = j.Acquire(s.ctx, target, run, alice)
			}
			if err != nil {
				s.expectErrorKind(err, lifecycle.Conflict)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			won = append(won, run)
		})
	}
	wg.Wait()
	if len(won) != 1 {
		s.Errorf("%d of %d processes run %s: %v", len(won), processes, target, won)
	}
}

func (s *journalSuite) testEpochsAreUnique() {
	const processes, tries = 4, 25
	var wg sync.WaitGroup
	var mu sync.Mutex
	var epochs []int64
	for range processes {
		j := s.store.Open()
		wg.Go(func() {
			for range tries {
				lease, err := j.Acquire(s.ctx, target, "r1", alice)
				if lifecycle.KindOf(err) == lifecycle.Unavailable { // no response in time
					continue
				}
				if err != nil {
					s.expectErrorKind(err, lifecycle.Conflict)
					continue
				}
				mu.Lock()
				epochs = append(epochs, lease.Epoch)
				mu.Unlock()
				if err := j.Release(s.ctx, lease); err != nil {
					s.Errorf("release: %v", err)
				}
			}
		})
	}
	wg.Wait()
	slices.Sort(epochs)
	if len(epochs) == 0 || len(slices.Compact(slices.Clone(epochs))) != len(epochs) {
		s.Errorf("epochs are missing or shared: %v", epochs)
	}
}

func (s *journalSuite) testSignals() {
	j, asker := s.store.Open(), s.store.Open()
	s.expectErrorKind(asker.Signal(s.ctx, "r1", journal.Request{Action: "cancel"}), lifecycle.NotFound)
	s.expectErrorKind(asker.Signal(s.ctx, "../r1", journal.Request{Action: "cancel"}), lifecycle.Invalid)
	s.appendAndExpect(j, s.mustAcquire(j, target, "r1", alice), newPlanRecord(target))
	s.expectSignals(j, "r1", nil)
	want := []journal.Request{
		{Action: "cancel", Actor: "bob", Reason: "lunch\n<&>", Time: noon},
		{Action: "cancel", Actor: "carol", Time: noon.Add(-time.Hour)},
	}
	for _, req := range want {
		s.requireNoError(asker.Signal(s.ctx, "r1", req))
	}
	s.expectSignals(j, "r1", want)
	s.expectSignals(s.store.Open(), "r1", want)

	var wg sync.WaitGroup
	for range 4 {
		asker := s.store.Open()
		wg.Go(func() {
			if err := asker.Signal(s.ctx, "r1", want[0]); err != nil {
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
	// begin writes a run's plan, and its end unless it stays open.
	begin := func(on int, run, target, kind string, state lifecycle.State) journal.Lease {
		s.Helper()
		lease, first, last := s.mustAcquire(j, target, run, alice), newPlanRecord(target), newEndRecord(state)
		first.Plan.Kind, first.Time, last.Time = kind, day(on), day(on).Add(time.Hour)
		s.appendAndExpect(j, lease, first)
		if state != lifecycle.StateOpen {
			s.appendAndExpect(j, lease, last)
			s.requireNoError(j.Release(s.ctx, lease))
		}
		return lease
	}
	prune := func(before int, want ...string) {
		s.Helper()
		got, err := journal.Prune(s.ctx, j, day(before))
		s.requireNoError(err)
		slices.Sort(got)
		s.expectEqualJSON(fmt.Sprintf("runs pruned before day %d", before), got, want)
	}
	prune(100)
	begin(0, "old-rollout", "rollout-1", "job/test", lifecycle.StateFailed)
	begin(1, "w1-first", target, "rebuild", lifecycle.StateFailed)
	begin(2, "w1-drain", target, "drain", lifecycle.StateDone) // the last of its kind
	begin(3, "w1-second", target, "rebuild", lifecycle.StateDone)
	begin(3, "w2-failed", "ncn-w002", "rebuild", lifecycle.StateFailed) // and no later run is done
	open := begin(4, "rollout", "rollout-2", "job/test", lifecycle.StateOpen)
	begin(5, "w1-third", target, "rebuild", lifecycle.StateDone) // may belong to the open rollout
	begin(6, "w1-fourth", target, "rebuild", lifecycle.StateDone)
	s.requireNoError(j.Signal(s.ctx, "w1-first", journal.Request{Action: "cancel"}))

	prune(0)
	prune(1, "old-rollout")
	prune(100, "w1-first", "w1-second")
	_, err := s.store.Open().Records(s.ctx, "w1-first")
	s.expectErrorKind(err, lifecycle.NotFound)
	s.expectFindReturns(s.store.Open(), journal.Query{}, "w1-fourth", "w1-third", "rollout", "w2-failed", "w1-drain")

	last := newEndRecord(lifecycle.StateDone)
	last.Time = day(7)
	s.appendAndExpect(j, open, last)
	owned := s.mustAcquire(j, target, "w1-third", bob) // continued after its end
	prune(100)                                         // both are still run
	s.requireNoError(j.Release(s.ctx, owned))
	s.requireNoError(j.Release(s.ctx, open))
	prune(100, "rollout", "w1-third")

	lease := s.mustAcquire(j, target, "w1-first", alice) // the name is free again
	if lease.Epoch <= owned.Epoch {
		s.Errorf("epoch %d after epoch %d", lease.Epoch, owned.Epoch)
	}
	s.appendAndExpect(j, lease, newPlanRecord(target))
	s.expectSignals(j, "w1-first", nil)
}

func (s *journalSuite) expectSignals(r journal.Journal, run string, want []journal.Request) {
	s.Helper()
	got, err := r.Signals(s.ctx, run)
	s.requireNoError(err)
	s.expectEqualJSON("requests", got, want)
}

func newPlanRecord(target string) journal.Record {
	return journal.Record{
		Type: journal.RecordPlan, Time: noon,
		Plan: &journal.PlanRecord{Kind: "test", Target: target, Args: json.RawMessage(`{"a":1}`)},
	}
}

func newEndRecord(state lifecycle.State) journal.Record {
	return journal.Record{Type: journal.RecordEnd, Time: noon, State: state}
}

// writeFinishedRun writes a complete run that begins with first.
func (s *journalSuite) writeFinishedRun(j journal.Journal, target, run string, first journal.Record) {
	s.Helper()
	lease := s.mustAcquire(j, target, run, alice)
	s.appendAndExpect(j, lease, first)
	s.appendAndExpect(j, lease, newEndRecord(lifecycle.StateDone))
	s.requireNoError(j.Release(s.ctx, lease))
}

func (s *journalSuite) mustAcquire(j journal.Journal, target, run, owner string) journal.Lease {
	s.Helper()
	lease, err := j.Acquire(s.ctx, target, run, owner)
	s.requireNoError(err)
	return lease
}

// appendAndExpect appends rec, and expects the given error kind, or success. CheckLease must agree
// with Append.
func (s *journalSuite) appendAndExpect(
	j journal.Journal, lease journal.Lease, rec journal.Record, want ...lifecycle.Kind,
) {
	s.Helper()
	holds := j.CheckLease(s.ctx, lease)
	err := j.Append(s.ctx, lease, rec)
	if len(want) > 0 {
		s.expectErrorKind(holds, want[0])
		s.expectErrorKind(err, want[0])
		return
	}
	s.requireNoError(holds)
	s.requireNoError(err)
}

func (s *journalSuite) mustReadRecords(j journal.Journal, run string) []journal.Record {
	s.Helper()
	recs, err := j.Records(s.ctx, run)
	s.requireNoError(err)
	return recs
}

func (s *journalSuite) requireNoError(err error) {
	s.Helper()
	if err != nil {
		s.Fatalf("unexpected error: %v", err)
	}
}

// expectErrorKind expects a one-line *Error of the given kind.
func (s *journalSuite) expectErrorKind(err error, want lifecycle.Kind) {
	s.Helper()
	var e *lifecycle.Error
	switch {
	case err == nil:
		s.Errorf("no error, want %q", want)
	case lifecycle.KindOf(err) != want:
		s.Errorf("error of kind %q, want %q: %v", lifecycle.KindOf(err), want, err)
	case !errors.As(err, &e) || strings.Contains(err.Error(), "\n"):
		s.Errorf("not an *Error of one line: %q", err.Error())
	}
}

func (s *journalSuite) expectLockedBy(err error, want lifecycle.LockedError) {
	s.Helper()
	s.expectErrorKind(err, lifecycle.Conflict)
	var held *lifecycle.LockedError
	if !errors.As(err, &held) {
		s.Fatalf("no *LockedError in %v", err)
	}
	s.expectEqualJSON("holder", *held, want)
}

// expectEqualJSON compares values as JSON, which is the form that a journal stores.
func (s *journalSuite) expectEqualJSON(what string, got, want any) {
	s.Helper()
	g, err := json.Marshal(got)
	s.requireNoError(err)
	w, err := json.Marshal(want)
	s.requireNoError(err)
	if (string(g) == "null" || string(g) == "[]") && (string(w) == "null" || string(w) == "[]") {
		return
	}
	if !bytes.Equal(g, w) {
		s.Errorf("%s: got %s, want %s", what, g, w)
	}
}
