package disruption

import (
	"slices"
	"time"
)

const (
	// BeatInterval is the time between two heartbeats of an owner.
	BeatInterval = 30 * time.Second
	// LapseAfter is the time without a heartbeat after which another owner removes a reservation.
	LapseAfter = 4 * BeatInterval
	// trustedFor is the time after its heartbeat in which an owner relies on its reservation.
	trustedFor = LapseAfter / 2
)

// lapseWatch finds the reservations of dead owners. As in Kubernetes' leader election, no clocks
// of two machines are compared: a reservation lapses after this owner has seen one beat for
// LapseAfter.
type lapseWatch struct {
	seen     map[beat]time.Time // when first
	lastLook time.Time
}

type beat struct {
	owner  string
	number int
}

// restart forgets all observations, because time without the API does not count.
func (w *lapseWatch) restart() { w.seen = nil }

func (w *lapseWatch) removeLapsedReservations(r *Table, ownOwner string, now time.Time) {
	if now.Sub(w.lastLook) > trustedFor {
		w.restart()
	}
	seen := make(map[beat]time.Time, len(r.Reservations))
	r.Reservations = slices.DeleteFunc(r.Reservations, func(c Reservation) bool {
		since, isKnown := w.seen[beat{c.Owner, c.Beat}]
		if !isKnown {
			since = now
		}
		seen[beat{c.Owner, c.Beat}] = since
		return c.Owner != ownOwner && now.Sub(since) >= LapseAfter
	})
	w.seen, w.lastLook = seen, now
}

// SeemsDead judges a heartbeat by the clocks of two machines, so safety must not depend on it.
func SeemsDead(renewed time.Time) bool { return time.Since(renewed) >= LapseAfter }

// removeDeadWaiters tidies the queue for a node, which a short job would not watch for long enough.
// An owner that is alive after all queues again.
func (r *Table) removeDeadWaiters(node string) {
	r.Reservations = slices.DeleteFunc(r.Reservations, func(c Reservation) bool {
		return c.Node == node && !c.Granted && SeemsDead(c.Renewed)
	})
}
