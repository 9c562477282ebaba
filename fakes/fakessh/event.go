package fakessh

import "time"

// EventType is the type of an [Event].
type EventType string

// The event types.
const (
	Connected EventType = "connected" // a connection was accepted
	Refused   EventType = "refused"   // a connection was closed at once: the machine is down, or bans the client
	Auth      EventType = "auth"      // a client tried to log in
	Exec      EventType = "exec"      // an exec request arrived
	Exit      EventType = "exit"      // a command ended, or its connection was cut
	Closed    EventType = "closed"    // a connection ended
)

// Event is a connection or command event.
type Event struct {
	Time   time.Time
	Type   EventType
	Node   string // the node of the listener
	Remote string // address of the client

	User     string // Auth only: the user name
	Key      string // Auth only: the SHA-256 fingerprint of the client's key
	Accepted bool   // Auth only: the login succeeded

	Sum       string // Exec and Exit: SHA-256 of the command text, in hex
	FirstLine string // first line of the command text
	Name      string // name of the command text, from Config.Names

	In, Out, Err int64 // Exit only: bytes of standard input, output and error
	Status       int   // Exit only: exit status; -1 if the connection was dropped without one
}
