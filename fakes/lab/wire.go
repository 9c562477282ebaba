package lab

import (
	"time"

	"github.com/ncnkit/lifecycle/internal/fakemodel/wirelog"
)

// Source is the protocol or component in which the lab observed an [Event].
type Source string

// The sources of events.
const (
	SSH     Source = "ssh"
	HTTP    Source = "http"
	IPMI    Source = "ipmi"
	Redfish Source = "redfish"
	S3      Source = "s3"
	// Kubernetes is the Kubernetes API. A watch is recorded when it starts, and lists are not
	// recorded.
	Kubernetes Source = "kubernetes"
	World      Source = "world" // not seen on the wire: the state of a machine changed
)

// Values of Event.What for the sources World and "cluster". The other sources use words such as
// "auth" and "exec" for SSH, fakebmc.EventType for IPMI, "request" for HTTP and Redfish, and the
// verb and resource for Kubernetes ("create pods/eviction").
const (
	Booted    = "boot"      // the operating system has booted; also logged for each machine at startup
	Installed = "installed" // the machine got a new operating system
	Down      = "down"      // the operating system is no longer reachable
)

// sourceCluster is the source of events about the cluster as a whole.
const sourceCluster Source = "cluster"

// tolerates is the event for a change in the number of masters or storage nodes that may fail.
const tolerates = "tolerates"

// Event is one line of wire.jsonl. The file also has the details of each request, which are meant
// for people and may change. Events contain no secrets.
//
// A request is recorded when its response is sent, after any machine state changes up to that
// point. At high speeds, a machine may therefore be logged as down just before the command that
// turned it off.
type Event struct {
	Time   time.Time `json:"time"` // when it was recorded; events are in this order
	Source Source    `json:"source"`
	Node   string    `json:"node,omitempty"` // empty if the event is not about a single node
	What   string    `json:"what"`

	Machine *MachineDetail `json:"machine,omitempty"` // set for the source World
}

// wireEvent is a complete line of wire.jsonl.
type wireEvent struct {
	Event
	wirelog.Details
}

// MachineDetail is the state of a machine after a change.
type MachineDetail struct {
	Generation int    `json:"generation"` // starts at 1, and grows with each installation
	BootID     string `json:"bootID"`     // identifies the last boot
	Image      string `json:"image"`      // as in [Node]
}

// ReadEvents returns the events in a wire.jsonl file, oldest first. It ignores an incomplete last
// line. It returns errors from os.ReadFile unchanged, and an error of kind Invalid if a line is not
// an event.
func ReadEvents(path string) ([]Event, error) { return wirelog.Read[Event](path) }
