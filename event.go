package lifecycle

import (
	"fmt"
	"strings"
	"time"
)

// EventType is the kind of an event.
type EventType string

// The event types.
const (
	EventPlan   EventType = "plan"   // the run is about to begin, or to be resumed
	EventStep   EventType = "step"   // a step begins
	EventWait   EventType = "wait"   // a step is waiting; Detail has the awaited condition and the reason
	EventResult EventType = "result" // a step ended
	EventEnd    EventType = "end"    // the run ended, or stopped and can be resumed
)

// Event reports the progress of a run. Events are not stored; the journal is the durable record.
type Event struct {
	Time    time.Time `json:"time"`
	Type    EventType `json:"type"`
	Run     string    `json:"run"`
	Target  string    `json:"target"`
	Step    string    `json:"step,omitempty"`
	Summary string    `json:"summary,omitempty"`
	Index   int       `json:"index,omitempty"` // position of the step, from 1; Finally steps follow the others
	Total   int       `json:"total,omitempty"` // number of steps, including Finally steps
	Outcome Outcome   `json:"outcome,omitempty"`
	State   State     `json:"state,omitempty"`
	Detail  string    `json:"detail,omitempty"` // the reason for a wait, an error text, or the step's message
}

// String formats the event as one line, without the time: "ncn-w001 8/28 wipe: erase the disks of
// ncn-w001".
func (e Event) String() string {
	texts := []string{e.Target}
	if e.Step != "" {
		texts[0] += fmt.Sprintf(" %d/%d %s", e.Index, e.Total, e.Step)
	}
	switch e.Type {
	case EventPlan:
		texts = append(texts, "run "+e.Run+" begins")
	case EventWait:
		texts = append(texts, "waits")
	case EventEnd:
		texts = append(texts, "run "+e.Run+" ended", string(e.State))
	}
	for _, text := range []string{e.Summary, string(e.Outcome), e.Detail} {
		if text != "" {
			texts = append(texts, text)
		}
	}
	return strings.Join(texts, ": ")
}

// Observer receives events, one at a time per run, and must not block for long.
type Observer func(Event)
