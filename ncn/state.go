package ncn

// Reachability is whether a node responds and, if not, what its BMC and the cluster report.
type Reachability string

// The values of Reachability. The zero value means that the node was not probed.
const (
	NodeReachable Reachability = "reachable" // the node accepts a login, and has the expected identity
	NodeForeign   Reachability = "foreign"   // another machine responds at the node's address
	// NodeAlive means that login fails, but the cluster lists the node as up or cannot be queried.
	NodeAlive       Reachability = "alive"
	NodeDenied      Reachability = "denied"      // login or host key refused; the cluster lists the node as down
	NodeUnreachable Reachability = "unreachable" // no sign of life, and no BMC reports it as off
	// NodeReportedOff means that the BMC reports the node as off, but the cluster does not confirm
	// it.
	NodeReportedOff Reachability = "reported-off"
	NodeOff         Reachability = "off" // the BMC reports the node as off, and no other source disagrees
)

// System is how far a node's rebuild has progressed.
type System string

// The values of System. The zero value means unknown.
const (
	SystemOK              System = "ok"               // no rebuild is in progress
	SystemWiped           System = "wiped"            // the disks are erased
	SystemWipedInUse      System = "wiped-in-use"     // a wipe has started, but Ceph is running
	SystemAwaitingRestore System = "awaiting-restore" // a new installation is running without the node's files
	SystemRestored        System = "restored"         // the files are restored, but the node is not in service
)

// KubeState is whether Kubernetes can schedule pods on a node.
type KubeState string

// The values of KubeState. A node has the first one that applies. The zero value means that
// Kubernetes was not queried or did not respond, or that the node is not a master or worker.
const (
	KubeMissing    KubeState = "missing"    // there is no Node object
	KubeNotReady   KubeState = "not-ready"  // the Ready condition is not true; the node may also be cordoned
	KubeCordoned   KubeState = "cordoned"   // the node is unschedulable; [NodeState].CordonedBy says why
	KubeUnverified KubeState = "unverified" // a taint keeps pods away until the node has passed its checks
	KubeReady      KubeState = "ready"
)

// state is the state of a node, as prober.probe classifies it.
type state struct {
	Reachability Reachability `json:"reachability,omitempty"`
	System       System       `json:"system,omitempty"`
	Armed        bool         `json:"armed,omitempty"` // the next boot erases the disks
	InUse        bool         `json:"inUse,omitempty"` // the node is partially rebuilt, but may still be given work
}

func (s state) isReachable() bool { return s.Reachability == NodeReachable }

// isUnreachable reports whether the node was probed and did not respond.
func (s state) isUnreachable() bool { return s.Reachability != "" && !s.isReachable() }

func (s state) isOff() bool { return s.Reachability == NodeOff || s.Reachability == NodeReportedOff }

// seemsAlive reports whether an unreachable node shows a sign of life.
func (s state) seemsAlive() bool {
	return s.Reachability == NodeAlive || s.Reachability == NodeDenied || s.Reachability == NodeReportedOff
}

func (s state) isWiped() bool { return s.System == SystemWiped }

// isPartiallyRebuilt reports whether a rebuild is known to have erased the node, and to be
// unfinished.
func (s state) isPartiallyRebuilt() bool { return s.System != "" && s.System != SystemOK }

func (s state) isBroken() bool { return s.isUnreachable() || s.isPartiallyRebuilt() }

// mayBeInService reports whether the node may be in service.
func (s state) mayBeInService() bool {
	return !s.isBroken() || s.Reachability == NodeAlive || s.Reachability == NodeForeign
}

// rebootKeepsSystem reports whether the node may be running, and its next boot keeps its system.
func (s state) rebootKeepsSystem() bool { return !s.isOff() && !s.isWiped() && !s.Armed }
