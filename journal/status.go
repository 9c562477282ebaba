package journal

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/internal/stepid"
)

// Status is the state of a run and its steps, computed from the run's records.
type Status struct {
	Run     string          `json:"run"`
	Kind    string          `json:"kind"`
	Target  string          `json:"target"`
	State   lifecycle.State `json:"state"`
	Actor   string          `json:"actor,omitempty"`
	Began   time.Time       `json:"began"`
	Updated time.Time       `json:"updated"` // time of the last record, apart from waits
	Epoch   int64           `json:"epoch"`
	Message string          `json:"message,omitempty"` // why the run ended
	Steps   []StepStatus    `json:"steps"`
	// Step is the run's progress, from 1 to len(Steps): the first step that has not succeeded, or
	// the last step of a run that is done. Finally steps after a failure do not count.
	Step int `json:"step,omitempty"`
	// ReadOnly marks a run that changes nothing and does not lock its target.
	ReadOnly bool `json:"readOnly,omitempty"`
}

// StepStatus is the state of one step of a run.
type StepStatus struct {
	ID      string           `json:"id"`
	Summary string           `json:"summary"`
	Effect  lifecycle.Effect `json:"effect"`
	Help    string           `json:"help,omitempty"`
	// Phase is the title of the part of the run that the step belongs to, such as "Drain". Show
	// consecutive steps with the same Phase as one. The titles are for display, and may change.
	Phase string `json:"phase,omitempty"`
	// Disrupts marks a step after which the target is not intact: see [lifecycle.Step.Disrupts].
	Disrupts bool `json:"disrupts,omitempty"`
	// Begun marks a step with an intent but no result, whose effect may or may not have happened.
	Begun   bool              `json:"begun,omitempty"`
	Outcome lifecycle.Outcome `json:"outcome,omitempty"`
	Message string            `json:"message,omitempty"`
	Time    time.Time         `json:"time,omitzero"` // time of the step's last record
	// Running marks the step that an open run has reached, even if no process is executing the run.
	Running bool `json:"running,omitempty"`
	// Blocker is what the running step is waiting for, and why: see [lifecycle.NotifyWaiting]. The
	// text is out of date if the run has no owner.
	Blocker string `json:"blocker,omitempty"`
	// Warning marks a step that has succeeded, but whose Message is from
	// [lifecycle.SetStepWarning].
	Warning bool `json:"warning,omitempty"`
	// Data is the [Record].Data of the step's result.
	Data json.RawMessage `json:"-"`
}

// Label returns the step's state for display: "running", "warning", "begun" if the run has ended
// without the step's result, and otherwise the Outcome.
func (s StepStatus) Label() string {
	switch {
	case s.Running:
		return "running"
	case s.Begun:
		return "begun"
	case s.Warning:
		return "warning"
	}
	return string(s.Outcome)
}

// ReadStatus returns the state of a run. An unknown run is [lifecycle.NotFound].
func ReadStatus(ctx context.Context, j Journal, id string) (Status, error) {
	if j == nil {
		return Status{}, errNilJournal()
	}

	records, err := j.Records(ctx, id)
	if err != nil {
		return Status{}, err
	}
	return StatusOf(records), nil
}

// StatusOf returns the state of a run, computed from its records alone.
func StatusOf(records []Record) Status {
	s := Status{State: lifecycle.StateOpen}
	var (
		index        map[string]int // position in s.Steps, by step ID
		firstFinally int            // the index of the first Finally step
		next         int            // the index from which steps may still run
		request      json.RawMessage
	)

	for _, r := range records {
		if r.Type == RecordWait {
			continue
		}

		s.Updated = r.Time
		s.Epoch = max(s.Epoch, r.Epoch)
		if r.Plan != nil {
			index = s.applyPlan(r)
			firstFinally = len(r.Plan.Steps)
			request = r.Plan.Args
		}

		switch r.Type {
		case RecordIntent, RecordResult, RecordWithdrawal:
			if i, ok := index[r.Step]; ok {
				s.Steps[i] = s.Steps[i].withRecord(r)
			}
		case RecordEnding: // only the Finally steps follow
			next = firstFinally
		case RecordEnd:
			s.State, s.Message = r.State, r.Message
		case RecordRetry:
			s.reopen(firstFinally)
			next = 0
		}
	}

	s.markProgress(min(next, len(s.Steps)), findBlocker(records))
	s.setPhases(stepid.NewPhaser(request))
	return s
}

// setPhases sets each step's Phase. A step that a failure has left out keeps its planned phase.
func (s *Status) setPhases(phaser stepid.Phaser) {
	hasFailed := false
	for i, step := range s.Steps {
		s.Steps[i].Phase = phaser.Next(step.ID, step.Summary, hasFailed && step.Label() != "").Title
		hasFailed = hasFailed || step.Outcome == lifecycle.OutcomeFailed
	}
}

// applyPlan replaces the steps with those of the record's plan, and returns their indexes by ID.
// The plan of a rollout can change, so steps that were already listed keep their progress.
func (s *Status) applyPlan(r Record) map[string]int {
	if s.Run == "" {
		s.Run = r.Run
		s.Kind = r.Plan.Kind
		s.Target = r.Plan.Target
		s.ReadOnly = r.Plan.ReadOnly
		s.Actor = r.Actor
		s.Began = r.Time
	}

	previous := map[string]StepStatus{}
	for _, step := range s.Steps {
		previous[step.ID] = step
	}

	s.Steps = nil
	index := map[string]int{}
	for _, step := range slices.Concat(r.Plan.Steps, r.Plan.Finally) {
		status := previous[step.ID]
		status.ID = step.ID
		status.Summary = step.Summary
		status.Effect = step.Effect
		status.Help = step.Help
		status.Disrupts = step.Disrupts
		index[step.ID] = len(s.Steps)
		s.Steps = append(s.Steps, status)
	}
	return index
}

// withRecord returns the step's state after an intent, result or withdrawal record.
func (s StepStatus) withRecord(r Record) StepStatus {
	s.Time = r.Time
	s.Begun = r.Type == RecordIntent
	s.Outcome = r.Outcome
	s.Message = r.Message
	s.Warning = r.Warning
	s.Data = r.Data
	return s
}

// reopen opens the run for a retry, and resets the failed steps and the Finally steps.
func (s *Status) reopen(firstFinally int) {
	s.State, s.Message = lifecycle.StateOpen, ""
	for i, step := range s.Steps {
		if step.Outcome == lifecycle.OutcomeFailed || i >= firstFinally {
			s.Steps[i] = StepStatus{
				ID: step.ID, Summary: step.Summary, Effect: step.Effect, Help: step.Help, Disrupts: step.Disrupts,
			}
		}
	}
}

// findBlocker returns the text of the last wait, unless its step or its owner has ended since.
func findBlocker(records []Record) string {
	for _, r := range slices.Backward(records) {
		if r.Type == RecordWait {
			return r.Message
		}
		if r.Type != RecordIntent {
			break
		}
	}
	return ""
}

// LastRecord returns the last intent or result record of another step of the current run. Finally
// steps use LastRecord to find out how far the run got. The Record is zero if the step has no
// records, and outside a run.
func LastRecord(ctx context.Context, step string) Record {
	executor, ok := ctx.Value(runenv.ExecutorKey{}).(interface{ LastRecord(step string) Record })
	if !ok {
		return Record{}
	}
	return executor.LastRecord(step)
}

// markProgress sets Step, and marks the running step, which is not before the index next.
func (s *Status) markProgress(next int, blocker string) {
	s.Step = 1 + slices.IndexFunc(s.Steps, func(step StepStatus) bool {
		return step.Outcome == "" || step.Outcome == lifecycle.OutcomeFailed
	})
	if s.Step == 0 || s.State == lifecycle.StateDone {
		s.Step = len(s.Steps)
	}

	at := slices.IndexFunc(s.Steps[next:], func(step StepStatus) bool { return step.Outcome == "" })
	if at >= 0 && s.State == lifecycle.StateOpen {
		s.Steps[next+at].Running = true
		s.Steps[next+at].Blocker = blocker
	}
}

func errNilJournal() error {
	return lifecycle.Invalid.Errorf("the journal is nil: set one, such as journal.NewDir(…)")
}
