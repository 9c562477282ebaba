package journaltest

import (
	"bytes"
	"encoding/json"
	"errors"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

func (s *journalSuite) expectSignals(j journal.Journal, run string, want []journal.Request) {
	s.Helper()
	got, err := j.Signals(s.ctx, run)
	s.requireNoError(err)
	s.expectEqualJSON("requests", got, want)
}

func newPlanRecord(target string) journal.Record {
	return journal.Record{
		Type: journal.RecordPlan, Time: noon,
		Plan: &journal.PlanRecord{Kind: "test", Target: target, Args: json.RawMessage(`{"a":1}`)},
	}
}

func newEndRecord(state lifecycle.State) journal.Record {
	return journal.Record{Type: journal.RecordEnd, Time: noon, State: state}
}

// writeFinishedRun writes a complete run that begins with first.
func (s *journalSuite) writeFinishedRun(j journal.Journal, target, run string, first journal.Record) {
	s.Helper()
	lease := s.mustAcquire(j, target, run, alice)
	s.mustAppend(j, lease, first)
	s.mustAppend(j, lease, newEndRecord(lifecycle.StateDone))
	s.requireNoError(j.Release(s.ctx, lease))
}

func (s *journalSuite) mustAcquire(j journal.Journal, target, run, owner string) journal.Lease {
	s.Helper()
	lease, err := j.Acquire(s.ctx, target, run, owner)
	s.requireNoError(err)
	return lease
}

// mustAppend appends rec. CheckLease must accept the lease too.
func (s *journalSuite) mustAppend(j journal.Journal, lease journal.Lease, rec journal.Record) {
	s.Helper()
	s.requireNoError(j.CheckLease(s.ctx, lease))
	s.requireNoError(j.Append(s.ctx, lease, rec))
}

// expectAppendConflict expects both CheckLease and Append to reject the lease with a Conflict.
func (s *journalSuite) expectAppendConflict(j journal.Journal, lease journal.Lease, rec journal.Record) {
	s.Helper()
	s.expectErrorKind(j.CheckLease(s.ctx, lease), lifecycle.Conflict)
	s.expectErrorKind(j.Append(s.ctx, lease, rec), lifecycle.Conflict)
}

func (s *journalSuite) mustReadRecords(j journal.Journal, run string) []journal.Record {
	s.Helper()
	recs, err := j.Records(s.ctx, run)
	s.requireNoError(err)
	return recs
}

func (s *journalSuite) requireNoError(err error) {
	s.Helper()
	if err != nil {
		s.Fatalf("unexpected error: %v", err)
	}
}

// expectErrorKind expects a one-line *Error of the given kind.
func (s *journalSuite) expectErrorKind(err error, want lifecycle.Kind) {
	s.Helper()
	var e *lifecycle.Error
	switch {
	case err == nil:
		s.Errorf("no error, want %q", want)
	case lifecycle.KindOf(err) != want:
		s.Errorf("error of kind %q, want %q: %v", lifecycle.KindOf(err), want, err)
	case !errors.As(err, &e) || strings.Contains(err.Error(), "\n"):
		s.Errorf("not an *Error of one line: %q", err.Error())
	}
}

func (s *journalSuite) expectLockedBy(err error, want lifecycle.LockedError) {
	s.Helper()
	s.expectErrorKind(err, lifecycle.Conflict)
	var held *lifecycle.LockedError
	if !errors.As(err, &held) {
		s.Fatalf("no *LockedError in %v", err)
	}
	s.expectEqualJSON("holder", *held, want)
}

// expectEqualJSON compares values as JSON, which is the form that a journal stores.
func (s *journalSuite) expectEqualJSON(what string, got, want any) {
	s.Helper()
	gotJSON, err := json.Marshal(got)
	s.requireNoError(err)
	wantJSON, err := json.Marshal(want)
	s.requireNoError(err)

	isEmpty := func(text []byte) bool { return string(text) == "null" || string(text) == "[]" }
	if isEmpty(gotJSON) && isEmpty(wantJSON) {
		return
	}
	if !bytes.Equal(gotJSON, wantJSON) {
		s.Errorf("%s: got %s, want %s", what, gotJSON, wantJSON)
	}
}
