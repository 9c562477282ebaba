package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// ActionCancel is the [Request] that ends a run at its next safe point.
const ActionCancel = "cancel"

// Cancel ends an open run: its Finally steps run, and its state becomes [StateCanceled].
//
// If another process drives the run, Cancel returns nil once the request is durable, and the run ends at its next safe point. If no process drives the run, Cancel ends the run itself.
//
// If another run has locked the target, the error is a [Conflict] with a [LockedError]. If the planner cannot restore the run's steps, the run stays [StateOpen]. In both cases the request stays recorded, and ends the run at the next [Resume].
func Cancel(ctx context.Context, id string, planner Planner, because string, opts ...Option) error {
	const op = "lifecycle.Cancel"
	c := NewConfig(opts...)
	status, err := StatusOf(ctx, c.Journal, id)
	if err != nil {
		return Wrap(err, op, "")
	}
	if status.State != Open {
		return Errorf(Precondition, op, status.Target, "run %s has ended %s", id, status.State)
	}
	if err := c.Journal.Signal(ctx, id, Request{Action: ActionCancel, Actor: c.Actor, Because: because, Time: c.Now().UTC()}); err != nil {
		return Wrap(err, op, status.Target)
	}
	err = Resume(ctx, id, planner, opts...)
	var held *LockedError
	switch {
	case errors.As(err, &held) && held.Run == id, StateOf(err) == CanceledBy:
		return nil
	case err == nil:
		return Errorf(Precondition, op, status.Target, "run %s was done before it could be canceled", id)
	case StateOf(err) == "": // the run was not continued here
		now, unread := StatusOf(ctx, c.Journal, id)
		switch {
		case unread == nil && now.State == CanceledBy: // its driver has just ended it
			return nil
		case unread == nil && now.State != Open:
			return Errorf(Precondition, op, now.Target, "run %s has ended %s", id, now.State)
		}
		recorded := fmt.Errorf("the cancellation is recorded, and takes effect when the run is resumed by a program that has its steps: %w", err)
		return Errorf(KindOf(err), op, status.Target, "%w", &StateError{id, Open, recorded})
	}
	return err
}

// Signals returns the requests that were sent to a run, oldest first. Temporary failures of the journal are retried for 10 seconds.
func Signals(ctx context.Context, j Journal, run string) (requests []Request, err error) {
	err = readJournalWithRetry(ctx, func(ctx context.Context) (err error) {
		requests, err = j.Signals(ctx, run)
		return err
	})
	return requests, err
}

// readJournalWithRetry retries temporary failures for 10 seconds, because a run that stops keeps its target locked.
func readJournalWithRetry(ctx context.Context, read func(context.Context) error) error {
	return Wait(ctx, "the journal", time.Second, 10*time.Second, func(ctx context.Context) (bool, string, error) {
		err := read(ctx)
		return err == nil, "", err
	})
}

// Status is the state of a run and its steps, computed from the run's records.
type Status struct {
	Run     string       `json:"run"`
	Kind    string       `json:"kind"`
	Target  string       `json:"target"`
	State   State        `json:"state"`
	Actor   string       `json:"actor,omitempty"`
	Began   time.Time    `json:"began"`
	Last    time.Time    `json:"last"` // time of the last record
	Epoch   int64        `json:"epoch"`
	Message string       `json:"message,omitempty"` // why the run ended
	Steps   []StepStatus `json:"steps"`
	// ReadOnly marks a run that changes nothing and does not lock its target.
	ReadOnly bool `json:"readOnly,omitempty"`
}

// StepStatus is the state of one step of a run.
type StepStatus struct {
	StepRecord
	Begun   bool      `json:"begun,omitempty"` // the step has an intent record but no result, so its effect may or may not have happened
	Outcome Outcome   `json:"outcome,omitempty"`
	Message string    `json:"message,omitempty"`
	Time    time.Time `json:"time,omitzero"` // time of the step's last record
}

// StatusOf returns the state of a run. An unknown run is [NotFound].
func StatusOf(ctx context.Context, j Journal, id string) (Status, error) {
	records, err := j.Records(ctx, id)
	if err != nil {
		return Status{}, err
	}
	return Summarize(records), nil
}

// Summarize returns the state of a run, computed from its records alone.
func Summarize(records []Record) Status {
	s := Status{State: Open}
	index, steps := map[string]int{}, 0
	for _, r := range records {
		s.Last, s.Epoch = r.Time, max(s.Epoch, r.Epoch)
		if r.Plan != nil {
			if s.Run == "" {
				s.Run, s.Kind, s.Target, s.Actor, s.Began = r.Run, r.Plan.Kind, r.Plan.Target, r.Actor, r.Time
				s.ReadOnly = r.Plan.ReadOnly
			}
			before := map[string]StepStatus{} // the plan of a rollout can change
			for _, step := range s.Steps {
				before[step.ID] = step
			}
			clear(index)
			s.Steps, steps = nil, len(r.Plan.Steps)
			for _, step := range slices.Concat(r.Plan.Steps, r.Plan.Finally) {
				status := before[step.ID]
				status.StepRecord = step
				index[step.ID] = len(s.Steps)
				s.Steps = append(s.Steps, status)
			}
		}
		switch r.Type {
		case RecordIntent, RecordResult:
			if i, ok := index[r.Step]; ok {
				step := &s.Steps[i]
				step.Time, step.Outcome, step.Message = r.Time, r.Outcome, r.Message
				step.Begun = r.Type == RecordIntent
			}
		case RecordEnd:
			s.State, s.Message = r.State, r.Message
		case RecordRetry:
			s.State, s.Message = Open, ""
			for i := range s.Steps {
				if step := &s.Steps[i]; step.Outcome == OutcomeFailed || i >= steps {
					*step = StepStatus{StepRecord: step.StepRecord}
				}
			}
		}
	}
	return s
}
