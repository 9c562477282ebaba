package lifecycle

import (
	"cmp"
	"context"
	"encoding/json"
	"time"
)

// JournalVersion is the format of the records that this version writes. A record in a newer format is refused.
const JournalVersion = 1

// Journal keeps the records of runs, and tells which run drives a target. The records are the audit log, the state from which a
// run resumes, and the source of [StatusOf].
//
// Implementations are safe for concurrent use, and pass journaltest.Run.
type Journal interface {
	// Acquire makes owner the one driver of target, on behalf of run, with an epoch higher than any that the target had before.
	// While somebody else drives the target, or another run of the target is unfinished, the error is a Conflict with a [LockedError] in
	// its chain, which names that run. A refused attempt never causes the refusal of another attempt. An implementation that
	// cannot tell in time who drives the target returns Unavailable.
	Acquire(ctx context.Context, target, run, owner string) (Lease, error)
	// Append makes rec durable as the next record of the lease's run, and fills in Version, Run, Rev and Epoch. When the lease
	// was superseded, the error is a Conflict and nothing was written. An error of kind Unknown means that the record may have
	// been written; after any other error the record does not exist.
	Append(ctx context.Context, lease Lease, rec Record) error
	// Release gives the target up. A lease that was superseded is no error.
	Release(ctx context.Context, lease Lease) error
	// Records returns the records of run in the order of writing, or NotFound. Damage is an error that names the place.
	Records(ctx context.Context, run string) ([]Record, error)
	// Holds returns nil only if Append would accept the lease now. A lease that was released, has
	// expired or was superseded is a Conflict. Holds reads no records.
	Holds(ctx context.Context, lease Lease) error

	// Find returns the runs that match q, newest first: by the time of the first record, and then by
	// ID. For a Target, the runs that locked it are ordered by epoch instead, because clocks can be
	// wrong. Find sees every Append that has returned, so it must not answer from a cache. A damaged
	// run is no error of Find, and is not left out: see [Head.Err].
	Find(ctx context.Context, q Query) ([]Head, error)
	// Remove removes an ended run and its requests, which frees its ID. A run that is driven, or has
	// changed since Find returned h, is a Conflict. An open run is Precondition. See [Prune].
	Remove(ctx context.Context, h Head) error

	// Signal records a request to the driver of run durably, such as to cancel, and needs no lease.
	// An unknown run is NotFound. The driver reads requests between steps, and at each [SafePoint].
	Signal(ctx context.Context, run string, req Request) error
	// Signals returns the requests to run, oldest first.
	Signals(ctx context.Context, run string) ([]Request, error)

	// Wait returns when run has a new record or request. For the run "", Wait returns when a run has
	// opened or lost its driver. seen is the result of the previous call, or 0 at first, and has no
	// other meaning. Wait may return early, so callers read the journal again after each call.
	Wait(ctx context.Context, run string, seen int64) (now int64, err error)
}

// JournalOutageError is in the chain of an error of a journal that does not answer for now. A step
// or a planning that fails with a JournalOutageError says nothing about its target: the run stays
// open, and a rollout tries the host again.
type JournalOutageError struct{ Err error }

// Error tells why the journal does not answer.
func (e *JournalOutageError) Error() string { return "the journal does not answer: " + e.Err.Error() }

// Lease is the right to drive one target for one run.
type Lease struct {
	Target string
	Run    string
	Owner  string
	Epoch  int64 // grows with each Acquire of the target; 1 is the first
}

// Request asks the driver of a run to do something.
type Request struct {
	Action  string    `json:"action"` // "cancel"
	Actor   string    `json:"actor"`
	Because string    `json:"because,omitempty"`
	Time    time.Time `json:"time"`
}

// RecordType is the kind of a record.
type RecordType string

// The types, in the order in which a run writes them.
const (
	RecordPlan   RecordType = "plan"   // the first record: what will be done, and the facts it is made from
	RecordResume RecordType = "resume" // another driver took the run up
	RecordIntent RecordType = "intent" // the step's effect is about to happen; a Read step has no intent
	RecordResult RecordType = "result" // the step succeeded, was found in place, or failed
	RecordEnding RecordType = "ending" // the run ends early, for the reason in Message: only its Finally steps follow
	RecordEnd    RecordType = "end"    // the run's state: the last record, unless the run is tried again
	RecordRetry  RecordType = "retry"  // the run is open again, and continues at the step that failed
)

// Record is one durable fact about a run.
type Record struct {
	Version int        `json:"v"`
	Run     string     `json:"run"`
	Rev     int64      `json:"rev"`   // 1 is the first record of the run
	Epoch   int64      `json:"epoch"` // of the driver that wrote it
	Time    time.Time  `json:"time"`
	Type    RecordType `json:"type"`
	Actor   string     `json:"actor,omitempty"`   // on whose behalf
	Request string     `json:"request,omitempty"` // the caller's request ID

	Plan    *PlanRecord `json:"plan,omitempty"`    // of a plan; of the retry of a rollout that is changed
	Step    string      `json:"step,omitempty"`    // of an intent and a result
	Outcome Outcome     `json:"outcome,omitempty"` // of a result
	State   State       `json:"state,omitempty"`   // of an end; of a rollout's failed host
	Kind    Kind        `json:"kind,omitempty"`    // of the error, where there is one
	Message string      `json:"message,omitempty"` // the error's text, a person's reason, or a Remark
	Asked   int         `json:"asked,omitempty"`   // of a retry: number of older requests, which are ignored
	HostRev int64       `json:"hostRev,omitempty"` // of a rollout's intent: the last record of the host's run until then
	HostRun string      `json:"hostRun,omitempty"` // of a rollout's intent: the host's run, unless it is the first
}

// PlanRecord is a plan as the journal keeps it.
type PlanRecord struct {
	Kind    string          `json:"kind"`
	Target  string          `json:"target"`
	Args    json.RawMessage `json:"args,omitempty"`
	Facts   json.RawMessage `json:"facts,omitempty"`
	Steps   []StepRecord    `json:"steps"`
	Finally []StepRecord    `json:"finally,omitempty"`
	// ReadOnly marks a run that changes no node, and keeps no other run from one.
	ReadOnly bool `json:"readOnly,omitempty"`
	// Lock replaces Target in [Journal.Acquire]; see [PlanRecord.LeaseTarget].
	Lock string `json:"lock,omitempty"`
}

// LeaseTarget returns the name that the run's driver acquires. The run of a plan that only reads
// has a name of its own, so that it has one driver and leaves Target free. Its epochs cannot be
// compared with those of other runs.
func (p *PlanRecord) LeaseTarget() string { return cmp.Or(p.Lock, p.Target) }

// StepRecord is a step as the journal keeps it.
type StepRecord struct {
	ID      string          `json:"id"`
	Summary string          `json:"summary"`
	Effect  Effect          `json:"effect"`
	Help    string          `json:"help,omitempty"`
	Args    json.RawMessage `json:"args,omitempty"`
}

// Outcome is how a step ended.
type Outcome string

// The outcomes.
const (
	OutcomeDone    Outcome = "done"    // Do ran and succeeded
	OutcomeFound   Outcome = "found"   // the effect was in place already
	OutcomeSkipped Outcome = "skipped" // a person decided to go on without the step
	OutcomeFailed  Outcome = "failed"
)

// State is the state of a run.
type State string

// The states of a run. All but Open are terminal.
const (
	Open       State = "open"        // being driven, or stopped at a point from which it can be resumed
	Done       State = "done"        // every step is done
	Refused    State = "refused"     // a precondition did not hold, and nothing had been changed
	Failed     State = "failed"      // a step failed after something had been changed
	CanceledBy State = "canceled"    // somebody asked to cancel
	Undecided  State = "unknown"     // an effect may or may not have happened, and checking did not tell
	NeedsHuman State = "needs-human" // something was left that only a person can put right
)
