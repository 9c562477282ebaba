package crus

import (
	"context"
	"fmt"
	"time"
)

// Groups are named groups of nodes. Implementations are safe for concurrent use. An unknown group
// is a [github.com/ncnkit/lifecycle.NotFound].
//
// Groups may gain methods before v1: see "Compatibility" in docs/limits.md.
type Groups interface {
	// Members returns the nodes in the group.
	Members(ctx context.Context, label string) ([]string, error)
	// Add adds nodes to the group. Existing members are ignored.
	Add(ctx context.Context, label string, nodes []string) error
	// Remove removes nodes from the group. Nodes that are not members are ignored.
	Remove(ctx context.Context, label string, nodes []string) error
}

// Boot reboots nodes into the image of a template. Implementations are safe for concurrent use.
//
// The caller chooses the id of a request: at most 40 of a-z, 0-9 and -. Several calls of Start may
// share an id. A node is identified with its request, so that another process finds it again.
//
// Boot may gain methods before v1: see "Compatibility" in docs/limits.md.
type Boot interface {
	// CheckCanBoot returns nil if the template can boot all of these nodes, and changes nothing. An
	// unknown template is NotFound, and an unusable one is Invalid. If the template's only problem
	// is that it does not select some of the nodes, the Invalid error wraps an [UncoveredError].
	CheckCanBoot(ctx context.Context, template string, nodes []string) error
	// Start requests the reboot of exactly these nodes, whose status is [BootNone] or
	// [BootPartial].
	Start(ctx context.Context, id, template string, nodes []string) error
	// Status returns the progress of the request, in the order of the nodes.
	Status(ctx context.Context, id string, nodes []string) ([]BootStatus, error)
	// Cancel withdraws the request, so that nothing further happens to the nodes. Other nodes of
	// the request that were not touched yet may return to [BootNone]. Canceling an unknown or
	// finished request is not an error.
	Cancel(ctx context.Context, id string, nodes []string) error
	// Traits describes the service, without I/O.
	Traits() BootTraits
}

// UncoveredError reports the nodes that a boot template does not select at present. A session
// accepts such a template if it names the upgrading group, which gets each node before its boot.
type UncoveredError struct {
	Template string
	Nodes    []string // the nodes that the template does not select; at least one
	Groups   []string // the groups that the template names
}

func (e *UncoveredError) Error() string {
	return fmt.Sprintf("the template %s does not cover %s: add them to a boot set", e.Template, abbreviateList(e.Nodes))
}

// BootTraits describes a [Boot].
type BootTraits struct {
	// PowersOn means that the service can boot a node that is off. Otherwise, sleeping nodes are
	// left alone.
	PowersOn bool
	// Queues means that the service may still begin a request shortly after Cancel. A failed node
	// is then watched for 15 times Session.SettleTime.
	Queues bool
	// UsesWLM means that the workload manager reboots the nodes, so [Check] examines its settings.
	UsesWLM bool
	// IgnoresTemplate means that the service selects no image. A session that names one then needs
	// Session.Image, because its nodes would count as upgraded with their old image.
	IgnoresTemplate bool
	// Slots limits the nodes for which Start runs at a time, each in its own call, to the capacity
	// of the channel. The other nodes wait untouched, so a cancel or a stop spares them. Return the
	// same channel at each call, so that all sessions share it. Only sessions may use the channel.
	// Without a capacity, there is no limit.
	Slots chan struct{}
}

// BootState is the progress of a node's reboot.
type BootState string

// The states of a reboot.
const (
	BootNone    BootState = ""        // no reboot is requested; Start may be called
	BootPartial BootState = "partial" // interrupted after the node was touched; Start continues
	BootRunning BootState = "running" // the request is queued or under way
	BootDone    BootState = "done"    // the boot service has done its part without an error
	BootSkipped BootState = "skipped" // the boot service left the node out, and has not touched it
	BootFailed  BootState = "failed"  // the node may be off, or run any image
)

// BootStatus is the progress of a node's reboot, a plain value.
type BootStatus struct {
	State   BootState
	Message string // for people: what happens now, or what failed
}

// WLM is a workload manager. Each call is for many nodes. Implementations are safe for concurrent
// use.
//
// WLM may gain methods before v1: see "Compatibility" in docs/limits.md.
type WLM interface {
	// PartitionNodes returns the nodes of a partition. An unknown or empty partition is NotFound.
	PartitionNodes(ctx context.Context, name string) ([]string, error)
	// NodeStates returns the states of the nodes, in their order.
	NodeStates(ctx context.Context, nodes []string) ([]Node, error)
	// Drain stops new jobs from starting on the nodes; running jobs continue. The reason replaces
	// an earlier one.
	Drain(ctx context.Context, nodes []string, reason string) error
	// Resume returns drained and down nodes to service. Nodes that are in service are ignored.
	Resume(ctx context.Context, nodes []string) error
	// Undrain removes the drain of nodes. A node that is down stays down.
	Undrain(ctx context.Context, nodes []string) error
	// Fail drains nodes that need an administrator's attention.
	Fail(ctx context.Context, nodes []string, reason string) error
	// Wake turns on nodes that are off to save power, and keeps their drains.
	Wake(ctx context.Context, nodes []string) error
	// Settings returns the settings on which an upgrade depends, and changes nothing.
	Settings(ctx context.Context) (WLMSettings, error)
}

// WLMSettings are the settings of a workload manager, a plain value.
type WLMSettings struct {
	MayChangeNodes     bool          // the caller may drain and resume nodes
	CanReboot          bool          // Slurm has a RebootProgram
	RebootTimeout      time.Duration // Slurm's ResumeTimeout; 0 means no limit
	ResumesBootedNodes bool          // Slurm's ReturnToService is 2
}

// Node is a node as the workload manager sees it, a plain value. A node can be neither Idle nor
// Busy, for example right after a restart of the workload manager.
type Node struct {
	Name  string
	State string // in the workload manager's words; empty for an unknown node

	Busy       bool // a job is on the node: running, suspended or in its epilog
	Idle       bool // no job is on the node, and the workload manager is not about to reboot it or turn it off
	Responding bool // the node has registered, and responds
	Down       bool // the node gets no jobs until it is resumed, even if it responds
	Invalid    bool // the node has registered with less hardware than is configured
	Rebooting  bool // the workload manager has a reboot of its own pending or under way
	PoweringUp bool // the node is started for a job, which a drain would requeue
	Asleep     bool // the workload manager turns the node off to save power, or has done so

	CompletingJobs string // IDs of the jobs that have ended, but still hold the node: "41,42"

	Drained    bool      // the node gets no new jobs
	Reason     string    // why the node is drained or down
	ReasonTime time.Time // when Reason was set, by the clock of Booted
	Booted     time.Time // when its operating system started, to within 2 seconds; zero if unknown
}

// AcceptsJobs reports whether the workload manager would start a job on the node.
func (n Node) AcceptsJobs() bool { return n.Responding && !n.Down && !n.Invalid && !n.Drained }

// isOut reports whether the node is out of service until somebody resumes it. The drain of a
// pending "scontrol reboot ASAP" ends by itself.
func (n Node) isOut() bool { return (n.Drained || n.Down) && !n.Rebooting }

// isSilent reports whether the node did not respond, and nothing explains that.
func (n Node) isSilent() bool {
	return !n.Responding && !n.Busy && !n.Asleep && !n.Rebooting && !n.hasFailureMark()
}

// isDoubtful reports whether the node may be broken already. A node that was not read is not.
func (n Node) isDoubtful() bool {
	isOutForOthers := n.isOut() && !n.IsDrainedBySession()
	return n.State != "" && (isOutForOthers || n.Invalid || n.isSilent())
}
