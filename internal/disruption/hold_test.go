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

// The last argument of Hold.Leave.
const (
	keepLock = false
	undoLock = true // the run has changed nothing
)

// testCluster is a fake cluster with helpers for its lock table.
type testCluster struct {
	*fakes.Cluster
	t *testing.T
}

// withCluster runs test in a synctest bubble. The test fails if a heartbeat outlives Leave, because
// the bubble then cannot end.
func withCluster(t *testing.T, test func(*testing.T, testCluster)) {
	synctest.Test(t, func(t *testing.T) { test(t, testCluster{fakes.NewCluster(t, fakes.Layout{Workers: 1}), t}) })
}

func (c testCluster) readTable() disruption.Table {
	table, err := disruption.Read(c.t.Context(), c.Kube())
	require.NoError(c.t, err)
	return table
}

// editTable edits the lock table as another program would.
func (c testCluster) editTable(edit func(*disruption.Table)) {
	_, err := disruption.Update(c.t.Context(), c.Kube(), "other", func(table *disruption.Table) error {
		edit(table)
		return nil
	})
	require.NoError(c.t, err)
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

// owner is a run that competes for a node.
type owner struct {
	*disruption.Hold
	link    link
	cluster testCluster
	request disruption.Request
	lock    *disruption.Lock
}

// newOwner plans a run, whose stamp is the name of its job.
func (c testCluster) newOwner(job, node string) *owner {
	planned := c.readTable()
	s := subject(node)
	s.Job = job
	o := &owner{
		link:    link{API: c.Kube()},
		cluster: c,
		request: disruption.Request{Subject: s, Need: disruption.Capacity},
		lock:    &disruption.Lock{Subject: s, Stamp: job, Stage: disruption.Changed},
	}
	o.Hold = disruption.NewHold(&o.link, &o.link)

	run := disruption.Run{
		Stamp:        job,
		Need:         disruption.Capacity,
		Inherited:    planned.Lock(node),
		LockTableUID: planned.UID,
	}
	o.Bind(s, run, nil)
	c.t.Cleanup(func() { o.Leave(c.t.Context(), keepLock) })
	return o
}

// try asks for the grant once. It returns the kind of the error, or the verdict in the words of
// describe.
func (o *owner) try() string {
	v, err := o.Try(o.cluster.t.Context(), o.request)
	if err != nil {
		return string(lifecycle.KindOf(err))
	}
	return describe(v)
}

// wait polls for the grant for at most limit, and returns how long it has waited.
func (o *owner) wait(limit time.Duration) time.Duration {
	began := time.Now()
	for o.try() != "granted" && time.Since(began) < limit {
		time.Sleep(poll)
	}
	return time.Since(began)
}

// takeOut gets the grant and writes the lock, as a run does before it changes its node.
func (o *owner) takeOut() *owner {
	require.Equal(o.cluster.t, "granted", o.try())
	require.NoError(o.cluster.t, o.Keep(o.cluster.t.Context(), o.lock))
	return o
}

func (o *owner) disconnect() { o.link.isCut.Store(true) }
func (o *owner) reconnect()  { o.link.isCut.Store(false) }

func TestLiveOwnerKeepsItsNodeUntilItLeaves(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		first := cluster.newOwner("1", "wa1").takeOut()
		second := cluster.newOwner("2", "wa1")

		require.Equal(t, 10*time.Minute, second.wait(10*time.Minute))
		require.True(t, first.IsFresh())

		require.NoError(t, first.End(t.Context()))
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		first.Leave(ended, keepLock)
		require.Equal(t, "granted", second.try())

		second.Leave(ended, keepLock)
		time.Sleep(time.Hour) // long enough for a stray heartbeat to write again
		require.Empty(t, cluster.readTable().Reservations)
		require.Empty(t, cluster.readTable().Locks)
	})
}

func TestReservationLapsesAndLockStays(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		cluster.newOwner("1", "wa1").takeOut().disconnect()
		time.Sleep(time.Hour) // does not count: only a waiter's polls measure the lapse
		next := cluster.newOwner("2", "wa2")

		next.wait(disruption.LapseAfter - poll)
		require.Equal(t, "waits", next.try())

		next.wait(poll)
		require.Equal(t, "stuck wa1", next.try())
	})
}

func TestTimeWithoutTheAPIDoesNotCount(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		cluster.newOwner("1", "wa1").takeOut().disconnect()
		successor := cluster.newOwner("2", "wa1")
		successor.wait(disruption.LapseAfter - 2*poll)

		successor.disconnect()
		successor.wait(3 * poll)
		successor.reconnect()

		require.Equal(t, disruption.LapseAfter, successor.wait(time.Hour))
	})
}

// The API may have been down between two distant polls, so missing heartbeats prove nothing.
func TestTimeWithoutPollingDoesNotCount(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		cluster.newOwner("1", "wa1").takeOut().disconnect()
		successor := cluster.newOwner("2", "wa1")
		successor.wait(poll)

		successor.Leave(t.Context(), keepLock) // stops its heartbeats, which also read the lock table
		time.Sleep(time.Hour)                  // far longer than LapseAfter

		require.Equal(t, disruption.LapseAfter, successor.wait(time.Hour))
	})
}

func TestOwnerLearnsThatItHasLostItsNode(t *testing.T) {
	tests := map[string]struct {
		successor func(*testing.T, *owner)
		want      error
		oldUndoes bool // the old owner then tries to undo the successor's lock
	}{
		"the successor plans": {successor: func(*testing.T, *owner) {}, want: disruption.ErrBusy},
		"the successor works": {
			successor: func(_ *testing.T, o *owner) { o.takeOut() },
			want:      disruption.ErrDisplaced, oldUndoes: true,
		},
		"the successor has failed": {
			successor: func(t *testing.T, o *owner) { o.takeOut().Leave(t.Context(), keepLock) },
			want:      disruption.ErrDisplaced, oldUndoes: true,
		},
		"the successor has succeeded": {
			successor: func(t *testing.T, o *owner) {
				require.NoError(t, o.takeOut().End(t.Context()))
				o.Leave(t.Context(), keepLock)
			},
			want: disruption.ErrEnded, oldUndoes: true,
		},
		"the successor has made no change": {
			successor: func(t *testing.T, o *owner) { o.takeOut().Leave(t.Context(), undoLock) },
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cluster testCluster) {
				ctx := t.Context()
				old := cluster.newOwner("1", "wa1").takeOut()
				successor := cluster.newOwner("2", "wa1")
				old.disconnect()
				require.Equal(t, disruption.LapseAfter, successor.wait(time.Hour))
				require.False(t, old.IsFresh())
				require.NoError(t, old.Check(ctx), "the API may need the node")

				tt.successor(t, successor)
				left := cluster.readTable().Locks

				old.reconnect()
				require.ErrorIs(t, old.Keep(ctx, nil), tt.want)
				old.disconnect()
				require.ErrorIs(t, old.Check(ctx), tt.want, "a loss is remembered")
				old.reconnect()

				if tt.want != nil {
					_ = old.End(ctx)
					old.Leave(ctx, tt.oldUndoes)
				}
				require.Equal(t, left, cluster.readTable().Locks)
			})
		})
	}
}

func TestReservationThatLapsesBeforeTheFirstChangeQueuesAgain(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		slow := cluster.newOwner("1", "wa1")
		next := cluster.newOwner("2", "wa2")
		require.Equal(t, "granted", slow.try())

		slow.disconnect()
		require.Equal(t, disruption.LapseAfter, next.wait(time.Hour))
		slow.reconnect()
		time.Sleep(disruption.BeatInterval)

		require.ErrorIs(t, slow.Keep(t.Context(), slow.lock), disruption.ErrBusy)
		require.Equal(t, "waits", slow.try())
		require.Empty(t, cluster.readTable().Locks)

		slow.wait(10 * time.Minute)
		next.Leave(t.Context(), keepLock)
		require.NoError(t, slow.takeOut().Check(t.Context()))
	})
}

func TestNextOwnerOfARunDoesNotWait(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		old := cluster.newOwner("1", "wa1").takeOut()
		namesake := cluster.newOwner("of another journal", "wa1")
		namesake.request.Job = "1"
		require.Equal(t, "held", namesake.try())

		cluster.newOwner("1", "wa1").takeOut()
		time.Sleep(disruption.BeatInterval + poll)
		require.ErrorIs(t, old.Check(t.Context()), disruption.ErrBusy)
	})
}

func TestLostResponsesLeaveOneReservation(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		cluster.LoseReply(fakes.KubeCreateObject.On(""))
		cluster.LoseReply(fakes.KubeUpdateObject.On("").Times(3))

		run := cluster.newOwner("1", "wa1").takeOut()
		require.Len(t, cluster.readTable().Reservations, 1)
		require.Equal(t, []disruption.Lock{*run.lock}, cluster.readTable().Locks)

		require.NoError(t, run.End(t.Context()))
		run.Leave(t.Context(), keepLock)
		require.Empty(t, cluster.readTable().Reservations)
		require.Empty(t, cluster.readTable().Locks)
		require.Empty(t, cluster.UnfiredFaults())
	})
}

func TestUnwrittenReservationIsNotGranted(t *testing.T) {
	tests := map[lifecycle.Kind]lifecycle.Kind{
		lifecycle.Denied: lifecycle.Denied, lifecycle.Unknown: lifecycle.Unavailable,
		lifecycle.Conflict: lifecycle.Unavailable, lifecycle.NotFound: lifecycle.Unavailable,
	}
	for fault, want := range tests {
		t.Run(string(fault), func(t *testing.T) {
			withCluster(t, func(t *testing.T, cluster testCluster) {
				cluster.Fail(fakes.KubeCreateObject.On("").Times(999), fault)
				run := cluster.newOwner("1", "wa1")

				require.Equal(t, string(want), run.try())
				require.False(t, run.IsFresh())
			})
		})
	}
}

func TestHeartbeatsRestoreADeletedLockTable(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		first := cluster.newOwner("1", "wa1").takeOut()
		second := cluster.newOwner("2", "wa2")
		second.request.Limits.Total = 2
		second.takeOut()

		require.NoError(t, cluster.Kube().DeleteObject(t.Context(), disruption.Query(), cluster.readTable().UID))
		time.Sleep(disruption.BeatInterval + poll)

		require.ElementsMatch(t, []disruption.Lock{*first.lock, *second.lock}, cluster.readTable().Locks)
		require.Equal(t, "held", cluster.newOwner("3", "wa1").try())
	})
}

func TestUnavailableNodeCountsOnce(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		cluster.newOwner("1", "wa1").takeOut()
		run := cluster.newOwner("2", "wa2")
		run.request.Limits.Total = 2

		run.request.Unavailable = []string{"wa3"}
		require.Equal(t, "waits", run.try())

		run.request.Unavailable = []string{"wa1", "wa2"}
		require.Equal(t, "granted", run.try())
	})
}

func TestOnlyACapacityGrantCoversTakingTheNodeDown(t *testing.T) {
	for _, need := range []disruption.Need{disruption.NodeOnly, disruption.Repair} {
		t.Run(string(need), func(t *testing.T) {
			withCluster(t, func(t *testing.T, cluster testCluster) {
				first := cluster.newOwner("1", "wa1").takeOut()
				second := cluster.newOwner("2", "wa2")
				first.request.Need, second.request.Need = need, need

				require.Equal(t, "granted", first.try())
				holder := cluster.readTable().Holder("wa1")
				require.Equal(t, disruption.Capacity, holder.Need, "a smaller need keeps the larger grant")
				require.Equal(t, "granted", second.try())

				second.request.Need = disruption.Capacity
				require.Equal(t, "waits", second.try())
				require.False(t, second.IsFresh())
			})
		})
	}
}

func TestStaleGrantIsNotTrusted(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		run := cluster.newOwner("1", "wa1").takeOut()
		run.disconnect()

		require.Equal(t, "granted", run.try())
		require.NoError(t, run.Keep(t.Context(), nil))

		time.Sleep(disruption.LapseAfter / 2)
		require.Equal(t, string(lifecycle.Unavailable), run.try())
		require.ErrorIs(t, run.Keep(t.Context(), nil), lifecycle.Unavailable)
	})
}

func TestCheckRereadsTheLockTableAfterAStall(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		run := cluster.newOwner("1", "wa1")
		run.Bind(run.request.Subject, disruption.Run{Stamp: "1", Need: disruption.Repair}, nil)
		cluster.newOwner("2", "wa2").takeOut()
		run.link.latency = disruption.LapseAfter
		_ = run.Keep(t.Context(), nil) // the heartbeats begin only after this call
		run.link.latency = 0

		cluster.editTable(func(table *disruption.Table) { table.SetLock("wa1", new(failed("wa1"))) })
		require.ErrorIs(t, run.Check(t.Context()), disruption.ErrDisplaced)
	})
}

func TestIsRecordedOnlyWhileTheOwnerOwnsTheNode(t *testing.T) {
	tests := map[string]func(*disruption.Table){
		"the reservation has lapsed":        func(table *disruption.Table) { table.Reservations = nil },
		"another owner has the reservation": func(table *disruption.Table) { table.Reservations[0].Owner = "other" },
		"another run has the lock":          func(table *disruption.Table) { table.Locks[0].Stamp = "other" },
		"the node was unlocked":             func(table *disruption.Table) { table.Locks = nil },
	}
	for name, change := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cluster testCluster) {
				run := cluster.newOwner("1", "wa1").takeOut()
				require.True(t, run.IsRecorded(t.Context()))

				cluster.editTable(change)

				require.False(t, run.IsRecorded(t.Context()))
			})
		})
	}
}

func TestResumedRunRestoresItsLockOnlyIfTheLockTableWasDeleted(t *testing.T) {
	tests := map[string]struct {
		run        disruption.Run
		wantErr    error
		wantLocked []string
	}{
		"the lock table was recreated": {
			run:        disruption.Run{LockTableUID: "deleted"},
			wantLocked: []string{"wa1", "wa2"},
		},
		"the disruption is known to be over": {
			run:        disruption.Run{LockTableUID: "deleted", IsOver: true},
			wantErr:    disruption.ErrEnded,
			wantLocked: []string{"wa2"},
		},
		"there was no table at planning": {wantErr: disruption.ErrEnded, wantLocked: []string{"wa2"}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cluster testCluster) {
				cluster.newOwner("2", "wa2").takeOut()
				run := cluster.newOwner("1", "wa1")
				tt.run.Stamp = run.lock.Stamp
				tt.run.Need = disruption.Capacity
				run.Bind(run.request.Subject, tt.run, run.lock)

				err := run.Keep(t.Context(), nil)

				require.ErrorIs(t, err, tt.wantErr)
				var locked []string
				for _, lock := range cluster.readTable().Locks {
					locked = append(locked, lock.Node)
				}
				require.ElementsMatch(t, tt.wantLocked, locked)
			})
		})
	}
}

func TestDeletedLockTableDoesNotLetAWaiterPassTheLimit(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		cluster.newOwner("1", "wa1").takeOut()
		run := cluster.newOwner("2", "wa2")
		require.Equal(t, "waits", run.try())

		require.NoError(t, cluster.Kube().DeleteObject(t.Context(), disruption.Query(), cluster.readTable().UID))

		require.Equal(t, disruption.LapseAfter, run.wait(disruption.LapseAfter))
	})
}

func TestHeartbeatDoesNotOverwriteTheLock(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		run := cluster.newOwner("1", "wa1").takeOut()

		cluster.editTable(func(table *disruption.Table) { table.Locks[0].End = disruption.Skipped })
		time.Sleep(2 * disruption.BeatInterval)
		require.Equal(t, disruption.Skipped, cluster.readTable().Locks[0].End)

		tainted := *run.lock
		tainted.NeedsTaint = true
		require.NoError(t, run.Keep(t.Context(), &tainted))
		require.Equal(t, []disruption.Lock{tainted}, cluster.readTable().Locks)
	})
}

func TestRunInheritsOnlyTheLockThatItWasPlannedWith(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		cluster.newOwner("1", "wa1").takeOut().Leave(t.Context(), keepLock)
		late := cluster.newOwner("2", "wa1")
		cluster.newOwner("3", "wa1").takeOut().Leave(t.Context(), keepLock)

		require.Equal(t, "granted", late.try())
		require.ErrorIs(t, late.Keep(t.Context(), nil), disruption.ErrDisplaced)
		require.False(t, late.IsFresh())
	})
}

func TestOwnerTakesOverOnlyTheReservationOfItsJobAndNode(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		require.Equal(t, "granted", cluster.newOwner("1", "wa1").try())

		require.Equal(t, "held", cluster.newOwner("2", "wa1").try())
		require.Equal(t, "waits", cluster.newOwner("1", "wa2").try())
		require.Equal(t, "granted", cluster.newOwner("1", "wa1").try())
	})
}

func TestHeartbeatDoesNotGrantAWaitingReservation(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		cluster.newOwner("1", "wa1").takeOut()
		run := cluster.newOwner("2", "wa2")
		require.Equal(t, "waits", run.try())

		time.Sleep(2 * disruption.BeatInterval)

		require.NoError(t, run.Check(t.Context()))
		require.Equal(t, "waits", run.try())
	})
}

func TestGrantRemovesOnlyDeadWaitersForItsNode(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		alive := func(c *disruption.Reservation) { c.Owner, c.Renewed = "alive", time.Now().UTC() }
		kept := []disruption.Reservation{reservation("wa1", 1, alive), reservation("wa2", 1), held("wa3")}
		cluster.editTable(func(table *disruption.Table) {
			table.Reservations = append([]disruption.Reservation{reservation("wa1", 1)}, kept...)
		})
		run := cluster.newOwner("1", "wa1")
		run.request.Need = disruption.Repair

		require.Equal(t, "granted", run.try())

		require.Equal(t, append(kept, *cluster.readTable().Holder("wa1")), cluster.readTable().Reservations)
	})
}

func TestRacingOwnersKeepTheLimit(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster testCluster) {
		var owners sync.WaitGroup
		var granted atomic.Int32

		for i := range 20 {
			run := cluster.newOwner(fmt.Sprint(i), fmt.Sprint("wa", i))
			run.request.Limits.Total = 3
			run.link.latency = 10 * time.Millisecond
			owners.Go(func() {
				if got := run.try(); got == "granted" {
					granted.Add(1)
				} else {
					assert.Equal(t, "waits", got)
				}
			})
		}
		owners.Wait()

		require.EqualValues(t, 3, granted.Load())
		require.Len(t, cluster.readTable().Reservations, 20)
	})
}
