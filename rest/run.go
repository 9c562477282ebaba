package rest

import (
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

// RunProgress is the progress of one node's run.
type RunProgress struct {
	ID    string          `json:"id"`
	Host  string          `json:"host"`
	State lifecycle.State `json:"state"`
	Steps []StepProgress  `json:"steps"`
	Step  int             `json:"step"` // 1-based index of the step that the run has reached
}

// StepProgress is the last attempt at a step.
type StepProgress struct {
	ID      string            `json:"id"`
	Summary string            `json:"summary"`
	Effect  lifecycle.Effect  `json:"effect"`
	Help    string            `json:"help,omitempty"`    // what to check after a failure
	Outcome lifecycle.Outcome `json:"outcome,omitempty"` // omitted until the step has ended
	Current bool              `json:"current,omitempty"` // the open run is at this step
	Label   string            `json:"label,omitempty"`   // see [journal.StepStatus.Label]; or "unfinished"
	Started time.Time         `json:"started,omitzero"`
	Ended   time.Time         `json:"ended,omitzero"`
	Output  string            `json:"output,omitempty"` // the error or a note, and the captured output
	// Blocker describes what the current step is waiting for, and why. It is omitted while no
	// process is executing the run.
	Blocker string `json:"blocker,omitempty"`
}

func (s *Server) getRunProgress(c *apiCall, _ none) (RunProgress, error) {
	id := c.PathValue("id")
	unknown := lifecycle.NotFound.Errorf("there is no node run with the ID %.80q", id)
	if lifecycle.CheckRunID(id) != nil || s.Site.Journal == nil {
		return RunProgress{}, unknown
	}

	records, err := s.Site.Journal.Records(c.Context(), id)
	if err != nil {
		return RunProgress{}, err
	}
	run := journal.StatusOf(records)
	if journal.IsJob(run.Kind) {
		return RunProgress{}, unknown
	}
	owner, err := s.Site.Journal.Owner(c.Context(), id)
	if err != nil {
		return RunProgress{}, err
	}

	reply := RunProgress{ID: id, Host: run.Target, State: run.State, Steps: []StepProgress{}, Step: run.Step}
	starts := findStepStartTimes(records)
	for _, step := range run.Steps {
		progress := StepProgress{
			ID: step.ID, Summary: step.Summary, Effect: step.Effect, Help: step.Help, Label: step.Label(),
		}
		if owner == "" {
			step.Blocker = ""
		}
		if owner == "" && step.Running {
			progress.Label = "unfinished"
		}

		switch {
		case step.Running:
			progress.Current = true
			progress.Blocker = step.Blocker
			progress.Started = run.Updated
			if step.Begun {
				progress.Started = starts[step.ID]
			}
		case step.Outcome != "":
			progress.Outcome = step.Outcome
			progress.Output = step.Message
			progress.Started = starts[step.ID]
			progress.Ended = step.Time
		}
		reply.Steps = append(reply.Steps, progress)
	}
	return reply, nil
}

// findStepStartTimes returns the start time of each step's last attempt. It uses the time of the
// preceding record, because a step may wait a long time before it writes its own first record.
func findStepStartTimes(records []journal.Record) map[string]time.Time {
	isWait := func(r journal.Record) bool { return r.Type == journal.RecordWait }
	records = slices.DeleteFunc(slices.Clone(records), isWait)

	starts := map[string]time.Time{}
	hasIntent := map[string]bool{}
	for i, r := range records {
		isIntent := r.Type == journal.RecordIntent
		isResultWithoutIntent := r.Type == journal.RecordResult && !hasIntent[r.Step]
		startsAttempt := isIntent || isResultWithoutIntent
		if i > 0 && startsAttempt {
			starts[r.Step] = records[i-1].Time
		}
		hasIntent[r.Step] = isIntent
	}
	return starts
}
