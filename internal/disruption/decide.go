package disruption

import (
	"fmt"
	"math"
	"slices"

	"github.com/ncnkit/lifecycle/internal/printable"
)

// Limits are the policy limits that apply to a reservation. Each includes the reservation's own
// node.
type Limits struct {
	Total   int  `json:"total,omitempty"`   // minus nodes unavailable for other reasons; at least 1
	InZone  int  `json:"inZone,omitempty"`  // 0 means no limit
	OneZone bool `json:"oneZone,omitempty"` // all unavailable nodes must be in the same zone
}

// Verdict is the decision on a reservation. The zero Verdict grants it.
type Verdict struct {
	// Reason names the rule and the nodes that the reservation is waiting for.
	Reason string
	// Holder is another owner's reservation on the same node, if that is the reason.
	Holder *Reservation
	// Stuck lists the locks that have no owner, if they alone block the reservation. A drained node
	// appears as a lock whose End is [Drained].
	Stuck []Lock
	// Setting is the public name of the limit that Stuck uses up, or "" if no setting can raise it.
	Setting string
}

// Decide determines whether a reservation can be granted now. A reservation that is not in the
// table yet is treated as last in the queue. Decide is a pure function.
func (t Table) Decide(r Reservation) Verdict {
	counts := t.tallyWithout(r.Owner)
	if v := counts.judge(r); v.Reason != "" || !counts.mustQueue(r) {
		return v
	}

	var yields Verdict
	for _, earlier := range t.Reservations {
		if earlier.Owner == r.Owner {
			break
		}
		if earlier.Granted || !counts.mustQueue(earlier) {
			continue
		}
		switch v := counts.judge(earlier); {
		case v.Reason == "":
			// The earlier reservation is granted only when its owner next polls, so granting this
			// one must leave room for it.
			out := slices.Concat(counts.owned, subjectsOf(counts.idleLocksAgainst(earlier)), []Subject{r.Subject})
			if earlier.findBrokenRule(out) != nil {
				yields = yieldTo(earlier)
			}
			counts.grant(earlier)
		case v.Holder == nil && v.Stuck == nil && len(counts.all()) >= earlier.Limits.total():
			// The earlier reservation is waiting only for a slot, so it gets the next one.
			return yieldTo(earlier)
		}
	}

	if v := counts.judge(r); v.Reason != "" {
		return v
	}
	return yields
}

// yieldTo returns the verdict that makes a reservation wait for an earlier one, so that jobs with
// higher limits cannot starve it.
func yieldTo(earlier Reservation) Verdict {
	return Verdict{Reason: "an earlier request is ahead in the queue: " + earlier.String()}
}

// tally groups the nodes in a lock table by whether an owner is working on them (owned) or not
// (idle).
type tally struct {
	table   Table
	holders map[string]Reservation
	owned   []Subject
	idle    []Lock
}

func (t Table) tallyWithout(owner string) *tally {
	counts := &tally{table: t, holders: map[string]Reservation{}}
	for _, r := range t.Reservations {
		if r.Granted && r.Owner != owner {
			counts.grant(r)
		}
	}
	for _, lock := range t.Locks {
		if _, isOwned := counts.holders[lock.Node]; !isOwned && lock.Counts() {
			counts.idle = append(counts.idle, lock)
		}
	}
	for _, d := range t.Drains {
		if _, isOwned := counts.holders[d.Node]; !isOwned && !counts.hasCountedLock(d.Node) {
			counts.idle = append(counts.idle, Lock{Subject: d.Subject, Stage: Unchanged, End: Drained})
		}
	}
	return counts
}

func (t *tally) grant(r Reservation) {
	t.holders[r.Node] = r
	if r.Need != NodeOnly || t.table.Lock(r.Node) != nil || t.table.Drain(r.Node) != nil {
		t.owned = append(t.owned, r.Subject)
	}
}

// mustQueue reports whether a reservation must wait behind earlier ones. If its node already counts
// against the limits it skips the queue, because the earlier reservations may be waiting for that
// very node.
func (t *tally) mustQueue(r Reservation) bool {
	return r.Need == Capacity && !t.hasCountedLock(r.Node) && t.table.Drain(r.Node) == nil
}

func (t *tally) hasCountedLock(node string) bool {
	lock := t.table.Lock(node)
	return lock != nil && lock.Counts()
}

func (t *tally) all() []Subject { return slices.Concat(t.owned, subjectsOf(t.idle)) }

// judge returns the verdict on a reservation without considering the queue.
func (t *tally) judge(r Reservation) Verdict {
	if holder, isHeld := t.holders[r.Node]; isHeld {
		return Verdict{Reason: "another job is working on the node: " + holder.String(), Holder: &holder}
	}
	idle := t.idleLocksAgainst(r)
	if drain := t.table.Drain(r.Node); drain != nil && drain.HasSlot {
		r.Limits = Limits{Total: math.MaxInt} // only the per-role rule still applies
	}

	if broken := r.findBrokenRule(subjectsOf(idle)); broken != nil {
		isUnrelated := func(lock Lock) bool { return !slices.Contains(broken.nodes, lock.Subject) }
		return Verdict{Reason: broken.String(), Stuck: slices.DeleteFunc(idle, isUnrelated), Setting: broken.setting}
	}
	if broken := r.findBrokenRule(slices.Concat(t.owned, subjectsOf(idle))); broken != nil {
		return Verdict{Reason: broken.String()}
	}
	return Verdict{}
}

// idleLocksAgainst returns the ownerless locks that count against a reservation.
func (t *tally) idleLocksAgainst(r Reservation) []Lock {
	if r.Need != Capacity {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(t.idle), func(lock Lock) bool { return !t.countsAgainst(lock, r) })
}

// countsAgainst reports whether an ownerless lock counts against reservation r. The exceptions
// ensure that nodes that are already out of service can be repaired, no matter what else is out of
// service.
func (t *tally) countsAgainst(lock Lock, r Reservation) bool {
	isPeer := lock.Role == r.Role && lock.Role.HasQuorum()
	isBetweenOps := lock.Rebuilds && lock.End == HandedOver
	isAlreadyOut := r.Degraded || !t.mustQueue(r)
	switch {
	case lock.End == Drained:
		return !isAlreadyOut
	case r.Degraded && !isPeer && !isBetweenOps:
		return false
	case !t.hasCountedLock(r.Node):
		return true
	}

	// When both nodes are locked, the one in the worse state goes first. So does a peer that a
	// running action may take down at any moment.
	own := t.table.Lock(r.Node)
	isPeerAtRisk := isPeer && lock.MayRunAction() && !own.MayRunAction()
	return lock.severity() > own.severity() || isPeerAtRisk
}

// brokenRule is a rule that a reservation would break, with the nodes that count against it.
type brokenRule struct {
	text    string
	nodes   []Subject
	setting string // the limit that would have to be raised, or ""
}

func (r *brokenRule) String() string { return r.text + ": " + describe(r.nodes) }

// findBrokenRule returns the first rule that the reservation would break while the given nodes are
// out of service, or nil.
func (r Reservation) findBrokenRule(out []Subject) *brokenRule {
	var ofRole, inZone, elsewhere []Subject
	for _, s := range out {
		if s.Role == r.Role && s.Role.HasQuorum() {
			ofRole = append(ofRole, s)
		}
		if s.Zone == r.Zone {
			inZone = append(inZone, s)
		} else {
			elsewhere = append(elsewhere, s)
		}
	}

	isErasingRepair := r.Need == Repair && r.Erases
	needsPeersInService := r.Need == Capacity || isErasingRepair
	limits := r.Limits
	switch {
	case len(ofRole) > 0 && needsPeersInService:
		return &brokenRule{text: fmt.Sprintf("only one %s node may be out of service", r.Role), nodes: ofRole}
	case r.Need != Capacity: // the limits do not apply
	case len(out) >= limits.total():
		text := fmt.Sprintf("the limit of unavailable nodes (%d) has been reached", limits.total())
		return &brokenRule{text: text, nodes: out, setting: "MaxUnavailable"}
	case limits.InZone > 0 && len(inZone) >= limits.InZone:
		text := fmt.Sprintf("the limit for the group %q is %d", r.Zone, limits.InZone)
		return &brokenRule{text: text, nodes: inZone, setting: "MaxPerGroup"}
	case limits.OneZone && len(elsewhere) > 0:
		return &brokenRule{text: "only one group may have nodes out of service", nodes: elsewhere}
	}
	return nil
}

func (l Limits) total() int { return max(l.Total, 1) }

func subjectsOf(locks []Lock) (subjects []Subject) {
	for _, lock := range locks {
		subjects = append(subjects, lock.Subject)
	}
	return subjects
}

// String returns a text such as "worker1 (reboot, job 7 of alice)".
func (s Subject) String() string {
	if s.Actor == "" {
		return fmt.Sprintf("%s (%s, job %s)", s.Node, s.Op, s.Job)
	}
	return fmt.Sprintf("%s (%s, job %s of %s)", s.Node, s.Op, s.Job, s.Actor)
}

func describe(nodes []Subject) string {
	var names []string
	for _, s := range nodes {
		names = append(names, s.String())
	}
	return printable.JoinNames(names)
}
