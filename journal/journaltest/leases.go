package journaltest

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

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

	s.mustAppend(j, lease, newPlanRecord(target))        // the refused attempts changed nothing
	s.mustAcquire(s.store.Open(), "ncn-w002", "r3", bob) // another target is free
}

func (s *journalSuite) testUnfinishedRunBlocksTarget() {
	j, other := s.store.Open(), s.store.Open()
	s.requireNoError(j.Release(s.ctx, s.mustAcquire(j, target, "r0", alice))) // never begun: nothing to resume
	lease := s.mustAcquire(j, target, "r1", alice)
	s.mustAppend(j, lease, newPlanRecord(target))
	s.requireNoError(j.Release(s.ctx, lease))

	_, err := other.Acquire(s.ctx, target, "r2", bob)
	s.expectLockedBy(err, lifecycle.LockedError{Resource: target, Run: "r1", Owner: alice})
	s.requireNoError(other.Release(s.ctx, s.mustAcquire(other, "ncn-w002", "r3", bob))) // another target is free

	lease = s.mustAcquire(other, target, "r1", bob)
	s.mustAppend(other, lease, newEndRecord(lifecycle.StateFailed))
	s.requireNoError(other.Release(s.ctx, lease))
	s.mustAppend(j, s.mustAcquire(j, target, "r2", alice), newPlanRecord(target))
}

// testRetriedRunIsOpen checks that the last record decides whether a run is open, and that an end
// in state Open does not end the run.
func (s *journalSuite) testRetriedRunIsOpen() {
	j := s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	s.mustAppend(j, lease, newPlanRecord(target))

	for _, last := range []journal.Record{{Type: journal.RecordResume}, newEndRecord(lifecycle.StateOpen)} {
		s.mustAppend(j, lease, newEndRecord(lifecycle.StateFailed))
		s.mustAppend(j, lease, last)
		s.requireNoError(j.Release(s.ctx, lease))

		_, err := j.Acquire(s.ctx, target, "r2", bob)
		s.expectLockedBy(err, lifecycle.LockedError{Resource: target, Run: "r1", Owner: alice})
		lease = s.mustAcquire(j, target, "r1", alice)
	}
}

func (s *journalSuite) testOneTargetPerRun() {
	j := s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	s.mustAppend(j, lease, newPlanRecord(target))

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
	for epoch := int64(1); epoch <= 4; epoch++ { // even without a record in between
		holder := j
		if epoch%2 == 0 {
			holder = other
		}
		lease := s.mustAcquire(holder, target, "r1", alice)
		s.expectEqualJSON("epoch", lease.Epoch, epoch)
		if epoch == 3 {
			s.mustAppend(holder, lease, newPlanRecord(target))
		}
		s.requireNoError(holder.Release(s.ctx, lease))
		s.requireNoError(holder.Release(s.ctx, lease))
	}

	s.expectEqualJSON("epoch of the record", s.mustReadRecords(j, "r1")[0].Epoch, int64(3))
	s.requireNoError(j.Release(s.ctx, journal.Lease{}))
}

func (s *journalSuite) testOldLeaseIsRefused() {
	j := s.store.Open()
	old := s.mustAcquire(j, target, "r1", alice)
	s.mustAppend(j, old, newPlanRecord(target))

	s.requireNoError(j.Release(s.ctx, old))
	s.expectAppendConflict(j, old, newEndRecord(lifecycle.StateDone))

	lease := s.mustAcquire(j, target, "r1", alice)
	s.expectAppendConflict(j, old, newEndRecord(lifecycle.StateDone))
	s.expectEqualJSON("records after two refused appends", len(s.mustReadRecords(j, "r1")), 1)

	s.requireNoError(j.Release(s.ctx, old)) // superseded: must not release the new lease
	_, err := s.store.Open().Acquire(s.ctx, target, "r1", bob)
	s.expectLockedBy(err, lifecycle.LockedError{Resource: target, Run: "r1", Owner: alice})
	s.mustAppend(j, lease, newEndRecord(lifecycle.StateDone))
}

func (s *journalSuite) testForeignLeaseIsRefused() {
	j, other := s.store.Open(), s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	s.mustAppend(j, lease, newPlanRecord(target))

	s.expectAppendConflict(other, lease, newEndRecord(lifecycle.StateDone))

	forged := lease
	forged.Epoch++
	s.expectAppendConflict(j, forged, newEndRecord(lifecycle.StateDone))
	forged = lease
	forged.Target = "ncn-w002"
	s.expectAppendConflict(j, forged, newEndRecord(lifecycle.StateDone))

	s.expectAppendConflict(j, journal.Lease{}, newEndRecord(lifecycle.StateDone))

	s.requireNoError(other.Release(s.ctx, lease)) // not its own: no error, and no effect
	s.mustAppend(j, lease, newEndRecord(lifecycle.StateDone))
	s.expectEqualJSON("records", len(s.mustReadRecords(other, "r1")), 2)
}

// testRefusedAcquireLocksNothing checks that refused attempts do not block the target's open run.
func (s *journalSuite) testRefusedAcquireLocksNothing() {
	j := s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	s.mustAppend(j, lease, newPlanRecord(target))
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
	s.mustAppend(j, lease, newPlanRecord(target))
	s.store.Crash(j)

	_, err := other.Acquire(s.ctx, target, "r2", bob)
	s.expectLockedBy(err, lifecycle.LockedError{Resource: target, Run: "r1", Owner: alice})

	taken := s.mustAcquire(other, target, "r1", bob)
	s.expectEqualJSON("lease of the successor", taken, journal.Lease{Target: target, Run: "r1", Owner: bob, Epoch: 2})
	s.expectAppendConflict(other, lease, newEndRecord(lifecycle.StateFailed))
	s.mustAppend(other, taken, newEndRecord(lifecycle.StateDone))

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
	s.mustAppend(j, old, newPlanRecord(target))

	s.store.Expire(j)
	taken := s.mustAcquire(other, target, "r1", bob)

	s.expectEqualJSON("epoch of the successor", taken.Epoch, int64(2))
	s.expectAppendConflict(j, old, newEndRecord(lifecycle.StateFailed))
	s.requireNoError(j.Release(s.ctx, old))
	_, err := j.Acquire(s.ctx, target, "r1", alice)
	s.expectLockedBy(err, lifecycle.LockedError{Resource: target, Run: "r1", Owner: bob})

	s.mustAppend(other, taken, newEndRecord(lifecycle.StateDone))
	s.expectEqualJSON("records", len(s.mustReadRecords(j, "r1")), 2)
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
