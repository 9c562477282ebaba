package disruption_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/kube"
)

const poll = 5 * time.Second

type world struct {
	*fakes.Cluster
	t *testing.T
}

// withWorld fails if a heartbeat outlives Leave, because the bubble then cannot end.
func withWorld(t *testing.T, test func(*testing.T, world)) {
	synctest.Test(t, func(t *testing.T) { test(t, world{fakes.NewCluster(t, fakes.Layout{Workers: 1}), t}) })
}

func (w world) read() disruption.Table {
	r, err := disruption.Read(w.t.Context(), w.Kube())
	require.NoError(w.t, err)
	return r
}

// change edits the lock table as another program would.
func (w world) change(edit func(*disruption.Table)) {
	_, err := disruption.Update(w.t.Context(), w.Kube(), "other", func(r *disruption.Table) error {
		edit(r)
		return nil
	})
	require.NoError(w.t, err)
}

// link is one owner's connection to the API.
type link struct {
	kube.API
	isCut   atomic.Bool
	latency time.Duration
}

func (l *link) Objects(ctx context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	if l.isCut.Load() {
		return nil, lifecycle.Unavailable
	}
	defer time.Sleep(l.latency)
	return l.API.Objects(ctx, q)
}

type owner struct {
	*disruption.Hold
	link    link
	w       world
	request disruption.Request
	lock    *disruption.Lock
}

// newOwner plans a run, whose stamp is the name of its job.
func (w world) newOwner(job, node string) *owner {
	s, planned := subject(node), w.read()
	s.Job = job
	d := &owner{
		link: link{API: w.Kube()}, w: w, request: disruption.Request{Subject: s, Need: disruption.Capacity},
		lock: &disruption.Lock{Subject: s, Stamp: job, Stage: disruption.Changed},
	}
	d.Hold = disruption.NewHold(&d.link, &d.link)
	run := disruption.Run{
		Stamp:        job,
		Need:         disruption.Capacity,
		Inherited:    planned.Lock(node),
		LockTableUID: planned.UID,
	}
	d.Bind(s, run, nil)
	w.t.Cleanup(func() { d.Leave(w.t.Context(), false) })
	return d
}

func (o *owner) try() string {
	v, err := o.Try(o.w.t.Context(), o.request)
	if err != nil {
		return string(lifecycle.KindOf(err))
	}
	return describe(v)
}

// wait returns the time until the grant, or the limit.
func (o *owner) wait(limit time.Duration) time.Duration {
	began := time.Now()
	for o.try() != "granted" && time.Since(began) < limit {
		time.Sleep(poll)
	}
	return time.Since(began)
}

func (o *owner) takeOut() *owner {
	require.Equal(o.w.t, "granted", o.try())
	require.NoError(o.w.t, o.Keep(o.w.t.Context(), o.lock))
	return o
}

func TestLiveOwnerKeepsItsNodeUntilItLeaves(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		first, second := w.newOwner("1", "wa1").takeOut(), w.newOwner("2", "wa1")
		require.Equal(t, 10*time.Minute, second.wait(10*time.Minute))
		require.True(t, first.IsFresh())
		require.NoError(t, first.End(t.Context()))
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		first.Leave(ended, false)
		require.Equal(t, "granted", second.try())
		second.Leave(ended, false)
		time.Sleep(time.Hour)
		require.Empty(t, w.read().Reservations)
		require.Empty(t, w.read().Locks)
	})
}

func TestReservationLapsesAndLockStays(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		w.newOwner("1", "wa1").takeOut().link.isCut.Store(true)
		time.Sleep(time.Hour)
		next := w.newOwner("2", "wa2")
		next.wait(disruption.LapseAfter - poll)
		require.Equal(t, "waits", next.try())
		next.wait(poll)
		require.Equal(t, "stuck wa1", next.try())
	})
}

func TestTimeWithoutTheAPIDoesNotCount(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		w.newOwner("1", "wa1").takeOut().link.isCut.Store(true)
		heir := w.newOwner("2", "wa1")
		heir.wait(disruption.LapseAfter - 2*poll)
		heir.link.isCut.Store(true)
		heir.wait(3 * poll)
		heir.link.isCut.Store(false)
		require.Equal(t, disruption.LapseAfter, heir.wait(time.Hour))
	})
}

// The API may have been down while nobody looked, so missing heartbeats prove nothing.
func TestTimeWithoutPollingDoesNotCount(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		w.newOwner("1", "wa1").takeOut().link.isCut.Store(true)
		heir := w.newOwner("2", "wa1")
		heir.wait(poll)
		heir.Leave(t.Context(), false) // stops its heartbeats, which also read the lock table
		time.Sleep(time.Hour)
		require.Equal(t, disruption.LapseAfter, heir.wait(time.Hour))
	})
}

func TestOwnerLearnsThatItHasLostItsNode(t *testing.T) {
	for name, tt := range map[string]struct {
		writes, ends, leaves, undoes bool
		want                         error
	}{
		"the heir plans":              {want: disruption.ErrBusy},
		"the heir works":              {writes: true, want: disruption.ErrDisplaced},
		"the heir has failed":         {writes: true, leaves: true, want: disruption.ErrDisplaced},
		"the heir has succeeded":      {writes: true, ends: true, leaves: true, want: disruption.ErrEnded},
		"the heir has made no change": {writes: true, leaves: true, undoes: true},
	} {
		t.Run(name, func(t *testing.T) {
			withWorld(t, func(t *testing.T, w world) {
				ctx, old, heir := t.Context(), w.newOwner("1", "wa1").takeOut(), w.newOwner("2", "wa1")
				old.link.isCut.Store(true)
				require.Equal(t, disruption.LapseAfter, heir.wait(time.Hour))
				require.False(t, old.IsFresh())
				require.NoError(t, old.Check(ctx), "the API may need the node")
				if tt.writes {
					heir.takeOut()
				}
				if tt.ends {
					require.NoError(t, heir.End(ctx))
				}
				if tt.leaves {
					heir.Leave(ctx, tt.undoes)
				}
				left := w.read().Locks

				old.link.isCut.Store(false)
				require.ErrorIs(t, old.Keep(ctx, nil), tt.want)
				old.link.isCut.Store(true)
				require.ErrorIs(t, old.Check(ctx), tt.want, "a loss is remembered")
				old.link.isCut.Store(false)
				if tt.want != nil {
					_ = old.End(ctx)
					old.Leave(ctx, tt.writes)
				}
				require.Equal(t, left, w.read().Locks)
			})
		})
	}
}

func TestReservationThatLapsesBeforeTheFirstChangeQueuesAgain(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		slow, next := w.newOwner("1", "wa1"), w.newOwner("2", "wa2")
		require.Equal(t, "granted", slow.try())
		slow.link.isCut.Store(true)
		require.Equal(t, disruption.LapseAfter, next.wait(time.Hour))
		slow.link.isCut.Store(false)
		time.Sleep(disruption.BeatInterval)
		require.ErrorIs(t, slow.Keep(t.Context(), slow.lock), disruption.ErrBusy)
		require.Equal(t, "waits", slow.try())
		require.Empty(t, w.read().Locks)
		slow.wait(10 * time.Minute)
		next.Leave(t.Context(), false)
		require.NoError(t, slow.takeOut().Check(t.Context()))
	})
}

func TestNextOwnerOfARunDoesNotWait(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		old := w.newOwner("1", "wa1").takeOut()
		namesake := w.newOwner("of another journal", "wa1")
		namesake.request.Job = "1"
		require.Equal(t, "held", namesake.try())
		w.newOwner("1", "wa1").takeOut()
		time.Sleep(disruption.BeatInterval + poll)
		require.ErrorIs(t, old.Check(t.Context()), disruption.ErrBusy)
	})
}

func TestLostResponsesLeaveOneReservation(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		w.LoseReply(fakes.KubeCreateObject.On(""))
		w.LoseReply(fakes.KubeUpdateObject.On("").Times(3))
		d := w.newOwner("1", "wa1").takeOut()
		require.Len(t, w.read().Reservations, 1)
		require.Equal(t, []disruption.Lock{*d.lock}, w.read().Locks)
		require.NoError(t, d.End(t.Context()))
		d.Leave(t.Context(), false)
		require.Empty(t, w.read().Reservations)
		require.Empty(t, w.read().Locks)
		require.Empty(t, w.UnfiredFaults())
	})
}

func TestUnwrittenReservationIsNotGranted(t *testing.T) {
	for fault, want := range map[lifecycle.Kind]lifecycle.Kind{
		lifecycle.Denied: lifecycle.Denied, lifecycle.Unknown: lifecycle.Unavailable,
		lifecycle.Conflict: lifecycle.Unavailable, lifecycle.NotFound: lifecycle.Unavailable,
	} {
		withWorld(t, func(t *testing.T, w world) {
			w.Fail(fakes.KubeCreateObject.On("").Times(999), fault)
			d := w.newOwner("1", "wa1")
			require.Equal(t, string(want), d.try())
			require.False(t, d.IsFresh())
		})
	}
}

func TestHeartbeatsRestoreADeletedLockTable(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		first, second := w.newOwner("1", "wa1").takeOut(), w.newOwner("2", "wa2")
		second.request.Limits.Total = 2
		second.takeOut()
		require.NoError(t, w.Kube().DeleteObject(t.Context(), disruption.Query(), w.read().UID))
		time.Sleep(disruption.BeatInterval + poll)
		require.ElementsMatch(t, []disruption.Lock{*first.lock, *second.lock}, w.read().Locks)
		require.Equal(t, "held", w.newOwner("3", "wa1").try())
	})
}

func TestUnavailableNodeCountsOnce(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		w.newOwner("1", "wa1").takeOut()
		d := w.newOwner("2", "wa2")
		d.request.Limits.Total, d.request.Unavailable = 2, []string{"wa3"}
		require.Equal(t, "waits", d.try())
		d.request.Unavailable = []string{"wa1", "wa2"}
		require.Equal(t, "granted", d.try())
	})
}

func TestOnlyACapacityGrantCoversTakingTheNodeDown(t *testing.T) {
	for _, need := range []disruption.Need{disruption.NodeOnly, disruption.Repair} {
		withWorld(t, func(t *testing.T, w world) {
			first, second := w.newOwner("1", "wa1").takeOut(), w.newOwner("2", "wa2")
			first.request.Need, second.request.Need = need, need
			require.Equal(t, "granted", first.try())
			require.Equal(t, disruption.Capacity, w.read().Holder("wa1").Need, "a smaller need keeps the larger grant")
			require.Equal(t, "granted", second.try())

			second.request.Need = disruption.Capacity
			require.Equal(t, "waits", second.try(), need)
			require.False(t, second.IsFresh())
		})
	}
}

func TestStaleGrantIsNotTrusted(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		d := w.newOwner("1", "wa1").takeOut()
		d.link.isCut.Store(true)
		require.Equal(t, "granted", d.try())
		require.NoError(t, d.Keep(t.Context(), nil))

		time.Sleep(disruption.LapseAfter / 2)
		require.Equal(t, string(lifecycle.Unavailable), d.try())
		require.ErrorIs(t, d.Keep(t.Context(), nil), lifecycle.Unavailable)
	})
}

func TestCheckRereadsTheLockTableAfterAStall(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		d := w.newOwner("1", "wa1")
		d.Bind(d.request.Subject, disruption.Run{Stamp: "1", Need: disruption.Repair}, nil)
		w.newOwner("2", "wa2").takeOut()
		d.link.latency = disruption.LapseAfter
		_ = d.Keep(t.Context(), nil) // the heartbeats begin only after this call
		d.link.latency = 0

		w.change(func(r *disruption.Table) { r.SetLock("wa1", new(failed("wa1"))) })
		require.ErrorIs(t, d.Check(t.Context()), disruption.ErrDisplaced)
	})
}

func TestIsRecordedOnlyWhileTheOwnerOwnsTheNode(t *testing.T) {
	for name, change := range map[string]func(*disruption.Table){
		"the reservation has lapsed":        func(r *disruption.Table) { r.Reservations = nil },
		"another owner has the reservation": func(r *disruption.Table) { r.Reservations[0].Owner = "other" },
		"another run has the lock":          func(r *disruption.Table) { r.Locks[0].Stamp = "other" },
		"the node was unlocked":             func(r *disruption.Table) { r.Locks = nil },
	} {
		withWorld(t, func(t *testing.T, w world) {
			d := w.newOwner("1", "wa1").takeOut()
			require.True(t, d.IsRecorded(t.Context()))
			w.change(change)
			require.False(t, d.IsRecorded(t.Context()), name)
		})
	}
}

func TestResumedRunRestoresItsLockOnlyIfTheLockTableWasDeleted(t *testing.T) {
	for name, tt := range map[string]struct {
		run  disruption.Run
		want error
	}{
		"the lock table was recreated":       {disruption.Run{LockTableUID: "deleted"}, nil},
		"the disruption is known to be over": {disruption.Run{LockTableUID: "deleted", IsOver: true}, disruption.ErrEnded},
		"there was no record at planning":    {disruption.Run{}, disruption.ErrEnded},
	} {
		withWorld(t, func(t *testing.T, w world) {
			w.newOwner("2", "wa2").takeOut()
			d := w.newOwner("1", "wa1")
			tt.run.Stamp, tt.run.Need = d.lock.Stamp, disruption.Capacity
			d.Bind(d.request.Subject, tt.run, d.lock)
			require.ErrorIs(t, d.Keep(t.Context(), nil), tt.want, name)
			require.Equal(t, tt.want == nil, w.read().Lock("wa1") != nil, name)
		})
	}
}

func TestDeletedLockTableDoesNotLetAWaiterPassTheLimit(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		w.newOwner("1", "wa1").takeOut()
		d := w.newOwner("2", "wa2")
		require.Equal(t, "waits", d.try())
		require.NoError(t, w.Kube().DeleteObject(t.Context(), disruption.Query(), w.read().UID))
		require.Equal(t, disruption.LapseAfter, d.wait(disruption.LapseAfter))
	})
}

func TestHeartbeatDoesNotOverwriteTheLock(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		d := w.newOwner("1", "wa1").takeOut()
		w.change(func(r *disruption.Table) { r.Locks[0].End = disruption.Skipped })
		time.Sleep(2 * disruption.BeatInterval)
		require.Equal(t, disruption.Skipped, w.read().Locks[0].End)

		tainted := *d.lock
		tainted.NeedsTaint = true
		require.NoError(t, d.Keep(t.Context(), &tainted))
		require.Equal(t, []disruption.Lock{tainted}, w.read().Locks)
	})
}

func TestRunInheritsOnlyTheLockThatItWasPlannedWith(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		w.newOwner("1", "wa1").takeOut().Leave(t.Context(), false)
		late := w.newOwner("2", "wa1")
		w.newOwner("3", "wa1").takeOut().Leave(t.Context(), false)
		require.Equal(t, "granted", late.try())
		require.ErrorIs(t, late.Keep(t.Context(), nil), disruption.ErrDisplaced)
		require.False(t, late.IsFresh())
	})
}

func TestOwnerTakesOverOnlyTheReservationOfItsJobAndNode(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		require.Equal(t, "granted", w.newOwner("1", "wa1").try())
		require.Equal(t, "held", w.newOwner("2", "wa1").try())
		require.Equal(t, "waits", w.newOwner("1", "wa2").try())
		require.Equal(t, "granted", w.newOwner("1", "wa1").try())
	})
}

func TestHeartbeatDoesNotGrantAWaitingReservation(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		w.newOwner("1", "wa1").takeOut()
		d := w.newOwner("2", "wa2")
		require.Equal(t, "waits", d.try())
		time.Sleep(2 * disruption.BeatInterval)
		require.NoError(t, d.Check(t.Context()))
		require.Equal(t, "waits", d.try())
	})
}

func TestGrantRemovesOnlyDeadWaitersForItsNode(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		alive := func(c *disruption.Reservation) { c.Owner, c.Renewed = "alive", time.Now().UTC() }
		kept := []disruption.Reservation{reservation("wa1", 1, alive), reservation("wa2", 1), held("wa3")}
		w.change(func(r *disruption.Table) {
			r.Reservations = append([]disruption.Reservation{reservation("wa1", 1)}, kept...)
		})
		d := w.newOwner("1", "wa1")
		d.request.Need = disruption.Repair
		require.Equal(t, "granted", d.try())
		require.Equal(t, append(kept, *w.read().Holder("wa1")), w.read().Reservations)
	})
}

func TestRacingOwnersKeepTheLimit(t *testing.T) {
	withWorld(t, func(t *testing.T, w world) {
		var owners sync.WaitGroup
		var granted atomic.Int32
		for i := range 20 {
			d := w.newOwner(fmt.Sprint(i), fmt.Sprint("wa", i))
			d.request.Limits.Total, d.link.latency = 3, 10*time.Millisecond
			owners.Go(func() {
				if got := d.try(); got == "granted" {
					granted.Add(1)
				} else {
					assert.Equal(t, "waits", got)
				}
			})
		}
		owners.Wait()
		require.EqualValues(t, 3, granted.Load())
		require.Len(t, w.read().Reservations, 20)
	})
}
