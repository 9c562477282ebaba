package simenv

import "time"

// Availability adds up the outages of a service, from the moment at which it is first up.
type Availability struct {
	wasEverUp bool
	downSince time.Time     // the start of the open outage, or zero
	closed    time.Duration // the sum of the other outages
}

// Set records the state of the service. It may be called although the state has not changed.
func (a *Availability) Set(isUp bool, now time.Time) {
	switch {
	case isUp:
		*a = Availability{wasEverUp: true, closed: a.Downtime(now)}
	case a.wasEverUp && !a.IsDown():
		a.downSince = now
	}
}

// WasEverUp reports whether the measurement has begun.
func (a *Availability) WasEverUp() bool { return a.wasEverUp }

// IsDown reports whether an outage is open.
func (a *Availability) IsDown() bool { return !a.downSince.IsZero() }

// Downtime returns the sum of all outages. An outage counts as at least a nanosecond, because no
// simulated time passes during a restart, and 0 must mean that the service was never down.
func (a *Availability) Downtime(now time.Time) time.Duration {
	if !a.IsDown() {
		return a.closed
	}
	return a.closed + max(now.Sub(a.downSince), time.Nanosecond)
}
