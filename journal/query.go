package journal

import (
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// JobKindPrefix is the prefix of the plan kind of a job's own run, such as "job/crus". The steps of
// that run are the job's hosts, and each host has a run of its own.
const JobKindPrefix = "job/"

// IsJob reports whether a plan kind belongs to a job's own run.
func IsJob(kind string) bool { return strings.HasPrefix(kind, JobKindPrefix) }

// JobOfRun returns the ID of the job to which a run on target would belong. A job's first run on a
// host has the ID JOB-HOST, and later ones JOB-HOST_2 and so on. A run outside a job can have an ID
// of the same form.
func JobOfRun(run, target string) (job string, ok bool) {
	if job, ok := strings.CutSuffix(run, "-"+target); ok {
		return job, true
	}
	if job, ok := strings.CutSuffix(strings.TrimRight(run, "0123456789"), "-"+target+"_"); ok {
		return job, true
	}
	return "", false
}

// Query selects runs for [Journal.Find]. A run must match every field that is set. The zero Query
// selects all runs.
type Query struct {
	// Target matches the plan's target, even for read-only runs.
	Target string
	// Kind matches the plan's kind. A Kind that ends in "/" is a prefix: [JobKindPrefix] selects
	// all jobs.
	Kind string
	// ExceptKinds lists kinds, separated by spaces, that the caller has no use for. With a Target,
	// it saves reading their runs. It is a hint: a journal may still return such runs.
	ExceptKinds string
	// Open selects the runs that have not ended.
	Open bool
	// Limit is the maximum number of results. Default: no limit. A negative Limit is
	// [lifecycle.Invalid].
	Limit int
	// After is the ID of the last run of the previous page. An unknown ID is [lifecycle.NotFound].
	After string
}

// Check returns an Invalid error for a query that [Journal.Find] must refuse.
func (q Query) Check() error {
	if q.Limit < 0 {
		return lifecycle.Invalid.Errorf("the limit %d is negative: use 0 for no limit", q.Limit)
	}
	if q.After != "" {
		return lifecycle.CheckRunID(q.After)
	}
	return nil
}

// Matches reports whether the run matches the query's Target, Kind, ExceptKinds and Open. A run
// whose plan cannot be read matches any target and kind.
func (q Query) Matches(h RunSummary) bool {
	if q.Open && h.State != lifecycle.StateOpen {
		return false
	}
	if h.Err != nil && h.Kind == "" {
		return true
	}
	if q.Target != "" && q.Target != h.Target {
		return false
	}
	return q.matchesKind(h.Kind)
}

func (q Query) matchesKind(kind string) bool {
	for unwanted := range strings.FieldsSeq(q.ExceptKinds) {
		if kind == unwanted {
			return false
		}
	}
	if isPrefix := q.Kind == "" || strings.HasSuffix(q.Kind, "/"); isPrefix {
		return strings.HasPrefix(kind, q.Kind)
	}
	return q.Kind == kind
}

// RunSummary is the summary of a run that [Journal.Find] returns.
type RunSummary struct {
	Run      string
	Target   string // from the first plan record
	Kind     string // from the first plan record
	ReadOnly bool   // the run changes nothing and does not lock its target
	Owner    string // the last owner of an open run, which may have died; empty when unknown
	State    lifecycle.State
	Epoch    int64     // epoch of the first record
	Rev      int64     // Rev of the last record
	Began    time.Time // time of the first record
	Ended    time.Time // zero while the run is open

	// Err is the error of [Journal.Records] for a run that is corrupt or has a newer format. Such a
	// run has [lifecycle.StateOpen], because it is not known to have ended. The other fields are
	// set as far as the records can be read.
	Err error `json:"-"`
}
