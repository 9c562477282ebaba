// Package disruption keeps a cluster's lock table: one ConfigMap, which all programs change by
// compare-and-swap (I22).
//
// A [Lock] belongs to a node that a run has taken out, and never expires. A [Reservation] belongs
// to an owner that works on a node or waits for its turn, and lapses without heartbeats. A [Hold]
// is an owner's side of its reservation, and [Table.Decide] has the rules for granting one. A
// [Drain] marks a node that stays cordoned after its run.
//
// # Format changes
//
// Programs of different versions share the table. They ignore unknown fields, and preserve them for
// as long as the lock, reservation or other item that has them exists. So a new field needs no new
// format version only if older programs may safely ignore it, even while they change the rest of
// the item. A field or value that older programs must honor needs a new formatVersion, which they
// refuse with [ErrNewerFormat]. Every version must keep the key "version" in locks.json.
package disruption

import (
	"encoding/json"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/workload"
)

// Table is the lock table at one moment.
type Table struct {
	Locks []Lock `json:"locks,omitempty"`
	// Reservations that wait are in the order of their arrival, the others in that of their grants.
	Reservations []Reservation `json:"reservations,omitempty"`
	// Drains may include nodes that were uncordoned since: see [Table.RemoveEndedDrains].
	Drains []Drain `json:"drains,omitempty"`
	// BrokenWorkloads are kept by timers, until they recover.
	BrokenWorkloads []BrokenWorkload `json:"brokenWorkloads,omitempty"`

	// UID identifies the ConfigMap, and is empty while there is none.
	UID string `json:"-"`
}

// BrokenWorkload is a workload that has not recovered from a drain, and whose pods also fail on a
// node without the update. So the update is not the cause, but each further eviction would cost a
// replica.
type BrokenWorkload struct {
	Workload workload.Workload `json:"workload"`
	Node     string            `json:"node"`     // that was drained
	FailedOn string            `json:"failedOn"` // the node without the update
}

// Subject tells who wants which node.
type Subject struct {
	Node  string         `json:"node"`
	Role  lifecycle.Role `json:"role"`
	Zone  string         `json:"zone,omitempty"` // or cabinet
	Job   string         `json:"job"`
	Op    string         `json:"op"`
	Actor string         `json:"actor,omitempty"`
	Since time.Time      `json:"since"` // only for display
}

// Stage is the progress of a disruption.
type Stage string

// The stages, in their order.
const (
	Unchanged Stage = "unchanged" // the node is at most drained
	Changed   Stage = "changed"
	Returned  Stage = "returned" // the node serves, and owes the checks before the next node
)

// End tells how the last run has left a lock. The zero End means that the run is open.
type End string

// The values of End.
const (
	Failed     End = "failed"      // or canceled
	HandedOver End = "handed-over" // the run is done, and a later operation returns the node
	Skipped    End = "skipped"     // an operator has skipped the node in its failed job
	Drained    End = "drained"     // only in a [Verdict]: the node has a [Drain] instead of a lock
)

// Lock is the disruption of one node.
type Lock struct {
	Subject
	Stamp   string        `json:"stamp"`          // identifies the last run, even among journals
	Runs    []string      `json:"runs,omitempty"` // whose cordon belongs to the disruption
	Stage   Stage         `json:"stage"`
	End     End           `json:"end,omitempty"`
	Pending []PendingItem `json:"pending,omitempty"`

	// Unfinished names work whose absence no check shows. Only an operator's request ends such a
	// lock.
	Unfinished string `json:"unfinished,omitempty"`

	NeedsTaint bool `json:"needsTaint,omitempty"` // the node must take no pods while it is Changed
	Unfit      bool `json:"unfit,omitempty"`      // the node has failed a check after its uncordon
	Rebuilds   bool `json:"rebuilds,omitempty"`   // the node may be partially rebuilt

	// OldInstallation is the installation that a rebuild replaces, and Backup the prefix of the
	// backup with its files. They show what the node needs, even if the backup store is lost.
	OldInstallation string `json:"oldInstallation,omitempty"`
	Backup          string `json:"backup,omitempty"`

	Work []byte `json:"work,omitempty"` // the pods from before the disruption: see workload.Baseline.Pack
}

// PendingItem is an action or a check without which a lock does not end.
type PendingItem struct {
	Name      string          `json:"name"`
	Phase     string          `json:"phase,omitempty"`  // of an action
	Before    string          `json:"before,omitempty"` // of a check
	Params    json.RawMessage `json:"params,omitempty"`
	Platform  bool            `json:"platform,omitempty"`
	Mandatory bool            `json:"mandatory,omitempty"`

	// MayRun means that the action has begun, and that its outcome is unknown.
	MayRun bool `json:"mayRun,omitempty"`
	// Boot is the ID of the boot in which an action has begun that counts only for one boot.
	// Succeeded means that the action has succeeded. A check counts only for the run that asks it.
	Boot      string `json:"boot,omitempty"`
	Succeeded bool   `json:"succeeded,omitempty"`
}

// IsAction reports whether the pending item is an action, and not a check.
func (d PendingItem) IsAction() bool { return d.Phase != "" }

// IsDueOn reports whether the node owes the pending item in a boot. "" stands for an unknown boot.
func (d PendingItem) IsDueOn(boot string) bool { return !d.Succeeded || boot == "" || boot != d.Boot }

// MayRunAction reports whether an action may still be at work on the node.
func (e Lock) MayRunAction() bool {
	return slices.ContainsFunc(e.Pending, func(d PendingItem) bool { return d.MayRun })
}

// IsIntact reports whether the node is at most drained, and has no pending actions or checks.
func (e Lock) IsIntact() bool { return e.Stage == Unchanged && len(e.Pending) == 0 }

// severity ranks a lock by how surely its node is out.
func (e Lock) severity() int {
	switch {
	case e.Stage == Returned:
		return 0
	case !e.NeedsTaint && !e.Rebuilds:
		return 1
	}
	return 2
}

// Counts reports whether limits count the lock. A skipped worker is out for other reasons.
func (e Lock) Counts() bool {
	return e.End != Skipped || e.Role != lifecycle.Worker || e.MayRunAction()
}

// Need tells what a reservation asks of the cluster.
type Need string

// The needs. Each excludes other owners from the node.
const (
	NodeOnly Need = "node"     // the node stays as available as it is
	Repair   Need = "repair"   // the node is down already: the reservation counts, and waits for no limit
	Capacity Need = "capacity" // the cluster has to do without the node
)

// Reservation is an owner's right to work on a node, or its place in the queue.
type Reservation struct {
	Subject
	Need    Need   `json:"need"`
	Erases  bool   `json:"erases,omitempty"`
	Limits  Limits `json:"limits,omitzero"`
	Granted bool   `json:"granted,omitempty"`
	// Degraded means that the cluster already lists the node as down, although the machine is
	// reachable and may still run containers.
	Degraded bool `json:"degraded,omitempty"`

	Owner   string    `json:"owner"`           // random
	Stamp   string    `json:"stamp,omitempty"` // of the run, from its first change on
	Beat    int       `json:"beat"`
	Renewed time.Time `json:"renewed"` // see SeemsDead
}

// Lock returns the lock of a node, or nil.
func (r Table) Lock(node string) *Lock {
	return find(r.Locks, func(e Lock) bool { return e.Node == node })
}

// Holder returns the granted reservation on a node, or nil.
func (r Table) Holder(node string) *Reservation {
	return find(r.Reservations, func(c Reservation) bool { return c.Granted && c.Node == node })
}

// Counts reports whether the limits of a reservation count the node.
func (r Table) Counts(node string) bool {
	lock, holder := r.Lock(node), r.Holder(node)
	return lock != nil && lock.Counts() || holder != nil && holder.Need != NodeOnly
}

// GrantedBefore returns the nodes whose disruptions were granted before that of the given node.
func (r Table) GrantedBefore(node string) (nodes []string) {
	for _, c := range r.Reservations {
		if c.Granted && c.Node == node {
			break
		}
		if c.Granted && c.Need == Capacity {
			nodes = append(nodes, c.Node)
		}
	}
	return nodes
}

// SetLock replaces the lock of a node. nil removes the lock.
func (r *Table) SetLock(node string, e *Lock) {
	switch old := r.Lock(node); {
	case e == nil:
		r.Locks = slices.DeleteFunc(r.Locks, func(e Lock) bool { return e.Node == node })
	case old == nil:
		r.Locks = append(r.Locks, *e)
	default:
		*old = *e
	}
}

func (r Table) reservationOf(owner string) *Reservation {
	return find(r.Reservations, func(c Reservation) bool { return c.Owner == owner })
}

func (r *Table) setReservation(c Reservation) {
	if old := r.reservationOf(c.Owner); old != nil {
		*old = c
	} else {
		r.Reservations = append(r.Reservations, c)
	}
}

func (r *Table) removeReservation(owner string) {
	r.Reservations = slices.DeleteFunc(r.Reservations, func(c Reservation) bool { return c.Owner == owner })
}

func find[T any](list []T, matches func(T) bool) *T {
	if at := slices.IndexFunc(list, matches); at >= 0 {
		return &list[at]
	}
	return nil
}
