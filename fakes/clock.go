package fakes

import (
	"slices"
	"time"
)

type timer struct {
	due time.Time
	run func()
}

func (c *Cluster) now() time.Time { return time.Now() }

// scheduleAfter calls run after d, with the lock held, at the next access to the cluster.
func (c *Cluster) scheduleAfter(d time.Duration, run func()) {
	from := c.now()
	if !c.timerTime.IsZero() {
		from = c.timerTime
	}
	next := timer{from.Add(d), run}
	at := len(c.timers)
	for at > 0 && c.timers[at-1].due.After(next.due) {
		at--
	}
	c.timers = slices.Insert(c.timers, at, next)
	if at == 0 && c.kube != nil {
		c.kube.wakeWatchers() // watchers sleep until the first timer
	}
}

// scaleByPace returns d, a time of a real service, divided by Layout.Pace.
func (c *Cluster) scaleByPace(d time.Duration) time.Duration {
	return time.Duration(float64(d) / c.layout.Pace)
}

// runDueTimers runs the timers that are due. The cluster changes only when it is accessed, which callers cannot notice.
func (c *Cluster) runDueTimers() {
	now := c.now()
	for {
		if len(c.timers) == 0 || c.timers[0].due.After(now) {
			c.timerTime = time.Time{}
			return
		}
		next := c.timers[0]
		c.timers = c.timers[1:]
		c.timerTime = next.due
		next.run()
	}
}

// Advance runs the timers that are due. Network servers call Advance periodically, so that machines boot without requests.
func (c *Cluster) Advance() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.runDueTimers()
}
