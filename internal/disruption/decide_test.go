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

// subject reads a name such as wa1: the role, the zone and a number.
func subject(node string) disruption.Subject {
	roles := map[byte]lifecycle.Role{'m': lifecycle.Master, 'w': lifecycle.Worker, 's': lifecycle.Storage}
	return disruption.Subject{Node: node, Role: roles[node[0]], Zone: node[1:2]}
}

func reservation(node string, total int, edits ...func(*disruption.Reservation)) disruption.Reservation {
	c := disruption.Reservation{
		Subject: subject(node),
		Need:    disruption.Capacity,
		Limits:  disruption.Limits{Total: total},
		Owner:   node,
	}
	for _, edit := range edits {
		edit(&c)
	}
	return c
}

func held(node string, edits ...func(*disruption.Reservation)) disruption.Reservation {
	c := reservation(node, 1, edits...)
	c.Granted, c.Owner = true, "holder of "+node
	return c
}

func repair(c *disruption.Reservation)    { c.Need = disruption.Repair }
func nodeOnly(c *disruption.Reservation)  { c.Need = disruption.NodeOnly }
func erases(c *disruption.Reservation)    { c.Erases = true }
func oneInZone(c *disruption.Reservation) { c.Limits.InZone = 1 }
func oneZone(c *disruption.Reservation)   { c.Limits.OneZone = true }

func failed(node string, pending ...disruption.PendingItem) disruption.Lock {
	return disruption.Lock{Subject: subject(node), End: disruption.Failed, Pending: pending}
}

func skipped(node string, pending ...disruption.PendingItem) disruption.Lock {
	return disruption.Lock{Subject: subject(node), End: disruption.Skipped, Pending: pending}
}

func with(reservationsAndLocks ...any) (r disruption.Table) {
	for _, part := range reservationsAndLocks {
		switch part := part.(type) {
		case disruption.Reservation:
			r.Reservations = append(r.Reservations, part)
		case disruption.Lock:
			r.Locks = append(r.Locks, part)
		}
	}
	return r
}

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
	for _, e := range v.Stuck {
		words = append(words, e.Node)
	}
	return strings.Join(words, " ")
}

func TestDecide(t *testing.T) {
	script := disruption.PendingItem{Name: "flash", MayRun: true}
	tainted, partiallyRebuilt, returned := failed("wa2"), failed("wa2"), failed("wa2")
	tainted.NeedsTaint, partiallyRebuilt.Rebuilds, returned.Stage = true, true, disruption.Returned
	for _, tt := range []struct {
		name        string
		reservation disruption.Reservation
		table       disruption.Table
		want        string
	}{
		{"the limit is at least 1", reservation("wa1", -2), with(), "granted"},
		{"all roles count", reservation("wa1", 2), with(held("ma1"), held("sa1")), "waits"},
		{"a node counts once", reservation("wa1", 2), with(held("wa2"), failed("wa2")), "granted"},
		{"a second master", reservation("ma1", 9), with(held("mb1")), "waits"},
		{"a second storage node", reservation("sa1", 9), with(failed("wa1"), failed("sb1")), "stuck sb1"},
		{"a master beside a storage node", reservation("ma1", 2), with(held("sa1")), "granted"},
		{"the zone is full", reservation("wa1", 9, oneInZone), with(held("wa2")), "waits"},
		{"another zone is full", reservation("wa1", 9, oneInZone), with(held("wb1")), "granted"},
		{"serial, in another zone", reservation("wa1", 9, oneZone), with(held("wb1")), "waits"},
		{"serial, in the same zone", reservation("wa1", 9, oneZone), with(held("wa2")), "granted"},

		{"the node has an owner", reservation("wa1", 9, repair), with(held("wa1", nodeOnly)), "held"},
		{"a look needs no room", reservation("ma1", 1, nodeOnly), with(held("mb1"), reservation("wa2", 1)), "granted"},
		{"a look takes no room", reservation("wa1", 1), with(held("wa2", nodeOnly)), "granted"},
		{"a look at a failed node", reservation("wa1", 1), with(held("wa2", nodeOnly), failed("wa2")), "waits"},
		{"a repair needs no room", reservation("ma1", 1, repair), with(held("mb1")), "granted"},
		{"a repair takes room", reservation("wa1", 1), with(held("wa2", repair)), "waits"},
		{"a repair erases beside a failed master", reservation("ma1", 1, repair, erases), with(failed("mb1")), "granted"},
		{"a repair erases beside a master", reservation("ma1", 9, repair, erases), with(held("mb1")), "waits"},

		{"a failed node", reservation("wa1", 1), with(failed("wa2"), held("wa3")), "stuck wa2"},
		{"an owner will make room", reservation("wa1", 2), with(failed("wa2"), held("wa3")), "waits"},
		{"a skipped worker", reservation("wa1", 1), with(skipped("wa2")), "granted"},
		{"a skipped worker runs a script", reservation("wa1", 1), with(skipped("wa2", script)), "stuck wa2"},
		{"a skipped master", reservation("wa1", 1), with(skipped("ma1")), "stuck ma1"},
		{"two failed masters", reservation("ma1", 1), with(failed("ma1"), failed("mb1")), "granted"},
		{"an heir beside an owner", reservation("wa1", 1), with(failed("wa1"), held("wa2")), "waits"},
		{"an heir beside a peer's script", reservation("ma1", 1), with(failed("ma1"), failed("mb1", script)), "stuck mb1"},
		{"an heir beside another script", reservation("ma1", 1), with(failed("ma1"), failed("sa1", script)), "granted"},
		{"a worker's heir beside a script", reservation("wa1", 1), with(failed("wa1"), failed("wa2", script)), "granted"},
		{"an heir beside a barred node", reservation("wa1", 1), with(failed("wa1"), tainted), "stuck wa2"},
		{"an heir beside a partially rebuilt node", reservation("wa1", 1), with(failed("wa1"), partiallyRebuilt), "stuck wa2"},
		{"the heir of a partially rebuilt node", reservation("wa2", 1), with(failed("wa1"), partiallyRebuilt), "granted"},
		{"the heir of a node in service", reservation("wa2", 1), with(failed("wa1"), returned), "stuck wa1"},
		{"a skipped worker has no heir", reservation("wa1", 1), with(skipped("wa1"), failed("wa2")), "stuck wa2"},
		{"two scripts", reservation("ma1", 1), with(failed("ma1", script), failed("mb1", script)), "granted"},

		{"the last in the queue", reservation("wa1", 1), with(reservation("wa2", 1)), "waits"},
		{"the first in the queue", reservation("wa1", 1), with(reservation("wa1", 1), reservation("wa2", 1)), "granted"},
		{"room for the whole queue", reservation("wa1", 2), with(reservation("wa2", 2)), "granted"},
		{"behind a narrow job", reservation("wa1", 9), with(held("wa3"), reservation("wa2", 1)), "waits"},
		{"behind a narrow job whose turn has come", reservation("wa1", 9), with(reservation("wa2", 1)), "waits"},
		{"beside a narrow job that has begun", reservation("wa1", 9), with(held("wa2")), "granted"},
		{"behind a stuck job", reservation("wa1", 9), with(failed("wa3"), reservation("wa2", 1)), "granted"},
		{"behind a wait for a node", reservation("wa1", 9), with(held("wa2"), reservation("wa2", 1)), "granted"},
		{"behind a second master", reservation("wa1", 9), with(held("ma1"), reservation("mb1", 9)), "granted"},
		{"behind a wider job that takes the room", reservation("wa1", 1), with(reservation("wa2", 9)), "waits"},
		{"an heir does not queue", reservation("wa1", 1), with(failed("wa1"), reservation("wa2", 2)), "granted"},
	} {
		t.Run(tt.name, func(t *testing.T) { require.Equal(t, tt.want, describe(tt.table.Decide(tt.reservation))) })
	}
}

// Owners arrive, ask, succeed and fail in a random order. Then each failed node gets an heir.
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
			m.endOwners(0.4, 0.1)
		}
		for _, e := range m.Locks {
			m.arrive(e.Node)
		}
		for waiting := len(m.Reservations); waiting > 0; waiting = len(m.Reservations) {
			for _, i := range m.rng.Perm(waiting) {
				m.ask(i)
			}
			m.endOwners(1, 0)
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
	c := reservation(node, 4-m.rng.IntN(1+int(m.seed%4)))
	c.Owner, c.Limits.InZone, c.Limits.OneZone = fmt.Sprint(m.rng.Uint64()), m.rng.IntN(3), m.rng.IntN(5) == 0
	m.Reservations = append(m.Reservations, c)
}

func (m *model) ask(i int) {
	c := m.Reservations[i]
	if c.Granted || m.Decide(c).Reason != "" {
		return
	}
	require.True(m.t, m.fits(c), "seed %d: %v breaks its limits", m.seed, c)
	first := slices.IndexFunc(
		m.Reservations,
		func(c disruption.Reservation) bool { return !c.Granted && m.Lock(c.Node) == nil },
	)
	overtakes := m.Lock(c.Node) == nil && first < i && m.fits(m.Reservations[first])
	m.Reservations[i].Granted = true
	if overtakes {
		require.Empty(m.t, m.Decide(m.Reservations[first]).Reason, "seed %d: %v takes the room of the first", m.seed, c)
	}
}

// fits reports whether the limits of a waiting reservation allow its disruption.
func (m *model) fits(c disruption.Reservation) bool {
	out := map[disruption.Subject]bool{}
	for _, other := range m.Reservations {
		if other.Granted {
			out[other.Subject] = true
		}
	}
	if m.Lock(c.Node) == nil {
		for _, e := range m.Locks {
			out[e.Subject] = true
		}
	}
	inZone := 0
	for s := range out {
		if s == c.Subject || s.Role == c.Role && c.Role != lifecycle.Worker || c.Limits.OneZone && s.Zone != c.Zone {
			return false
		}
		if s.Zone == c.Zone {
			inZone++
		}
	}
	return len(out) < c.Limits.Total && (c.Limits.InZone == 0 || inZone < c.Limits.InZone)
}

func (m *model) endOwners(endRate, failureRate float64) {
	m.Reservations = slices.DeleteFunc(m.Reservations, func(c disruption.Reservation) bool {
		if !c.Granted || m.rng.Float64() >= endRate {
			return false
		}
		m.SetLock(c.Node, nil)
		if m.rng.Float64() < failureRate {
			m.SetLock(c.Node, new(failed(c.Node, disruption.PendingItem{MayRun: m.rng.IntN(2) == 0})))
		}
		return true
	})
}

func TestDrainedNodeCountsWhileAJobThatNeedsNoSlotHoldsIt(t *testing.T) {
	table, next := with(held("wa1", nodeOnly)), reservation("wa2", 1)
	require.Zero(t, table.Decide(next), "no node is drained yet")

	table.Drains = []disruption.Drain{{Subject: subject("wa1"), HasSlot: true}}

	require.NotZero(t, table.Decide(next), "a second node was let out under a limit of one")
}
