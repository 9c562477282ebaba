package fakebmc

import (
	"fmt"

	"github.com/ncnkit/lifecycle/power"
)

// EventType is the type of an [Event].
type EventType string

// The event types.
const (
	SessionOpened  EventType = "session opened" // RAKP message 3 was accepted
	SessionClosed  EventType = "session closed"
	StatusRead     EventType = "status read"
	GUIDRead       EventType = "system GUID read"
	ChassisCommand EventType = "chassis command"
	BootWritten    EventType = "boot option written"
	BootRead       EventType = "boot option read"
)

// Event is a request that a server received.
type Event struct {
	BMC    power.BMC
	Type   EventType
	User   string       // user of the session
	Suite  int          // cipher suite of the session (IPMI v2.0, table 22-20)
	Action power.Action // action of a chassis command
	Param  int          // boot option parameter (IPMI v2.0, table 28-14)
	Data   []byte       // raw bytes of the boot option
	Code   byte         // the completion code of the response
	Lost   bool         // no response was sent
}

// String returns the event as one line.
func (e Event) String() string {
	s := fmt.Sprintf("%s: %s by %s (suite %d)", e.BMC, e.Type, e.User, e.Suite)
	switch e.Type {
	case ChassisCommand:
		s += " " + string(e.Action)
	case BootWritten, BootRead:
		s += fmt.Sprintf(" %d: % x", e.Param, e.Data)
	}

	switch {
	case e.Lost:
		s += ": response lost"
	case e.Code != 0:
		s += fmt.Sprintf(": code %#02x", e.Code)
	}
	return s
}
