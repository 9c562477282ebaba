package disruption

import (
	"slices"
	"time"
)

const (
	// BeatInterval is the time between an owner's heartbeats.
	BeatInterval = 30 * time.Second
	// LapseAfter is how long a reservation can go without a heartbeat before another owner removes
	// it.
	LapseAfter = 4 * BeatInterval
	// trustedFor is how long after a heartbeat an owner relies on its reservation.
	trustedFor = LapseAfter / 2
)

// lapseWatch detects the reservations of dead owners. As in Kubernetes leader election, it never
// compares the clocks of two machines: a reservation expires once this owner has observed the same
// heartbeat for LapseAfter.
type lapseWatch struct {
	seen         map[beat]time.Time // when each heartbeat was first observed
	lastObserved time.Time
}

type beat struct {
	owner  string
	number int
}

// restart discards all observations, because time during which the API was unreachable must not
// count.
func (w *lapseWatch) restart() { w.seen = nil }

func (w *lapseWatch) removeLapsedReservations(table *Table, ownOwner string, now time.Time) {
	if now.Sub(w.lastObserved) > trustedFor {
		w.restart()
	}
	seen := make(map[beat]time.Time, len(table.Reservations))
	table.Reservations = slices.DeleteFunc(table.Reservations, func(r Reservation) bool {
		since, isKnown := w.seen[beat{r.Owner, r.Beat}]
		if !isKnown {
			since = now
		}
		seen[beat{r.Owner, r.Beat}] = since
		return r.Owner != ownOwner && now.Sub(since) >= LapseAfter
	})
	w.seen = seen
	w.lastObserved = now
}

// SeemsDead reports whether a heartbeat looks expired. It compares the clocks of two machines, so
// safety must not depend on it.
func SeemsDead(renewed time.Time) bool { return time.Since(renewed) >= LapseAfter }

// removeDeadWaiters removes apparently dead reservations from a node's queue, because a short job
// does not run long enough to see them expire. This is safe: an owner that is still alive simply
// queues again.
func (t *Table) removeDeadWaiters(node string) {
	t.Reservations = slices.DeleteFunc(t.Reservations, func(r Reservation) bool {
		return r.Node == node && !r.Granted && SeemsDead(r.Renewed)
	})
}
