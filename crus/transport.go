package crus

import (
	"context"
	"fmt"
	"time"

	"github.com/ncnkit/lifecycle/crus/internal/slots"
	"github.com/ncnkit/lifecycle/internal/printable"
)

// Groups manages named groups of nodes. Implementations must be safe for concurrent use, and return
// [github.com/ncnkit/lifecycle.NotFound] for an unknown group.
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

// Boot reboots nodes into a template's image. Implementations must be safe for concurrent use.
//
// The caller chooses the request id: up to 40 characters from a-z, 0-9 and -. Several calls to
// Start may share an id. Implementations associate each node with its request, so that another
// process can look up the node's progress.
//
// Boot may gain methods before v1: see "Compatibility" in docs/limits.md.
type Boot interface {
	// CheckCanBoot returns nil if the template can boot all of these nodes. It changes nothing. An
	// unknown template is NotFound, and an unusable one is Invalid. If the template's only problem
	// is that it does not select some of the nodes, the Invalid error wraps an [UncoveredError].
	CheckCanBoot(ctx context.Context, template string, nodes []string) error
	// Start requests a reboot of exactly these nodes. Their status must be [BootNone] or
	// [BootPartial].
	Start(ctx context.Context, id, template string, nodes []string) error
	// Status returns the request's progress for each node, in the same order as nodes.
	Status(ctx context.Context, id string, nodes []string) ([]BootStatus, error)
	// Cancel withdraws the request, so that nothing further happens to the nodes. Other nodes of
	// the request that were not touched yet may return to [BootNone]. Canceling an unknown or
	// finished request is not an error.
	Cancel(ctx context.Context, id string, nodes []string) error
	// Traits describes the service. It does no I/O.
	Traits() BootTraits
}

// UncoveredError reports the nodes that a boot template does not currently select. A session
// accepts such a template if it names the upgrading group, because each node joins that group
// before it boots.
type UncoveredError struct {
	Template string
	Nodes    []string // the nodes that the template does not select; at least one
	Groups   []string // the groups that the template names
}

func (e *UncoveredError) Error() string {
	return fmt.Sprintf("the template %s does not cover %s: add them to a boot set",
		e.Template, printable.JoinNames(e.Nodes))
}

// BootTraits describes a [Boot].
type BootTraits struct {
	// PowersOn is true if the service can boot a node that is powered off. Otherwise, sleeping
	// nodes are deferred.
	PowersOn bool
	// Queues is true if the service may still start a request shortly after Cancel. The session
	// then watches a failed node for 15 times Session.SettleTime.
	Queues bool
	// UsesWLM is true if the workload manager reboots the nodes, so [Check] examines its settings.
	UsesWLM bool
	// IgnoresTemplate is true if the service does not select an image. A session that names a
	// template then requires Session.Image; otherwise nodes would count as upgraded while still
	// running their old image.
	IgnoresTemplate bool
	// StartLimiter limits concurrent calls to Start, with one node per call. The other nodes wait
	// untouched, so a cancel or a stop leaves them as they are. Traits must always return the same
	// limiter, so that all sessions share it. Default: no limit.
	StartLimiter StartLimiter
}

// StartLimiter limits the concurrent calls that sessions make to [Boot].Start. Copies share the
// limit. The zero value sets no limit.
type StartLimiter struct{ pool slots.Pool }

// NewStartLimiter returns a limiter for n concurrent calls. If n is less than 1, it sets no limit.
func NewStartLimiter(n int) StartLimiter { return StartLimiter{make(slots.Pool, max(n, 0))} }

// BootState is the progress of a node's reboot.
type BootState string

// The states of a reboot.
const (
	BootNone    BootState = ""        // no reboot is requested; Start may be called
	BootPartial BootState = "partial" // interrupted after the node was touched; Start continues
	BootRunning BootState = "running" // the request is queued or in progress
	BootDone    BootState = "done"    // the boot service has done its part without an error
	BootSkipped BootState = "skipped" // the boot service left the node out and has not touched it
	BootFailed  BootState = "failed"  // the node may be off, or run any image
)

// BootStatus is the state of a node's reboot, with a message. It is a plain value.
type BootStatus struct {
	State   BootState
	Message string // human-readable: what is happening, or what failed
}

// WLM is a workload manager. Each call handles many nodes. Implementations must be safe for
// concurrent use.
//
// WLM may gain methods before v1: see "Compatibility" in docs/limits.md.
type WLM interface {
	// PartitionNodes returns the nodes of a partition. An unknown or empty partition is NotFound.
	PartitionNodes(ctx context.Context, name string) ([]string, error)
	// NodeStates returns the state of each node, in the same order as nodes.
	NodeStates(ctx context.Context, nodes []string) ([]Node, error)
	// Drain stops new jobs from starting on the nodes; running jobs continue. The reason replaces
	// an earlier one.
	Drain(ctx context.Context, nodes []string, reason string) error
	// Resume returns drained and down nodes to service. Nodes that are in service are ignored.
	Resume(ctx context.Context, nodes []string) error
	// Undrain clears the drain on nodes. A node that is down stays down.
	Undrain(ctx context.Context, nodes []string) error
	// Fail drains nodes that need an administrator's attention.
	Fail(ctx context.Context, nodes []string, reason string) error
	// Wake powers on nodes that are off to save power. Drained nodes stay drained.
	Wake(ctx context.Context, nodes []string) error
	// Settings returns the settings that an upgrade depends on. It changes nothing.
	Settings(ctx context.Context) (WLMSettings, error)
}

// WLMSettings holds the workload manager settings that affect an upgrade. It is a plain value.
type WLMSettings struct {
	MayChangeNodes     bool          // the caller may drain and resume nodes
	CanReboot          bool          // Slurm has a RebootProgram
	RebootTimeout      time.Duration // Slurm's ResumeTimeout; 0 means no limit
	ResumesBootedNodes bool          // Slurm's ReturnToService is 2
}

// Node is a node's state as the workload manager reports it. It is a plain value. A node can be
// neither Idle nor Busy, for example right after the workload manager restarts.
type Node struct {
	Name  string
	State string // as the workload manager reports it; empty for an unknown node

	Busy       bool // a job is on the node: running, suspended or in its epilog
	Idle       bool // no job is on the node, and the workload manager is not about to reboot it or turn it off
	Responding bool // the node has registered and is reachable
	Down       bool // the node gets no jobs until it is resumed, even if it responds
	Invalid    bool // the node has registered with less hardware than is configured
	Rebooting  bool // the workload manager has a reboot of its own pending or in progress
	PoweringUp bool // the node is powering up for a job, which a drain would requeue
	Asleep     bool // the node is powering down or powered down to save power

	CompletingJobs string // IDs of the jobs that have ended, but still hold the node: "41,42"

	Drained    bool      // the node gets no new jobs
	Reason     string    // why the node is drained or down
	ReasonTime time.Time // when Reason was set, on the same clock as Booted
	Booted     time.Time // when its operating system started, to within 2 seconds; zero if unknown
}

// AcceptsJobs reports whether the workload manager would start a job on the node.
func (n Node) AcceptsJobs() bool { return n.Responding && !n.Down && !n.Invalid && !n.Drained }

// isOutOfService reports whether the node is out of service until someone resumes it. The drain set
// by a pending "scontrol reboot ASAP" does not count, because it ends by itself.
func (n Node) isOutOfService() bool {
	if n.Rebooting {
		return false
	}
	return n.Drained || n.Down
}

// isUnreachable reports whether the node is not responding, for no known reason.
func (n Node) isUnreachable() bool {
	return !n.Responding && !n.Busy && !n.Asleep && !n.Rebooting && !n.hasFailureMark()
}

// isSuspect reports whether the node may already be broken. It is false if the node's state has
// not been read.
func (n Node) isSuspect() bool {
	if n.State == "" {
		return false
	}
	isOutForOtherReason := n.isOutOfService() && !n.IsDrainedBySession()
	return isOutForOtherReason || n.Invalid || n.isUnreachable()
}
