package disruption_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
)

// subject parses a node name such as wa1: the role (worker), the zone (a) and a number.
func subject(node string) disruption.Subject {
	roles := map[byte]lifecycle.Role{'m': lifecycle.Master, 'w': lifecycle.Worker, 's': lifecycle.Storage}
	return disruption.Subject{Node: node, Role: roles[node[0]], Zone: node[1:2]}
}

// reservation returns a waiting reservation whose job allows total nodes to be out at once.
func reservation(node string, total int, edits ...func(*disruption.Reservation)) disruption.Reservation {
	r := disruption.Reservation{
		Subject: subject(node),
		Need:    disruption.Capacity,
		Limits:  disruption.Limits{Total: total},
		Owner:   node,
	}
	for _, edit := range edits {
		edit(&r)
	}
	return r
}

// held returns a granted reservation.
func held(node string, edits ...func(*disruption.Reservation)) disruption.Reservation {
	r := reservation(node, 1, edits...)
	r.Granted, r.Owner = true, "holder of "+node
	return r
}

func repair(r *disruption.Reservation)    { r.Need = disruption.Repair }
func nodeOnly(r *disruption.Reservation)  { r.Need = disruption.NodeOnly }
func erases(r *disruption.Reservation)    { r.Erases = true }
func oneInZone(r *disruption.Reservation) { r.Limits.InZone = 1 }
func oneZone(r *disruption.Reservation)   { r.Limits.OneZone = true }

func failed(node string, pending ...disruption.PendingItem) disruption.Lock {
	return disruption.Lock{Subject: subject(node), End: disruption.Failed, Pending: pending}
}

func skipped(node string, pending ...disruption.PendingItem) disruption.Lock {
	return disruption.Lock{Subject: subject(node), End: disruption.Skipped, Pending: pending}
}

func tableOf(reservationsAndLocks ...any) (table disruption.Table) {
	for _, part := range reservationsAndLocks {
		switch part := part.(type) {
		case disruption.Reservation:
			table.Reservations = append(table.Reservations, part)
		case disruption.Lock:
			table.Locks = append(table.Locks, part)
		}
	}
	return table
}

// describe summarizes a verdict as "granted", "held" (the node has an owner), "waits" (for a slot),
// or "stuck" with the locked nodes that are in the way.
func describe(v disruption.Verdict) string {
	switch {
	case v.Reason == "":
		return "granted"
	case v.Holder != nil:
		return "held"
	case v.Stuck == nil:
		return "waits"
	}
	words := []string{"stuck"}
	for _, lock := range v.Stuck {
		words = append(words, lock.Node)
	}
	return strings.Join(words, " ")
}

// A retry is a reservation for a node that a failed job has left locked.
func TestDecide(t *testing.T) {
	script := disruption.PendingItem{Name: "flash", MayRun: true}
	tainted, partiallyRebuilt, returned := failed("wa2"), failed("wa2"), failed("wa2")
	tainted.NeedsTaint = true
	partiallyRebuilt.Rebuilds = true
	returned.Stage = disruption.Returned

	tests := []struct {
		name        string
		reservation disruption.Reservation
		table       disruption.Table
		want        string
	}{
		{"the limit is at least 1", reservation("wa1", -2), tableOf(), "granted"},
		{"all roles count", reservation("wa1", 2), tableOf(held("ma1"), held("sa1")), "waits"},
		{"a node counts once", reservation("wa1", 2), tableOf(held("wa2"), failed("wa2")), "granted"},
		{"a second master", reservation("ma1", 9), tableOf(held("mb1")), "waits"},
		{"a second storage node", reservation("sa1", 9), tableOf(failed("wa1"), failed("sb1")), "stuck sb1"},
		{"a master beside a storage node", reservation("ma1", 2), tableOf(held("sa1")), "granted"},
		{"the zone is full", reservation("wa1", 9, oneInZone), tableOf(held("wa2")), "waits"},
		{"another zone is full", reservation("wa1", 9, oneInZone), tableOf(held("wb1")), "granted"},
		{"serial, in another zone", reservation("wa1", 9, oneZone), tableOf(held("wb1")), "waits"},
		{"serial, in the same zone", reservation("wa1", 9, oneZone), tableOf(held("wa2")), "granted"},

		{"the node has an owner", reservation("wa1", 9, repair), tableOf(held("wa1", nodeOnly)), "held"},
		{
			"NodeOnly needs no room",
			reservation("ma1", 1, nodeOnly),
			tableOf(held("mb1"), reservation("wa2", 1)),
			"granted",
		},
		{"NodeOnly takes no room", reservation("wa1", 1), tableOf(held("wa2", nodeOnly)), "granted"},
		{"NodeOnly on a failed node", reservation("wa1", 1), tableOf(held("wa2", nodeOnly), failed("wa2")), "waits"},
		{"a repair needs no room", reservation("ma1", 1, repair), tableOf(held("mb1")), "granted"},
		{"a repair takes room", reservation("wa1", 1), tableOf(held("wa2", repair)), "waits"},
		{
			"a repair erases beside a failed master",
			reservation("ma1", 1, repair, erases),
			tableOf(failed("mb1")),
			"granted",
		},
		{"a repair erases beside a master", reservation("ma1", 9, repair, erases), tableOf(held("mb1")), "waits"},

		{"a failed node", reservation("wa1", 1), tableOf(failed("wa2"), held("wa3")), "stuck wa2"},
		{"an owner will make room", reservation("wa1", 2), tableOf(failed("wa2"), held("wa3")), "waits"},
		{"a skipped worker", reservation("wa1", 1), tableOf(skipped("wa2")), "granted"},
		{"a skipped worker runs a script", reservation("wa1", 1), tableOf(skipped("wa2", script)), "stuck wa2"},
		{"a skipped master", reservation("wa1", 1), tableOf(skipped("ma1")), "stuck ma1"},
		{"two failed masters", reservation("ma1", 1), tableOf(failed("ma1"), failed("mb1")), "granted"},
		{"a retry beside an owner", reservation("wa1", 1), tableOf(failed("wa1"), held("wa2")), "waits"},
		{
			"a retry beside a peer's script",
			reservation("ma1", 1),
			tableOf(failed("ma1"), failed("mb1", script)),
			"stuck mb1",
		},
		{
			"a retry beside another script",
			reservation("ma1", 1),
			tableOf(failed("ma1"), failed("sa1", script)),
			"granted",
		},
		{
			"a worker's retry beside a script",
			reservation("wa1", 1),
			tableOf(failed("wa1"), failed("wa2", script)),
			"granted",
		},
		{"a retry beside a tainted node", reservation("wa1", 1), tableOf(failed("wa1"), tainted), "stuck wa2"},
		{
			"a retry beside a partially rebuilt node",
			reservation("wa1", 1),
			tableOf(failed("wa1"), partiallyRebuilt),
			"stuck wa2",
		},
		{
			"the retry of a partially rebuilt node",
			reservation("wa2", 1),
			tableOf(failed("wa1"), partiallyRebuilt),
			"granted",
		},
		{"the retry of a node in service", reservation("wa2", 1), tableOf(failed("wa1"), returned), "stuck wa1"},
		{"a skipped worker is no retry", reservation("wa1", 1), tableOf(skipped("wa1"), failed("wa2")), "stuck wa2"},
		{"two scripts", reservation("ma1", 1), tableOf(failed("ma1", script), failed("mb1", script)), "granted"},

		{"the last in the queue", reservation("wa1", 1), tableOf(reservation("wa2", 1)), "waits"},
		{
			"the first in the queue",
			reservation("wa1", 1),
			tableOf(reservation("wa1", 1), reservation("wa2", 1)),
			"granted",
		},
		{"room for the whole queue", reservation("wa1", 2), tableOf(reservation("wa2", 2)), "granted"},
		{"behind a narrow job", reservation("wa1", 9), tableOf(held("wa3"), reservation("wa2", 1)), "waits"},
		{"behind a narrow job whose turn has come", reservation("wa1", 9), tableOf(reservation("wa2", 1)), "waits"},
		{"beside a narrow job that has begun", reservation("wa1", 9), tableOf(held("wa2")), "granted"},
		{"behind a stuck job", reservation("wa1", 9), tableOf(failed("wa3"), reservation("wa2", 1)), "granted"},
		{"behind a wait for a node", reservation("wa1", 9), tableOf(held("wa2"), reservation("wa2", 1)), "granted"},
		{"behind a second master", reservation("wa1", 9), tableOf(held("ma1"), reservation("mb1", 9)), "granted"},
		{"behind a wider job that takes the room", reservation("wa1", 1), tableOf(reservation("wa2", 9)), "waits"},
		{"a retry does not queue", reservation("wa1", 1), tableOf(failed("wa1"), reservation("wa2", 2)), "granted"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) { require.Equal(t, tt.want, describe(tt.table.Decide(tt.reservation))) })
	}
}

// Owners arrive, ask for a grant, succeed and fail in random order. Then each failed node is
// retried.
func TestRandomReservationsKeepLimitsAndOrderAndAllEnd(t *testing.T) {
	nodes := strings.Fields("ma1 mb1 mc1 sa1 sb1 wa1 wa2 wa3 wb1 wb2 wc1")
	peak := 0
	for seed := range uint64(100) {
		m := model{t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 0))}
		for range 40 {
			m.arrive(nodes[m.rng.IntN(len(nodes))])
			for range m.rng.IntN(6) {
				m.ask(m.rng.IntN(len(m.Reservations)))
			}
			peak = max(peak, len(m.GrantedBefore("")))
			const endRate, failureRate = 0.4, 0.1
			m.endOwners(endRate, failureRate)
		}

		for _, lock := range m.Locks {
			m.arrive(lock.Node)
		}
		for waiting := len(m.Reservations); waiting > 0; waiting = len(m.Reservations) {
			for _, i := range m.rng.Perm(waiting) {
				m.ask(i)
			}
			m.endOwners(1, 0) // all succeed
			require.Less(t, len(m.Reservations), waiting, "seed %d: deadlock", seed)
		}
	}

	require.Equal(t, 4, peak, "the widest limit is used")
}

// model keeps all reservations in the order of their arrival.
type model struct {
	disruption.Table
	t    *testing.T
	seed uint64
	rng  *rand.Rand
}

func (m *model) arrive(node string) {
	r := reservation(node, 4-m.rng.IntN(1+int(m.seed%4)))
	r.Owner = fmt.Sprint(m.rng.Uint64())
	r.Limits.InZone = m.rng.IntN(3)
	r.Limits.OneZone = m.rng.IntN(5) == 0
	m.Reservations = append(m.Reservations, r)
}

// ask grants reservation i if Decide allows it, and checks the grant against limits and queue.
func (m *model) ask(i int) {
	r := m.Reservations[i]
	if r.Granted || m.Decide(r).Reason != "" {
		return
	}
	require.True(m.t, m.fits(r), "seed %d: %v breaks its limits", m.seed, r)

	isQueued := func(r disruption.Reservation) bool { return !r.Granted && m.Lock(r.Node) == nil }
	first := slices.IndexFunc(m.Reservations, isQueued)
	overtakes := m.Lock(r.Node) == nil && first < i && m.fits(m.Reservations[first])
	m.Reservations[i].Granted = true
	if overtakes {
		require.Empty(m.t, m.Decide(m.Reservations[first]).Reason, "seed %d: %v takes the room of the first", m.seed, r)
	}
}

// fits reports whether the limits of a waiting reservation allow its disruption.
func (m *model) fits(r disruption.Reservation) bool {
	out := map[disruption.Subject]bool{}
	for _, other := range m.Reservations {
		if other.Granted {
			out[other.Subject] = true
		}
	}
	if m.Lock(r.Node) == nil {
		for _, lock := range m.Locks {
			out[lock.Subject] = true
		}
	}

	inZone := 0
	for s := range out {
		isQuorumPeer := s.Role == r.Role && r.Role != lifecycle.Worker
		breaksOneZone := r.Limits.OneZone && s.Zone != r.Zone
		if s == r.Subject || isQuorumPeer || breaksOneZone {
			return false
		}
		if s.Zone == r.Zone {
			inZone++
		}
	}
	fitsZone := r.Limits.InZone == 0 || inZone < r.Limits.InZone
	return len(out) < r.Limits.Total && fitsZone
}

func (m *model) endOwners(endRate, failureRate float64) {
	m.Reservations = slices.DeleteFunc(m.Reservations, func(r disruption.Reservation) bool {
		if !r.Granted || m.rng.Float64() >= endRate {
			return false
		}
		m.SetLock(r.Node, nil)
		if m.rng.Float64() < failureRate {
			m.SetLock(r.Node, new(failed(r.Node, disruption.PendingItem{MayRun: m.rng.IntN(2) == 0})))
		}
		return true
	})
}

func TestDrainedNodeCountsWhileAJobThatNeedsNoSlotHoldsIt(t *testing.T) {
	table := tableOf(held("wa1", nodeOnly))
	next := reservation("wa2", 1)
	require.Zero(t, table.Decide(next), "no node is drained yet")

	table.Drains = []disruption.Drain{{Subject: subject("wa1"), HasSlot: true}}

	require.NotZero(t, table.Decide(next), "a second node was let out under a limit of one")
}
