package redfishserver

import (
	"fmt"

	"github.com/ncnkit/lifecycle/power"
)

// Event is a request that a [Server] received.
type Event struct {
	BMC     power.BMC
	Method  string
	Path    string
	User    string // empty without a successful login
	Session bool   // logged in by a session's token, not by a password
	IfMatch string
	Reset   string // ResetType of a reset
	Boot    string // body of a PATCH, as on the wire
	Status  int
	Lost    bool // no response was sent
}

// String returns the event as one line.
func (e Event) String() string {
	s := fmt.Sprintf("%s: %s %s", e.BMC, e.Method, e.Path)
	if e.User != "" {
		s += " by " + e.User
	}
	if e.Reset != "" {
		s += ": " + e.Reset
	}
	if e.Boot != "" {
		s += ": " + e.Boot
	}
	if e.Lost {
		return s + ": response lost"
	}
	return fmt.Sprintf("%s: %d", s, e.Status)
}
