package ncn

// Reachability tells whether a node responds, and else what its BMC and the cluster know of it.
type Reachability string

// The values of Reachability. The zero value means that the node was not asked.
const (
	NodeReachable Reachability = "reachable" // the node accepts a login, and has the expected identity
	NodeForeign   Reachability = "foreign"   // another machine responds at the node's address
	// NodeAlive means that no login works, but Kubernetes or Ceph reports the node as running, or
	// cannot be asked.
	NodeAlive       Reachability = "alive"
	NodeDenied      Reachability = "denied"      // the login or the host key is refused, and the cluster misses the node
	NodeUnreachable Reachability = "unreachable" // the node shows no sign of life, and no BMC reports it as off
	// NodeReportedOff means that the BMC reports the node as off, and the cluster does not confirm
	// that. The node has just gone off, the cluster is down, or the BMC's address is wrong.
	NodeReportedOff Reachability = "reported-off"
	NodeOff         Reachability = "off" // the BMC reports the node as off, and no other source disagrees
)

// System tells how far a rebuild has taken the system on a node.
type System string

// The values of System. The zero value means unknown: the node is unreachable, or the backup store
// was not asked.
const (
	SystemOK              System = "ok"               // no rebuild is under way
	SystemWiped           System = "wiped"            // the disks are erased
	SystemWipedInUse      System = "wiped-in-use"     // a wipe has begun, but Ceph runs on the node
	SystemAwaitingRestore System = "awaiting-restore" // a new system runs, and is missing the node's files
	SystemRestored        System = "restored"         // a new system has the files, and is not back in service
)

// state is the state of a node, as prober.probe names it.
type state struct {
	Reachability Reachability `json:"reachability,omitempty"`
	System       System       `json:"system,omitempty"`
	Armed        bool         `json:"armed,omitempty"` // the next boot erases the disks
	InUse        bool         `json:"inUse,omitempty"` // the node is partially rebuilt, and may get work all the same
}

func (s state) isReachable() bool { return s.Reachability == NodeReachable }

// isUnreachable reports whether the node was asked, and has not responded.
func (s state) isUnreachable() bool { return s.Reachability != "" && !s.isReachable() }

func (s state) isOff() bool { return s.Reachability == NodeOff || s.Reachability == NodeReportedOff }

// seemsAlive reports whether an unreachable node shows a sign of life.
func (s state) seemsAlive() bool {
	return s.Reachability == NodeAlive || s.Reachability == NodeDenied || s.Reachability == NodeReportedOff
}

func (s state) isWiped() bool { return s.System == SystemWiped }

// isHalfBuilt reports whether a rebuild is known to have erased the node, and to be unfinished.
func (s state) isHalfBuilt() bool { return s.System != "" && s.System != SystemOK }

func (s state) isBroken() bool { return s.isUnreachable() || s.isHalfBuilt() }

// serves reports whether others may depend on the node.
func (s state) serves() bool {
	return !s.isBroken() || s.Reachability == NodeAlive || s.Reachability == NodeForeign
}

// restartsAsItIs reports whether the node may be running, and its next boot keeps its system.
func (s state) restartsAsItIs() bool { return !s.isOff() && !s.isWiped() && !s.Armed }
