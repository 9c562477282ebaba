package crus

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal"
)

// The states of a session.
const (
	Created  = "CREATED"  // no step has begun
	Updating = "UPDATING" // steps are under way
	Deleting = "DELETING" // the session was deleted, and is finishing its step
	Ready    = "READY"    // the session has ended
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

// Summarize returns a session in the form of the CRUS API, from the result of
// [job.WithSteps]. The messages name the nodes that failed, are left alone, or stay out of
// service. In the order [InSteps], the other messages have the words of the original CRUS. A job of
// another kind has an empty Spec.
func Summarize(j job.Status) Status {
	spec, _ := job.SpecOf[Spec](j)
	s := Status{
		APIVersion: APIVersion, Kind: APIKind, Spec: spec, UpgradeID: j.ID, State: Created, Messages: []string{},
	}
	var selection Selection
	_ = json.Unmarshal(j.Facts, &selection) // a job of another kind has none
	left := len(selection.Hosts()) - len(selection.Nodes)
	upgraded := j.Hosts[min(left, len(j.Hosts)):]
	steps := slices.Collect(slices.Chunk(upgraded, max(1, spec.UpgradeStepSize)))
	for _, warning := range selection.Warnings {
		s.addMessage("Warning: %s", warning)
	}
	if slices.ContainsFunc(j.Hosts, hasHostStarted) {
		s.State = Updating
		if spec.Order == AsFree {
			s.addNodeSummaryMessages(j.Hosts)
		} else {
			for i, nodes := range steps {
				s.addStepMessages(i, nodes)
			}
		}
	}
	s.addExceptionMessages(j.Hosts, selection)
	if j.Canceled != "" {
		s.State = Deleting
	}
	if j.State == lifecycle.StateOpen {
		return s
	}
	s.State, s.Completed = Ready, true
	switch {
	case j.State == lifecycle.StateDone:
		if spec.Order != AsFree {
			s.addMessage("No nodes in step %d: moving to CLEANUP", len(steps))
		}
		s.addMessage("Upgrade Session Completed")
	case j.Canceled != "":
		s.addMessage("Upgrade session canceled %s", j.Canceled)
	default:
		s.addMessage("Upgrade session halted: %s", cmp.Or(j.Halted, j.Message))
	}
	return s
}

func (s *Status) addMessage(format string, args ...any) {
	s.Messages = append(s.Messages, fmt.Sprintf(format, args...))
}

// addExceptionMessages tells what is planned for unusual nodes, and then what became of them.
func (s *Status) addExceptionMessages(nodes []job.HostStatus, selection Selection) {
	planned := map[string]string{}
	for _, e := range selection.Exceptions {
		planned[e.Node] = e.String()
	}
	for _, h := range nodes {
		note := planned[h.Name]
		if isHostDone(h) || h.State == job.HostSkipped {
			note = h.Message
		}
		if note != "" && !hasHostFailed(h) {
			s.addMessage("Node %s - %s", h.Name, note)
		}
	}
}

func (s *Status) addNodeSummaryMessages(nodes []job.HostStatus) {
	count := func(is func(job.HostStatus) bool) int { return len(filterHosts(nodes, is)) }
	booting := count(func(h job.HostStatus) bool { return isHostRunning(h) && hasBegunReboot(h) })
	s.addMessage("Of %d nodes, %d are upgraded, %d booting, %d draining, %d failed",
		len(nodes), count(isHostDone), booting, count(isHostRunning)-booting, count(hasHostFailed))
	for _, h := range filterHosts(nodes, hasHostFailed) {
		s.addMessage("Node %s failed - %s", h.Name, h.Message)
	}
}

func (s *Status) addStepMessages(i int, nodes []job.HostStatus) {
	if !slices.ContainsFunc(nodes, hasHostStarted) {
		return
	}
	s.addMessage("Quiesce requested in step %d: moving to QUIESCING", i)
	stage := "QUIESCING"
	if slices.ContainsFunc(nodes, hasBegunReboot) {
		stage = "BOOTING"
		s.addMessage("All nodes quiesced in step %d: moving to QUIESCED", i)
		s.addMessage("Began the boot session for step %d: moving to BOOTING", i)
	}
	switch failed := filterHosts(nodes, hasHostFailed); {
	case slices.ContainsFunc(nodes, isHostRunning):
	case len(failed) > 0:
		s.addMessage("Processing step %d in stage %s failed - %d of %d nodes failed: %s",
			i, stage, len(failed), len(nodes), describeFailures(failed))
	case slices.ContainsFunc(nodes, isHostDone):
		s.addMessage("The boot session for step %d completed: moving to BOOTED", i)
		s.addMessage("Step %d boot session succeeded: moving to WLM_WAITING", i)
		s.addMessage("All WLM returned to ready in step %d: advancing to step %d and moving to STARTING", i, i+1)
	}
}

func hasHostStarted(h job.HostStatus) bool { return h.Attempts > 0 }
func isHostRunning(h job.HostStatus) bool  { return h.State == job.HostRunning }
func isHostDone(h job.HostStatus) bool     { return h.State == job.HostDone }
func hasHostFailed(h job.HostStatus) bool  { return h.State.IsFailure() && h.State != job.HostCanceled }

func hasBegunReboot(h job.HostStatus) bool { return slices.ContainsFunc(h.Steps, isBegunReboot) }

// isBegunReboot reports whether the step may have requested a reboot. The steps of a node that is
// left alone have the outcome "found".
func isBegunReboot(s journal.StepStatus) bool {
	hasRun := s.Outcome != "" && s.Outcome != lifecycle.OutcomeFound
	return s.ID == stepReboot && (s.Begun || hasRun)
}

func filterHosts(nodes []job.HostStatus, keep func(job.HostStatus) bool) []job.HostStatus {
	return slices.DeleteFunc(slices.Clone(nodes), func(h job.HostStatus) bool { return !keep(h) })
}

func describeFailures(nodes []job.HostStatus) string {
	texts := make([]string, len(nodes))
	for i, h := range nodes {
		texts[i] = h.Name + " (" + h.Message + ")"
	}
	return abbreviateList(texts)
}
