package scheduler

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/internal/migrate"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
)

// Job is the stored request from which package job restores a rollout, in any process.
type Job struct {
	Kind      string            `json:"kind,omitempty"`
	Operation string            `json:"operation,omitempty"` // for display; default: Kind
	Args      json.RawMessage   `json:"args,omitempty"`      // the spec
	Digest    string            `json:"digest,omitempty"`    // digest of the spec before it was normalized
	Facts     json.RawMessage   `json:"facts,omitempty"`     // read from the cluster when the job was submitted
	Labels    map[string]string `json:"labels,omitempty"`
	Claims    []string          `json:"claims,omitempty"`
	// IgnoresOpenRuns admits the job even if one of its unclaimed hosts has an open run.
	IgnoresOpenRuns bool `json:"ignoresOpenRuns,omitempty"`
	// DefersClaimedHosts applies the admission rule to each host at its turn, not to the job.
	DefersClaimedHosts bool `json:"defersClaimedHosts,omitempty"`
}

// Status is the recorded state of a rollout. Its Steps are the hosts.
type Status struct {
	journal.Status
	Job      Job
	FirstJob Job    // as submitted, before any replacement
	Request  string // ID of the request that began the rollout
	Policy   rollout.Policy
	Hosts    State

	rev      int // number of records
	requests int // number of requests
}

// Load returns the state of a rollout, from its records and requests. Disruptions and the result of
// Health are missing, because only the owner knows them. An unknown rollout, and a deleted one
// that has ended, are [lifecycle.NotFound]. A run that is not a rollout is [lifecycle.Invalid].
func Load(ctx context.Context, j journal.Journal, id string) (Status, error) {
	s, err := loadStatus(ctx, j, id)
	return s, lifecycle.Wrap(err, "")
}

// checkNotDeleted returns an error if the rollout was deleted.
func checkNotDeleted(id string, requests []journal.Request) error {
	if slices.ContainsFunc(requests, func(r journal.Request) bool { return r.Action == ActionDelete }) {
		return lifecycle.NotFound.Errorf("job %s was deleted", id)
	}
	return nil
}

func loadStatus(ctx context.Context, j journal.Journal, id string) (Status, error) {
	records, err := j.Records(ctx, id)
	if errors.Is(err, lifecycle.NotFound) {
		return Status{}, lifecycle.NotFound.Errorf("there is no job %s", id)
	}
	if err != nil {
		return Status{}, err
	}
	requests, err := engine.Signals(ctx, j, id)
	if err != nil {
		return Status{}, err
	}

	s, err := statusFromRecords(records, requests)
	if err != nil {
		return s, err
	}
	if s.State == lifecycle.StateOpen { // a deleted job stays visible until it has ended
		return s, nil
	}
	return s, checkNotDeleted(id, requests)
}

func statusFromRecords(records []journal.Record, requests []journal.Request) (Status, error) {
	args, err := decodePlanArgs(records)
	if err != nil {
		return Status{}, err
	}
	first := args
	if slices.ContainsFunc(records[1:], func(r journal.Record) bool { return r.Plan != nil }) {
		if first, err = decodePlanArgs(records[:1]); err != nil {
			return Status{}, err
		}
	}

	s := Status{
		Status: journal.StatusOf(records), Job: args.Job, Request: records[0].Request, Policy: args.Policy,
		Hosts: args.initialState(), rev: len(records), requests: len(requests), FirstJob: first.Job,
	}
	s.Hosts.replayRecords(records)

	index := s.Hosts.indexByHost()
	hasSkippedFailure := false
	for i, req := range requests {
		isObsolete := expiresAtRetry(req) && i < countRequestsBeforeRetry(records)
		if isObsolete || s.Hosts.consumeRecordedSkip(req, index) {
			continue
		}
		s.Hosts.applyControlRequest(req, index)
		// The skip is shown at once, although only the next owner records it.
		if host, ok := findHostToSkip(req, index); ok && s.Hosts.Hosts[host].canSkip() {
			skip := journal.Record{Outcome: lifecycle.OutcomeSkipped, Message: "skipped " + formatActorAndReason(req)}
			hasSkippedFailure = hasSkippedFailure || s.Hosts.Hosts[host].Outcome == lifecycle.OutcomeFailed
			s.Hosts.Hosts[host].markEnded(skip, req.Time)
		}
	}
	if hasSkippedFailure && s.State == lifecycle.StateFailed { // the recorded message counts it as failed
		s.Message = s.Hosts.formatSummary()
	}
	return s, nil
}

func decodePlanArgs(records []journal.Record) (planArgs, error) {
	var args planArgs
	plan := records[0].Plan
	for _, rec := range records { // Reopen may have changed the plan
		plan = cmp.Or(rec.Plan, plan)
	}
	if plan == nil || !journal.IsJob(plan.Kind) {
		return args, lifecycle.Invalid.Errorf("run %s is not a rollout: use another ID", records[0].Run)
	}

	if err := json.Unmarshal(plan.Args, &args); err != nil {
		return args, lifecycle.Internal.Errorf("the policy of rollout %s is damaged: %w",
			records[0].Run, err)
	}
	if len(args.Groups) > 0 && len(args.Groups) != len(args.Hosts) {
		return args, lifecycle.Internal.Errorf("the record of rollout %s is damaged: %d hosts, %d groups",
			records[0].Run, len(args.Hosts), len(args.Groups))
	}

	args.Job.Args = migrate.Spec(args.Job.Kind, args.Job.Args)
	return args, nil
}

func (s *State) indexByHost() map[string]int {
	index := make(map[string]int, len(s.Hosts))
	for i := range s.Hosts {
		index[s.Hosts[i].Host] = i
	}
	return index
}

// setDisruptions stores the hosts that are out of service. A duplicate counts once.
func (s *State) setDisruptions(out []lifecycle.Disruption, index map[string]int) {
	for i := range s.Hosts {
		s.Hosts[i].Disruption = nil
	}
	s.OtherDisruptions = nil

	others := map[string]bool{}
	for k := range out {
		o := &out[k]
		i, ours := index[o.Host]
		switch {
		case !ours && !others[o.Host]:
			others[o.Host] = true
			s.OtherDisruptions = append(s.OtherDisruptions, *o)
		case ours && !isTakenOut(s.Hosts[i].Disruption):
			s.Hosts[i].Disruption = o
		}
	}
}

func (s *State) hasWaitingHost() bool {
	for i := range s.Hosts {
		if s.Hosts[i].isWaiting() {
			return true
		}
	}
	return false
}

// replayRecords restores the state from the records.
func (s *State) replayRecords(records []journal.Record) {
	index := s.indexByHost()
	for _, rec := range records {
		i, ok := index[rec.Step]
		switch {
		case rec.Type == journal.RecordRetry:
			s.resetDeferredHosts()
			s.resetFailedHosts()
			s.isRepeatedCall = rec.RepeatedCall
		case isPassedHealthGate(rec):
			s.endSoaks()
		case rec.Type == journal.RecordResult && rec.Step == "":
			s.Halted = rec.Message
			s.SuggestedLimit = rec.SuggestedLimit
		case rec.Type == journal.RecordResume, rec.Type == journal.RecordEnd:
			s.WasOwned = rec.Type == journal.RecordResume
			s.clearBlockers()
		case rec.Type == journal.RecordWait && rec.Step == "":
			s.Blocker = BlockReason{Detail: rec.Message, SuggestedLimit: rec.SuggestedLimit}
		case !ok: // the record is about no host
		case rec.Type == journal.RecordWait:
			s.Hosts[i].applyWait(rec)
		case rec.Type == journal.RecordIntent:
			s.Hosts[i].markStarted(rec, rec.Time)
			s.LastStarted = i + 1
		case rec.Type == journal.RecordResult:
			s.Hosts[i].markEnded(rec, rec.Time)
			if rec.Outcome == lifecycle.OutcomeSkipped && rec.Kind == "" { // a refusal has a kind
				s.Hosts[i].skips++
			}
		}
	}
}

// MayHaveChanged returns false if no attempt has changed a host.
func (s *State) MayHaveChanged() bool {
	return slices.ContainsFunc(s.Hosts, func(h HostState) bool { return h.MayBeChanged || h.isRunning() })
}

// KindOfFailure returns the kind of the rollout's error, given the kind of its cause.
func (s *State) KindOfFailure(cause lifecycle.Kind) lifecycle.Kind {
	needsAttention := func(h HostState) bool { return NeedsAttention(h.State, h.Err()) }
	switch {
	case cause == lifecycle.Precondition && s.MayHaveChanged(),
		cause.Temporary() && slices.ContainsFunc(s.Hosts, needsAttention):
		return lifecycle.Incomplete
	}
	return cause
}

// NeedsAttention reports whether an operator must check a host that has ended in this state, with
// this error. Such an error is never temporary.
func NeedsAttention(state lifecycle.State, err error) bool {
	return state == lifecycle.StateNeedsAttention || state == lifecycle.StateUnknown ||
		errors.Is(err, lifecycle.ErrNeedsAttention)
}

// resetFailedHosts resets the hosts that failed or were not run, so that they start again.
func (s *State) resetFailedHosts() {
	s.Halted = ""
	s.SuggestedLimit = 0
	for i := range s.Hosts {
		if h := &s.Hosts[i]; h.Outcome == lifecycle.OutcomeFailed || h.isRequiredButSkipped() {
			h.reset()
		}
	}
}

// reset lets a host that has ended wait for its next attempt.
func (h *HostState) reset() {
	*h = HostState{
		Host:            h.Host,
		Group:           h.Group,
		Attempts:        h.Attempts,
		Run:             h.Run,
		EarlierRuns:     h.EarlierRuns,
		Rebooted:        h.Rebooted,
		Packages:        h.Packages,
		skips:           h.skips,
		MayBeChanged:    h.MayBeChanged,
		isUnfinished:    h.isUnfinished,
		wasOvertaken:    h.wasOvertaken,
		needsNewRun:     h.isDeferred() || h.Outcome == lifecycle.OutcomeDone,
		hasFailedBefore: h.Outcome == lifecycle.OutcomeFailed && h.Kind != lifecycle.Canceled,
	}
}

// describeSkippedRequiredHosts names the required hosts that were refused or skipped, with the
// reasons, or returns "".
func (s *State) describeSkippedRequiredHosts() string {
	var hosts nameList
	for i := range s.Hosts {
		if h := &s.Hosts[i]; h.isRequiredButSkipped() {
			hosts.addName(h.Host + " was left out: " + h.Message)
		}
	}
	return hosts.String()
}

// findHostToSkip returns the index of the host that a request asks to skip.
func findHostToSkip(req journal.Request, index map[string]int) (int, bool) {
	host, isSkip := strings.CutPrefix(req.Action, ActionSkip+" ")
	i, known := index[host]
	return i, isSkip && known
}

// consumeRecordedSkip pairs a request with a recorded skip and reports whether there was one. Such
// a request must not skip a required host again after a retry.
func (s *State) consumeRecordedSkip(req journal.Request, index map[string]int) bool {
	i, ok := findHostToSkip(req, index)
	if !ok || s.Hosts[i].skips == 0 {
		return false
	}
	s.Hosts[i].skips--
	return true
}

// countRequestsBeforeRetry returns the number of requests before the last retry.
func countRequestsBeforeRetry(records []journal.Record) int {
	for _, rec := range slices.Backward(records) {
		if rec.Type == journal.RecordRetry {
			return rec.OldRequests
		}
	}
	return 0
}

// clampFutureTimes sets every time after now to now, because the clock was set back. Waits then
// start again.
func (s *State) clampFutureTimes(now time.Time) {
	limit := func(t *time.Time) {
		if t.After(now) {
			*t = now
		}
	}
	for i := range s.Hosts {
		h := &s.Hosts[i]
		limit(&h.Started)
		limit(&h.Ended)
	}
	limit(&s.GateSince)
	limit(&s.BlockedSince)
}

// updateDeadlineTimers records the beginning of the waits that have a deadline.
func (s *State) updateDeadlineTimers(d Decision, now time.Time) {
	since := func(t *time.Time, on bool) {
		if !on {
			*t = time.Time{}
		} else if t.IsZero() {
			*t = now
		}
	}
	since(&s.BlockedSince, d.Blocked)
	since(&s.GateSince, d.CheckHealth)
}

// applyControlRequest applies a request to the state and reports whether the state changed. Hosts
// that have started cannot be held, and can be skipped only after a failure.
func (s *State) applyControlRequest(req journal.Request, index map[string]int) bool {
	action, host, _ := strings.Cut(req.Action, " ")
	i, known := index[host]
	waits := known && s.Hosts[i].isWaiting()

	switch {
	case action == ActionPause && host == "":
		s.Paused = formatActorAndReason(req)
	case action == ActionStop && host == "":
		s.Paused = formatActorAndReason(req)
		s.Stopped = true
	case action == ActionResume && host == "":
		s.Paused = ""
		s.Stopped = false
	case req.Action == ActionDefer:
		s.RestDeferred = formatActorAndReason(req)
	case isCancelRequest(req):
		s.Canceled = formatActorAndReason(req)
	case action == ActionHold && waits:
		s.Hosts[i].Held = formatActorAndReason(req)
	case action == ActionUnhold && known:
		s.Hosts[i].Held = ""
	case action == ActionSkip && known && s.Hosts[i].canSkip():
		// the caller records the skip
	case action == ActionSkip && known && s.Hosts[i].Outcome == lifecycle.OutcomeSkipped:
		// the skip is recorded already
	default:
		return false
	}
	return true
}

// CheckNotStopped returns a [lifecycle.Canceled] error if no process may run the rollout: see
// [Control.Stop].
func (s *State) CheckNotStopped() error {
	if s.Stopped && s.Canceled == "" {
		return lifecycle.Canceled.Errorf("paused %s", s.Paused)
	}
	return nil
}

// expiresAtRetry reports whether a request no longer applies once the rollout is reopened.
func expiresAtRetry(req journal.Request) bool {
	return isCancelRequest(req) || req.Action == ActionDefer
}

// isCancelRequest reports whether a request ends the rollout.
func isCancelRequest(req journal.Request) bool {
	return req.Action == journal.ActionCancel || req.Action == ActionDelete
}

// formatActorAndReason returns the actor and the reason of a request: "by ops: the DIMM is being
// replaced".
func formatActorAndReason(req journal.Request) string {
	text := "by " + cmp.Or(req.Actor, "somebody")
	if req.Reason != "" {
		text += ": " + req.Reason
	}
	return text
}
