package crus

import (
	"cmp"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
)

// The states of a session.
const (
	Created  = "CREATED"  // no step has begun
	Updating = "UPDATING" // steps are under way
	Deleting = "DELETING" // it was deleted, and ends its step
	Ready    = "READY"    // it has ended
)

// The values that are the same for every session.
const (
	APIVersion = "1.0.0"
	APIKind    = "ComputeUpgradeSession"
)

// Status is a session as the CRUS API shows it.
type Status struct {
	APIVersion string `json:"api_version"`
	Completed  bool   `json:"completed"`
	Kind       string `json:"kind"`
	Spec
	Messages  []string `json:"messages"`
	State     string   `json:"state"`
	UpgradeID string   `json:"upgrade_id"`
}

// Summarize returns a session in the form of the CRUS API, from the result of [job.Service.Describe].
func Summarize(j job.Status) Status {
	spec, _ := job.SpecOf[Spec](j) // a damaged record shows an empty Spec
	s := Status{APIVersion: APIVersion, Kind: APIKind, Spec: spec, UpgradeID: j.ID, State: Created, Messages: []string{}}
	say := func(format string, args ...any) { s.Messages = append(s.Messages, fmt.Sprintf(format, args...)) }
	for i, host := range j.Hosts {
		if host.State == job.Skipped {
			say("Step %d was %s", i, host.Message)
		}
		if host.Attempts == 0 {
			continue
		}
		s.State = Updating
		parts := map[string]lifecycle.StepStatus{}
		for _, part := range host.Steps {
			parts[part.ID] = part
		}
		sayDrain(i, parts[partDrain], say)
		sayBoot(i, parts[partBoot], say)
		if last := parts[partReturn]; last.Outcome == lifecycle.OutcomeFailed {
			say("Processing step %d in stage CLEANUP failed - %s", i, last.Message)
		}
	}
	if j.Canceled != "" {
		s.State = Deleting
	}
	if j.State == lifecycle.Open {
		return s
	}
	s.State, s.Completed = Ready, true
	switch {
	case j.State == lifecycle.Done:
		say("No nodes in step %d: moving to CLEANUP", len(j.Hosts))
		say("Upgrade Session Completed")
	case j.Canceled != "":
		say("Upgrade session canceled %s", j.Canceled)
	default:
		say("Upgrade session halted: %s", cmp.Or(j.Halted, j.Message))
	}
	return s
}

type sayFunc func(format string, args ...any)

func sayDrain(i int, p lifecycle.StepStatus, say sayFunc) {
	if p.Begun || p.Outcome != "" {
		say("Quiesce requested in step %d: moving to QUIESCING", i)
	}
	switch p.Outcome {
	case lifecycle.OutcomeDone:
		say("All nodes quiesced in step %d: moving to QUIESCED", i)
	case lifecycle.OutcomeFailed:
		say("Processing step %d in stage QUIESCING failed - %s", i, p.Message)
	}
}

func sayBoot(i int, p lifecycle.StepStatus, say sayFunc) {
	if p.Begun || p.Outcome != "" {
		say("Began the boot session for step %d: moving to BOOTING", i)
	}
	switch p.Outcome {
	case lifecycle.OutcomeDone:
		say("The boot session for step %d completed: moving to BOOTED", i)
		say("Step %d boot session succeeded: moving to WLM_WAITING", i)
		say("All WLM returned to ready in step %d: advancing to step %d and moving to STARTING", i, i+1)
	case lifecycle.OutcomeFailed:
		say("Processing step %d in stage BOOTING failed - %s", i, p.Message)
	}
}
