package scheduler

import (
	"cmp"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
)

func (c *coordinator) announceHost(i int) {
	h := &c.state.Hosts[i]
	c.announced[i] = true
	c.hasOpenWait = false
	c.emitEvent(lifecycle.Event{Type: lifecycle.EventHost, Node: h.Host, Run: h.Run, Index: i + 1})
}

func (c *coordinator) announceHostEnd(i int, rec journal.Record) {
	h := &c.state.Hosts[i]
	end := lifecycle.Event{
		Type: lifecycle.EventHostEnd, Node: h.Host, Run: h.Run, Index: i + 1, Outcome: rec.Outcome, State: rec.State,
		ErrorKind: rec.Kind, Detail: rec.Message,
	}
	if h.endsIdle(rec) {
		end.Outcome = lifecycle.OutcomeUnchanged
	}
	if h.isRunning() {
		end.Duration = lifecycle.Duration(c.Now().Sub(h.Started))
	}

	delete(c.announced, i)
	c.emitEvent(end)
}

// announceInterruption ends the events of a host that has no result yet.
func (c *coordinator) announceInterruption(i int) {
	c.announceHostEnd(i, journal.Record{Outcome: lifecycle.OutcomeInterrupted, State: lifecycle.StateOpen})
}

// reportBlockReasons reports to the observers why no host is being started, if the reasons have
// changed. Taking turns is reported only to replace a reason that no longer applies.
func (c *coordinator) reportBlockReasons(reasons []BlockReason) {
	text, isTakingTurns := Explain(reasons)
	shouldReport := !isTakingTurns || c.hasOpenWait
	if shouldReport && text != "" && text != c.state.lastWait {
		c.hasOpenWait = !isTakingTurns
		c.emitEvent(lifecycle.Event{
			Type: lifecycle.EventWait, Detail: "not starting more nodes: " + text,
			SuggestedLimit: SuggestedLimit(reasons),
		})
	}
	c.state.lastWait = text
}

func (c *coordinator) emitEvent(e lifecycle.Event) {
	e.Time = c.Now()
	e.Total = len(c.state.Hosts)
	c.notifyObservers(e)
}

// notifyObservers sends an event of the rollout or one of its runs to the observers, one at a time.
func (c *coordinator) notifyObservers(e lifecycle.Event) {
	c.observerMu.Lock()
	defer c.observerMu.Unlock()
	e.Job = c.rollout.ID
	e.Request = c.Request
	e.Operation = cmp.Or(c.rollout.Job.Operation, c.rollout.Job.Kind, "rollout")
	c.observers.Notify(e)
}
