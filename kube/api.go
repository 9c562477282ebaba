package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/printable"
)

// API is the part of the Kubernetes API that this package uses. Package kube/kubeclient implements
// it for real clusters. Implementations are safe for concurrent use.
//
// Kinds of errors: NotFound for a missing object; Conflict when the object has another UID or a
// newer version; Unauthenticated and Denied; Invalid for requests that the server calls invalid;
// Unavailable when the server cannot be reached or is busy; and Unknown for a write whose response
// was lost.
//
// API may gain methods before v1: see "Compatibility" in docs/limits.md.
type API interface {
	Nodes
	Pods
	Objects
	ObjectWriter
	// DryRun returns a client whose writes are server-side dry runs.
	DryRun() DryRunner
	// EvictionSemaphore limits the running evictions of all drains that share this client. A send
	// takes a slot, a receive frees it. With a nil channel, each drain has only its own limit.
	EvictionSemaphore() chan struct{}
}

// DryRunner sends writes that the API server authorizes, validates and passes through admission
// control, but does not store (Kubernetes API concepts, "Dry-run"). Each method returns the errors
// of the [API] method with the same name. If an admission webhook does not support dry runs, the
// error wraps [errors.ErrUnsupported].
type DryRunner interface {
	CreateNode(ctx context.Context, n Node) error
	PatchNode(ctx context.Context, name string, p NodePatch) (Node, error)
	DeleteNode(ctx context.Context, name, uid string) error
	DeletePod(ctx context.Context, p PodRef, grace *time.Duration) error
}

// Nodes is the part of [API] for nodes.
type Nodes interface {
	// Node returns the current state of a node. An unknown node is NotFound.
	Node(ctx context.Context, name string) (Node, error)
	// Nodes returns all nodes, in the order of their names.
	Nodes(ctx context.Context) ([]Node, error)
	// PatchNode changes a node, and returns the changed node. A patch that sets p.Unschedulable is
	// made as [FieldManager]. Any other patch must leave [Node.CordonedAt] unchanged. Conflict: the
	// node's version is no longer p.Version.
	PatchNode(ctx context.Context, name string, p NodePatch) (Node, error)
	// CreateNode creates a Node, as [FieldManager], with the name, labels, annotations, cordon,
	// taints, provider ID and capacity of n. Conflict: the name is taken.
	CreateNode(ctx context.Context, n Node) error
	// DeleteNode removes the Node object with that name and UID. NotFound: there is no node of that
	// name. Conflict: the node has another UID.
	DeleteNode(ctx context.Context, name, uid string) error
}

// Pods is the part of [API] for pods.
type Pods interface {
	// Pods returns the current pods that match the query, and the resource version of the list.
	Pods(ctx context.Context, q PodQuery) (PodList, error)
	// WatchPods calls on for each change after version, in order, from one goroutine. WatchPods
	// returns an error when ctx has ended, on's error, a [GoneError] when the server no longer
	// knows the version, and nil when the server ends the watch. After nil, list the pods again.
	WatchPods(ctx context.Context, q PodQuery, version string, on func(PodChange) error) error
	// Evict requests the eviction of the pod with that UID (pods/eviction). A nil grace means the
	// pod's own grace period. After a nil error, the pod has yet to end. A refusal because of
	// disruption budgets is a [BlockedError].
	Evict(ctx context.Context, p PodRef, grace *time.Duration) error
	// DeletePod deletes the pod with that UID without regard to disruption budgets. A grace of 0
	// removes the object even if its containers still run.
	DeletePod(ctx context.Context, p PodRef, grace *time.Duration) error
	// Budgets returns the disruption budgets of a namespace; "" means all namespaces.
	Budgets(ctx context.Context, namespace string) ([]Budget, error)
}

// Objects is the part of [API] that reads all other objects: ConfigMaps, Secrets, Endpoints and
// custom resources.
type Objects interface {
	// Objects returns the objects that match the query. If the query has a Name and there is no
	// such object, the error is NotFound. A resource that the server does not serve is NotFound
	// too.
	Objects(ctx context.Context, q ObjectQuery) ([]Object, error)
}

// ObjectWriter is the part of [API] that writes objects other than nodes and pods. The
// query names one object; its Labels are ignored.
type ObjectWriter interface {
	// CreateObject creates an object from its JSON manifest. Conflict: the name is taken.
	CreateObject(ctx context.Context, q ObjectQuery, manifest json.RawMessage) error
	// UpdateObject replaces an object by its JSON manifest. Invalid: the manifest has no
	// metadata.resourceVersion. Conflict: the object has another version, or another UID than
	// metadata.uid, if that is set. NotFound: there is no object of that name. For a deleted
	// object, a manifest with a UID can get Conflict instead.
	UpdateObject(ctx context.Context, q ObjectQuery, manifest json.RawMessage) error
	// DeleteObject deletes the object with that UID, which is required. NotFound: there is no
	// object of that name. Conflict: the object has another UID.
	DeleteObject(ctx context.Context, q ObjectQuery, uid string) error
}

// Meta is the metadata of an object (Kubernetes API conventions, "Metadata"). Do not change its
// maps and slices.
type Meta struct {
	Namespace   string // empty for cluster-scoped objects, such as nodes
	Name        string
	UID         string
	Version     string // resourceVersion
	Labels      map[string]string
	Annotations map[string]string
	Created     time.Time
	Deleting    time.Time // when the deletion was requested; zero if it was not
	Finalizers  []string
	Owners      []Owner
}

// Owner is an owner reference.
type Owner struct {
	APIVersion, Kind, Name, UID string
	Controller                  bool
}

// ControlledBy returns the controlling owner, or nil.
func (m Meta) ControlledBy() *Owner {
	for i, o := range m.Owners {
		if o.Controller {
			return &m.Owners[i]
		}
	}
	return nil
}

// Node is a node of the cluster.
type Node struct {
	Meta
	Unschedulable bool // cordoned
	// CordonManager is the client that cordoned the node (metadata.managedFields, of
	// spec.unschedulable). This module is [FieldManager]. "" means that the node is not cordoned,
	// or the client is unknown.
	CordonManager string
	// CordonedAt is when CordonManager cordoned the node. For another client, the time may be
	// later: the API server records only a field manager's last write.
	CordonedAt     time.Time
	Taints         []Taint
	ProviderID     string // spec.providerID
	Conditions     []Condition
	BootID         string   // ID of the last boot that the kubelet reported; "" before its first report
	Address        string   // the first InternalIP of the status, else the first ExternalIP, else ""
	KubeletVersion string   // version of the kubelet: "v1.32.9"
	Volumes        []string // status.volumesAttached: "kubernetes.io/csi/<driver>^<handle>"
	// Capacity is status.capacity: quantities by resource name, such as "memory": "16Gi".
	Capacity map[string]string
}

// FieldManager is the name of this module as a client of the API server (Kubernetes concepts,
// "Server-Side Apply", field management). Node patches that leave the cordon alone use
// FieldManager + "-settings".
const FieldManager = "lifecycle"

// Taint is a taint of a node.
type Taint struct {
	Key, Value, Effect string
}

// IsTransient reports whether a controller sets and removes the taint to report the state of its
// node, as opposed to a taint that reserves the node. Kubernetes and cloud providers have such
// taints, and by default Cilium taints each node whose agent is not ready (Cilium, "Considerations
// on Node Pool Taints and Unmanaged Pods").
func (t Taint) IsTransient() bool {
	return strings.HasPrefix(t.Key, "node.kubernetes.io/") ||
		strings.HasPrefix(t.Key, "node.cloudprovider.kubernetes.io/") ||
		// Cilium's taint has this prefix in clusters that run the autoscaler.
		strings.HasPrefix(t.Key, "ignore-taint.cluster-autoscaler.kubernetes.io/") ||
		t.Key == "node.cilium.io/agent-not-ready"
}

// Condition is a condition of a node or a pod. Status is "True", "False" or "Unknown".
type Condition struct {
	Type, Status, Reason, Message string
	Since                         time.Time // lastTransitionTime
}

// Ready reports whether the node is ready according to its kubelet, and if not, why.
func (n Node) Ready() (ok bool, why string) { return isReadyConditionTrue(n.Conditions) }

func isReadyConditionTrue(conditions []Condition) (ok bool, why string) {
	for _, c := range conditions {
		if c.Type == "Ready" {
			why = fmt.Sprintf("Ready is %s: %s %s", c.Status, c.Reason, c.Message) // a kubelet may write any text
			return c.Status == "True", printable.SanitizeLine(why, 1000)
		}
	}
	return false, "the Ready condition is missing"
}

// NodePatch is a change of a node. Fields that are nil or absent stay unchanged.
type NodePatch struct {
	// expected resourceVersion; Conflict if the node has changed since. Empty means any.
	Version       string
	Unschedulable *bool              // cordon, uncordon
	Labels        map[string]*string // nil removes
	Annotations   map[string]*string // nil removes
	Taints        *[]Taint           // replaces all taints; needs Version
}

// Phase is a pod's phase (PodStatus, "phase").
type Phase string

// The pod phases.
const (
	Pending   Phase = "Pending"
	Running   Phase = "Running"
	Succeeded Phase = "Succeeded"
	Failed    Phase = "Failed"
)

// Pod holds the fields of a Kubernetes pod that this module uses.
type Pod struct {
	Meta
	Node        string // the node that the pod is bound to, or ""
	Phase       Phase
	Conditions  []Condition
	EmptyDirs   []string // names of its emptyDir volumes
	Claims      []string // names of its PersistentVolumeClaims
	HostPaths   []string // the node's paths that its containers mount for writing, sorted
	Containers  []Container
	GracePeriod time.Duration // terminationGracePeriodSeconds
	// Restarts is the sum of the restart counts of all containers, including init containers and
	// sidecars. A reboot of the node counts as a restart.
	Restarts int
	// ToleratesCordon reports whether the scheduler may bind the pod to a cordoned node (it
	// tolerates node.kubernetes.io/unschedulable).
	ToleratesCordon bool
}

// Container is a container of a pod.
type Container struct {
	Name, Image string
	Ready       bool
}

// Ref returns a reference to exactly this pod.
func (p Pod) Ref() PodRef { return PodRef{Namespace: p.Namespace, Name: p.Name, UID: p.UID} }

// Ready reports whether the pod is ready, and if not, why.
func (p Pod) Ready() (ok bool, why string) { return isReadyConditionTrue(p.Conditions) }

// IsFinished reports whether the pod is in a terminal phase: Succeeded or Failed.
func (p Pod) IsFinished() bool { return p.Phase == Succeeded || p.Phase == Failed }

// IsMirror reports whether the pod is the mirror of a static pod, which only its kubelet can stop.
func (p Pod) IsMirror() bool { _, ok := p.Annotations[mirrorAnnotation]; return ok }

const mirrorAnnotation = "kubernetes.io/config.mirror"

// PodRef names one pod. With a UID, a PodRef never matches a later pod of the same name.
type PodRef struct {
	Namespace, Name, UID string
}

func (r PodRef) String() string { return r.Namespace + "/" + r.Name }

// PodQuery selects pods. Empty fields match all pods.
type PodQuery struct {
	Namespace string
	Node      string // name of the node that the pod is bound to
	Labels    string // label selector, such as "app=etcd,tier!=test"
	Phase     Phase  // status.phase, such as Pending
}

// PodList is a list of pods with its resource version.
type PodList struct {
	Version string
	Pods    []Pod
}

// PodChange is one change from a watch. For a deleted pod, Pod is its last state.
type PodChange struct {
	Deleted bool
	Pod     Pod
}

// Budget is a PodDisruptionBudget (policy/v1).
type Budget struct {
	Meta
	Selector *Selector // nil selects no pods
	// AlwaysEvictUnhealthy permits the eviction of pods that are not ready, whatever the budget
	// allows (unhealthyPodEvictionPolicy).
	AlwaysEvictUnhealthy bool
	Allowed              int // disruptionsAllowed
	Healthy              int // currentHealthy
	Desired              int // desiredHealthy
	Expected             int // expectedPods
	// MinAvailable and MaxUnavailable are a number or a percentage, as in the object, or "".
	MinAvailable, MaxUnavailable string
}

// Selector is a label selector. An empty Selector matches all pods of the namespace.
type Selector struct {
	MatchLabels      map[string]string
	MatchExpressions []Requirement
}

// Requirement is one expression of a [Selector]. Operator is In, NotIn, Exists or DoesNotExist.
type Requirement struct {
	Key, Operator string
	Values        []string
}

// Object is a Kubernetes object of any kind: its metadata and its complete JSON.
type Object struct {
	Meta
	JSON json.RawMessage
}

// ObjectQuery selects objects. Resource is required; other empty fields match all objects.
type ObjectQuery struct {
	Group, Version string // "" and "v1" for the core group
	Resource       string // "configmaps", "secrets", "endpoints", "postgresqls"
	Namespace      string
	Name           string
	Labels         string
}

// BlockedError is the server's refusal to evict a pod because of disruption budgets: 429 with the
// cause DisruptionBudget, or 500 when more than one budget covers the pod. Its kind is
// Precondition.
type BlockedError struct {
	Pod        PodRef             `json:"pod"`
	Message    string             `json:"message"`    // the server's message
	RetryAfter lifecycle.Duration `json:"retryAfter"` // Retry-After, if the server sent it
}

// Unwrap returns Precondition, the kind of the refusal.
func (e *BlockedError) Unwrap() error { return lifecycle.Precondition }

// ErrorType implements [lifecycle.DurableError].
func (*BlockedError) ErrorType() string { return "kube.BlockedError" }

func (e *BlockedError) Error() string { return "cannot evict " + e.Pod.String() + ": " + e.Message }

// GoneError reports that the resource version at which a watch should start has expired (HTTP 410).
// List the pods again.
type GoneError struct {
	Version string `json:"version"`
}

// ErrorType implements [lifecycle.DurableError].
func (*GoneError) ErrorType() string { return "kube.GoneError" }

func (e *GoneError) Error() string {
	return "the server does not know version " + e.Version + " any more (410)"
}
