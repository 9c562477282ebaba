package lifecycle

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/internal/printable"
)

// EventType is the kind of an event.
type EventType string

// The event types. A job's events enclose those of its hosts, and a host's events those of its run.
//
// Within each process, every job, host, run and step that begins also ends, and none ends without
// having started. A process that stops ends its steps and hosts with [OutcomeInterrupted], and its
// runs and jobs with [StateOpen]. The process that resumes them sends their begin events again.
const (
	EventRetry   EventType = "retry"    // a repeated request continues this unfinished job
	EventPause   EventType = "pause"    // a request, such as a rollback, has paused this other job; Detail says why
	EventJob     EventType = "job"      // this process begins to run a job
	EventHost    EventType = "host"     // the job starts, resumes, defers or skips a host
	EventPlan    EventType = "plan"     // a run is about to begin, or to be resumed
	EventStep    EventType = "step"     // a step begins
	EventWait    EventType = "wait"     // a step, a host or the job is waiting; Detail says for what, and why
	EventResult  EventType = "result"   // a step ended
	EventEnd     EventType = "end"      // the run ended, or stopped and can be resumed
	EventHostEnd EventType = "host-end" // a host ended; a host that was refused or skipped has no run
	EventJobEnd  EventType = "job-end"  // the job ended, or stopped and can be continued
)

// Event reports the progress of a job or a run. Events are not stored; the journal is the durable
// record. Fields that do not apply to the Type are zero.
type Event struct {
	Time      time.Time `json:"time"`
	Type      EventType `json:"type"`
	Job       string    `json:"job,omitempty"`       // ID of the job
	Operation string    `json:"operation,omitempty"` // the job's operation, such as "reboot"
	Request   string    `json:"request,omitempty"`   // from [WithRequestID]; the ID of job.WithID is in Job
	Run       string    `json:"run,omitempty"`       // ID of the host's run
	Node      string    `json:"node,omitempty"`      // the host, or the target of the run
	Step      string    `json:"step,omitempty"`
	Summary   string    `json:"summary,omitempty"`
	// Index is the 1-based position of the step among the Total steps of its run, with the Finally
	// steps last. At the end of a run, Index is the step that the run reached. In job and host
	// events, both fields count hosts.
	Index   int     `json:"index,omitempty"`
	Total   int     `json:"total,omitempty"`
	Outcome Outcome `json:"outcome,omitempty"` // how a step or host ended; an idle host is "unchanged"
	State   State   `json:"state,omitempty"`   // set for a run, a job, or a host that has failed
	// Duration is how long the step, run, host or job took. For a host it is measured from the
	// start of the attempt, and otherwise from when this process started working on it.
	Duration  Duration `json:"duration,omitempty"`
	ErrorKind Kind     `json:"errorKind,omitempty"` // set if the step, run, host or job did not succeed
	Detail    string   `json:"detail,omitempty"`    // the reason for a wait, an error text, or the step's message
	Warning   bool     `json:"warning,omitempty"`   // Detail is from [SetStepWarning]
	// SuggestedLimit is the lowest MaxUnavailable that would let another host start, or 0. Only a
	// job's wait events set it.
	SuggestedLimit int `json:"suggestedLimit,omitempty"`
}

// String formats the event as one line, without the time: "ncn-w001 8/28 wipe: erase the disks of
// ncn-w001". Summary and Detail may quote a node, so String replaces control characters.
func (e Event) String() string {
	texts := []string{cmp.Or(e.Node, "job "+e.Job)}
	if e.Step != "" {
		texts[0] += fmt.Sprintf(" %d/%d %s", e.Index, e.Total, e.Step)
	}

	switch e.Type {
	case EventPause:
		texts = append(texts, e.Operation+" is paused")
	case EventJob:
		texts = append(texts, e.Operation+" begins")
	case EventHost:
		texts = append(texts, fmt.Sprintf("node %d of %d begins", e.Index, e.Total))
	case EventPlan:
		texts = append(texts, "run "+e.Run+" begins")
	case EventWait:
		// A step's Detail names what it is waiting for. Any other wait has a complete message.
		if e.Step != "" {
			e.Detail = "waiting for " + e.Detail
		}
	case EventEnd:
		texts = append(texts, "run "+e.Run+" ended", string(e.State))
	case EventHostEnd:
		texts = append(texts, fmt.Sprintf("node %d of %d ended", e.Index, e.Total))
	case EventJobEnd:
		texts = append(texts, e.Operation+" ended", string(e.State))
	}

	for _, text := range []string{e.Summary, string(e.Outcome), e.Detail} {
		if text != "" {
			texts = append(texts, text)
		}
	}
	return printable.ReplaceControls(strings.Join(texts, ": "))
}

// Observer receives events. It is called with one event at a time per job, and must not block for
// long.
type Observer func(Event)
