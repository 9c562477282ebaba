package wirelog

// SSHEventType is the type of an [SSHEvent].
type SSHEventType string

// The event types.
const (
	SSHConnected SSHEventType = "connected" // a connection was accepted
	SSHRefused   SSHEventType = "refused"   // a connection was closed at once: the machine is down, or bans the client
	SSHAuth      SSHEventType = "auth"      // a client tried to log in
	SSHExec      SSHEventType = "exec"      // an exec request arrived
	SSHExit      SSHEventType = "exit"      // a command ended, or its connection was cut
	SSHClosed    SSHEventType = "closed"    // a connection ended
)

// SSHEvent is a connection or command event of package fakessh.
type SSHEvent struct {
	Type   SSHEventType
	Node   string // the node of the listener
	Remote string // address of the client

	User     string // SSHAuth only: the user name
	Key      string // SSHAuth only: the SHA-256 fingerprint of the client's key
	Accepted bool   // SSHAuth only: the login succeeded

	Sum       string // SSHExec and SSHExit: SHA-256 of the command text, in hex
	FirstLine string // first line of the command text
	Name      string // name of the command text, from Config.Names

	In, Out, Err int64 // SSHExit only: bytes of standard input, output and error
	Status       int   // SSHExit only: exit status; -1 if the connection was dropped without one
}
