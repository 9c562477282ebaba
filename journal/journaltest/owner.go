package journaltest

import (
	"sync"
	"sync/atomic"

	"github.com/ncnkit/lifecycle"
)

func (s *journalSuite) testOwner() {
	j, viewer := s.store.Open(), s.store.Open()
	expectOwner := func(when, want string) {
		s.Helper()
		owner, err := viewer.Owner(s.ctx, "r1")
		s.requireNoError(err)
		s.expectEqualJSON("owner "+when, owner, want)
	}

	_, err := viewer.Owner(s.ctx, "../r1")
	s.expectErrorKind(err, lifecycle.Invalid)
	expectOwner("of an unknown run", "")

	lease := s.mustAcquire(j, target, "r1", alice)
	s.mustAppend(j, lease, newPlanRecord(target))
	expectOwner("of an open run", alice)

	s.requireNoError(j.Release(s.ctx, lease))
	expectOwner("after the release", "")

	s.mustAcquire(j, target, "r1", bob)
	expectOwner("after a takeover", bob)

	s.store.Crash(j)
	expectOwner("after a crash", "")

	if s.store.Expire != nil {
		j = s.store.Open()
		s.mustAcquire(j, target, "r1", bob)
		s.store.Expire(j)
		expectOwner("after the expiry", "")
	}

	lease = s.mustAcquire(viewer, target, "r1", alice)
	expectOwner("in its own process", alice)

	s.mustAppend(viewer, lease, newEndRecord(lifecycle.StateDone))
	expectOwner("of an ended run", "")
}

func (s *journalSuite) testOwnerDisturbsNoLease() {
	j, viewer := s.store.Open(), s.store.Open()
	lease := s.mustAcquire(j, target, "r1", alice)
	s.mustAppend(j, lease, newPlanRecord(target))

	var wg sync.WaitGroup
	var isDone atomic.Bool
	defer wg.Wait()
	defer isDone.Store(true)
	wg.Go(func() {
		for !isDone.Load() {
			if _, err := viewer.Owner(s.ctx, "r1"); err != nil {
				s.Errorf("Owner failed during a concurrent Acquire: %v", err)
				return
			}
		}
	})

	for range 20 {
		s.requireNoError(j.Release(s.ctx, lease))
		want := lease.Epoch + 1
		lease = s.mustAcquire(j, target, "r1", alice)
		s.expectEqualJSON("epoch", lease.Epoch, want)
	}
}
