package journal

import (
	"cmp"
	"context"
	"encoding/json"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Version is the version of the record format that this package writes. A record in a newer format
// is refused. Unknown fields are ignored, so that a job that has them can still be canceled.
// Increment Version when adding a field that readers must not ignore.
const Version = 1

// Journal stores the records of runs, and locks their targets. The records are the audit log, the
// state from which a run resumes, and the source of [ReadStatus]. The process that holds a run's
// lease is called its owner.
//
// Implementations are safe for concurrent use, and pass journaltest.Run.
//
// Journal may gain methods before v1: see "Compatibility" in docs/limits.md.
type Journal interface {
	// Acquire locks target for run, and makes owner its only owner. The lease has a higher epoch
	// than every earlier lease of the target.
	//
	// If the target has another owner or another unfinished run, the error is a Conflict with a
	// [lifecycle.LockedError] that names that run. A refused attempt never causes another attempt
	// to be refused. An implementation that cannot determine the owner in time returns Unavailable.
	Acquire(ctx context.Context, target, run, owner string) (Lease, error)
	// Append durably stores rec as the next record of the lease's run, and fills in Version, Run,
	// Rev and Epoch. If the lease was superseded, the error is a Conflict and nothing was written.
	// After an error of kind Unknown, the record may exist. After any other error, the record does
	// not exist.
	Append(ctx context.Context, lease Lease, rec Record) error
	// Release unlocks the target. Releasing a superseded lease is not an error.
	Release(ctx context.Context, lease Lease) error
	// Records returns the records of run, oldest first, or NotFound. The error for a corrupt record
	// names its location. The caller owns the slice, but must not modify what a record points to.
	Records(ctx context.Context, run string) ([]Record, error)
	// CheckLease returns nil only if Append would accept the lease now. A lease that was released,
	// has expired or was superseded is a Conflict. CheckLease reads no records.
	CheckLease(ctx context.Context, lease Lease) error
	// Owner returns the current lease holder of an open run. The result is "" if the run has no
	// owner, has ended or is unknown. A dead process remains the owner until its lease expires.
	// Owner writes nothing, and never makes an Acquire fail.
	Owner(ctx context.Context, run string) (owner string, err error)

	// Find returns the runs that match q, newest first: by the time of the first record, and then
	// by ID. With a Target, the runs that locked the target are ordered by epoch instead, because
	// clocks can be wrong. Find sees every Append that has returned, even that of another process.
	// A corrupt run is part of the result, not an error: see [RunSummary.Err].
	Find(ctx context.Context, q Query) ([]RunSummary, error)
	// Remove deletes an ended run and its requests, which frees its ID. It returns Conflict if the
	// run has an owner or has changed since Find returned h, and Precondition if the run is open.
	// See [Prune].
	Remove(ctx context.Context, h RunSummary) error

	// Signal durably stores a request for the owner of run, such as a cancellation, and needs no
	// lease. An unknown run is NotFound. The owner reads requests between steps, around each
	// intent, and at each [lifecycle.SafePoint].
	Signal(ctx context.Context, run string, req Request) error
	// Signals returns the requests that were sent to run, oldest first.
	Signals(ctx context.Context, run string) ([]Request, error)

	// Wait blocks until run has a new record or request. If run is "", Wait blocks until any run
	// opens or loses its owner. Pass 0 as seen on the first call, and the previous result after
	// that; the value is opaque. Wait may return early, so callers must re-read the journal after
	// each call.
	Wait(ctx context.Context, run string, seen int64) (now int64, err error)

	// Members returns the servers that store the journal, or none for a journal on the caller's own
	// machine. Package ncn refuses to take a member down.
	Members(ctx context.Context) ([]Member, error)
}

// Member is a server that stores a [Journal]. At least one field is set.
type Member struct {
	Name   string   // usually the host name
	Addrs  []string // each "host" or "host:port"
	EtcdID uint64   // the etcd member ID, or 0
}

// OutageError marks an error caused by the journal being temporarily unreachable. Such an error
// does not count as a failure of the target: the run stays open, and a rollout tries the host
// again.
type OutageError struct{ Err error }

// Error describes the outage.
func (e *OutageError) Error() string { return "the journal is unreachable: " + e.Err.Error() }

// Lease is the exclusive right to change one target for one run.
type Lease struct {
	Target string
	Run    string
	Owner  string
	Epoch  int64 // starts at 1, and grows with each Acquire of the target
}

// Request is a message to the owner of a run; see [Journal.Signal]. The engine ignores all actions
// except [ActionCancel], so an adapter can keep its own messages here, as package ncn/netboot does.
type Request struct {
	Action string    `json:"action"` // for example [ActionCancel]
	Actor  string    `json:"actor"`
	Reason string    `json:"reason,omitempty"`
	Time   time.Time `json:"time"`
}

// ActionCancel is the [Request] that ends a run at its next safe point.
const ActionCancel = "cancel"

// RecordType is the kind of a record.
type RecordType string

// The record types, in the order in which a run writes them.
const (
	RecordPlan   RecordType = "plan"   // the first record: the steps, and the facts from which they were planned
	RecordResume RecordType = "resume" // another owner has taken over
	RecordIntent RecordType = "intent" // the step's effect is about to happen; a Read step has no intent
	RecordWait   RecordType = "wait"   // Message is the new blocker, or empty; only a job sets Step, to a host
	RecordResult RecordType = "result" // the step succeeded, was already done, or failed
	RecordEnding RecordType = "ending" // the run is ending early for the reason in Message; only Finally steps follow
	RecordEnd    RecordType = "end"    // the final state; the last record unless the run is retried
	RecordRetry  RecordType = "retry"  // the run is open again, and continues at the step that failed

	// RecordWithdrawal voids the last intent: the run was canceled or stopped before the step took
	// effect, or the target has refused the step's command as late.
	RecordWithdrawal RecordType = "withdrawal"
)

// Record is one durable fact about a run.
type Record struct {
	Version int        `json:"v"`
	Run     string     `json:"run"`
	Rev     int64      `json:"rev"`   // 1 is the first record of the run
	Epoch   int64      `json:"epoch"` // epoch of the lease under which the record was written
	Time    time.Time  `json:"time"`
	Type    RecordType `json:"type"`
	Actor   string     `json:"actor,omitempty"`   // the user or program that requested the run
	Request string     `json:"request,omitempty"` // the caller's request ID

	// Plan is set in plan records, and in a retry or resume record that changes the steps.
	Plan    *PlanRecord       `json:"plan,omitempty"`
	Step    string            `json:"step,omitempty"`    // in intent, withdrawal and result records
	Outcome lifecycle.Outcome `json:"outcome,omitempty"` // in result records
	// State is set in end records, and in a rollout's result record for a failed host.
	State   lifecycle.State `json:"state,omitempty"`
	Kind    lifecycle.Kind  `json:"kind,omitempty"`    // the kind of the error, if any
	Message string          `json:"message,omitempty"` // an error text, an operator's reason, or the step's message
	// Warning marks a step's result whose Message is from [lifecycle.SetStepWarning].
	Warning bool `json:"warning,omitempty"`
	// Data is the state that a successful step keeps in its result for later steps. Unlike Message,
	// Data is not for display.
	Data json.RawMessage `json:"data,omitempty"`
	// Causes is set in the records of a failure: see [Record.Err].
	Causes []Cause `json:"causes,omitempty"`

	// RepeatedCall marks a rollout's retry record if the job was reopened by a repeated request
	// rather than by an operator.
	RepeatedCall bool `json:"repeatedCall,omitempty"`
	// OldRequests, in retry and ending records, is the number of earlier cancellations, which are
	// ignored. In a rollout, it counts all earlier requests.
	OldRequests int `json:"oldRequests,omitempty"`
	// HostRev, in a rollout's intents, is the last Rev of the host's run so far.
	HostRev int64 `json:"hostRev,omitempty"`
	// HostRun, in a rollout's intents, is the ID of the host's run, unless that is its first run.
	HostRun string `json:"hostRun,omitempty"`
	// SuggestedLimit, in a rollout's wait and halt records, is the MaxUnavailable that would let a
	// host start.
	SuggestedLimit int `json:"suggestedLimit,omitempty"`
	// Packages, in a rollout's result record for a host, covers all of the host's attempts so far.
	Packages *Packages `json:"packages,omitempty"`
}

// PlanRecord is the stored form of a [lifecycle.Plan].
type PlanRecord struct {
	Kind    string          `json:"kind"`
	Target  string          `json:"target"`
	Args    json.RawMessage `json:"args,omitempty"`
	Facts   json.RawMessage `json:"facts,omitempty"`
	Steps   []StepRecord    `json:"steps"`
	Finally []StepRecord    `json:"finally,omitempty"`
	// ReadOnly marks a run that changes nothing and does not lock its target.
	ReadOnly bool `json:"readOnly,omitempty"`
	// Lock replaces Target in [Journal.Acquire]; see [PlanRecord.LeaseTarget].
	Lock string `json:"lock,omitempty"`
}

// LeaseTarget returns the name that the run's owner passes to [Journal.Acquire]. A read-only run
// has a lock name of its own, so that the run has a single owner and leaves Target unlocked. Its
// epochs cannot be compared with those of other runs.
func (p *PlanRecord) LeaseTarget() string { return cmp.Or(p.Lock, p.Target) }

// StepRecord is the stored form of a [lifecycle.Step].
type StepRecord struct {
	ID      string           `json:"id"`
	Summary string           `json:"summary"`
	Effect  lifecycle.Effect `json:"effect"`
	Help    string           `json:"help,omitempty"`
	Args    json.RawMessage  `json:"args,omitempty"`
	// Disrupts is also set for a step that commits.
	Disrupts bool `json:"disrupts,omitempty"`
}
