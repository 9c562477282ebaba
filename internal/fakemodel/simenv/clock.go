package simenv

import (
	"slices"
	"time"
)

// Clock has the timers of a simulated cluster. Timers run only when the cluster is accessed, which
// callers cannot notice. The cluster's lock protects the Clock.
type Clock struct {
	// Pace is the speed of simulated services relative to real ones. Pace must be positive.
	Pace float64
	// OnEarlierTimer, if set, is called when a new timer is due before all others.
	OnEarlierTimer func()

	timers    []timer   // in the order in which they are due
	timerTime time.Time // the due time of the timer that is running
}

type timer struct {
	due time.Time
	run func()
}

// Now returns the time of the process, or of the synctest bubble.
func (c *Clock) Now() time.Time { return time.Now() }

// EventTime returns the due time of the timer that is running, or Now outside of timers.
func (c *Clock) EventTime() time.Time {
	if !c.timerTime.IsZero() {
		return c.timerTime
	}
	return c.Now()
}

// ScheduleAfter makes [Clock.RunDueTimers] call run when d has passed since [Clock.EventTime].
func (c *Clock) ScheduleAfter(d time.Duration, run func()) {
	next := timer{c.EventTime().Add(d), run}
	at := len(c.timers)
	for at > 0 && c.timers[at-1].due.After(next.due) {
		at--
	}
	c.timers = slices.Insert(c.timers, at, next)
	if at == 0 && c.OnEarlierTimer != nil {
		c.OnEarlierTimer()
	}
}

// ScaleByPace returns d, a time of a real service, divided by Pace.
func (c *Clock) ScaleByPace(d time.Duration) time.Duration {
	return time.Duration(float64(d) / c.Pace)
}

// RunDueTimers runs the timers that are due, in order.
func (c *Clock) RunDueTimers() {
	now := c.Now()
	for len(c.timers) > 0 && !c.timers[0].due.After(now) {
		next := c.timers[0]
		c.timers = c.timers[1:]
		c.timerTime = next.due
		next.run()
	}
	c.timerTime = time.Time{}
}

// UntilNextTimer returns the time until the first timer is due, at least 0, or -1 without timers.
func (c *Clock) UntilNextTimer() time.Duration {
	if len(c.timers) == 0 {
		return -1
	}
	return max(0, c.timers[0].due.Sub(c.Now()))
}
