// Package kubemodel simulates the Kubernetes part of a fakes.Cluster: the API server's store, the
// controllers, the scheduler, the kubelets and Patroni. Tests use an [Admin], and HTTP servers a
// [Store]. Package memkube describes the behavior and its limits.
package kubemodel

import (
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// The operations of the API's calls. To inject faults, use fakes.KubeRead and the like.
const (
	OpRead         = "kube.read"
	OpWatch        = "kube.watch"
	OpEvict        = "kube.evict"
	OpCreatePod    = "kube.create-pod"
	OpDeletePod    = "kube.delete-pod"
	OpPatchNode    = "kube.patch-node"
	OpCreateNode   = "kube.create-node"
	OpDeleteNode   = "kube.delete-node"
	OpCreateObject = "kube.create-object"
	OpUpdateObject = "kube.update-object"
	OpDeleteObject = "kube.delete-object"
)

// Config describes a new [Cluster].
type Config struct {
	// Machines are all machines, sorted by name. The masters and workers become nodes.
	Machines []Machine
	// Version is the API server's version in a cluster without masters, such as "v1.24.17".
	Version string
	// Kubeadm replaces the pods of CSM by those of kubeadm, including etcd, and by one service.
	Kubeadm bool
	// Cilium replaces Weave as the network plugin.
	Cilium bool
	// CPS gives the first worker the label and the taint of a projector.
	CPS bool
	// EvictTime is the time that the API server needs to respond to an eviction.
	EvictTime time.Duration
	// EtcdClusterObjects gives the etcd in pods an EtcdCluster object.
	EtcdClusterObjects bool
	// Namespaces are created empty.
	Namespaces []string
	// Hooks are the Hook objects: name -> label.
	Hooks map[string]string
	// OnPatchByRun is called before a run changes a node. Required.
	OnPatchByRun func(by lifecycle.Execution, old, changed kube.Node)
}

// Machine is the machine that a node runs on. Its functions run with the lock held, and all but
// StaticPods are required.
type Machine struct {
	Node        lifecycle.Node
	State       func() MachineState
	OnNodeReady func() // called when the node becomes ready after a boot
	// OnNodeChanged is called after each change of the Node.
	OnNodeChanged func()
	// StaticPods reads the manifests. nil means none.
	StaticPods func() []StaticPod
}

// MachineState is the current state of a [Machine].
type MachineState struct {
	PoweredOn bool
	Up        bool // the operating system responds
	Boots     int  // changes with each boot
	BootID    string
	UUID      string

	KubeletVersion   string // such as "v1.24.17"
	APIServerVersion string // in the manifests of a master's static pods
	EtcdIsDown       bool   // the static pod of etcd, if there is one, fails

	KubeletTaints []kube.Taint // with which the kubelet registers
}

// machine is a Machine with the state of its kubelet.
type machine struct {
	Machine
	kubelet      bool // the kubelet runs, and its node is registered
	kubeletEpoch int  // counts the kubelet's stops and starts, so that an older timer does nothing
	// isUnverified means that a run has joined the machine, and nobody has cordoned its Node since.
	isUnverified bool
	manifests    []StaticPod // as the kubelet has last read them

	hasBrokenRuntime  bool // new pods stay Pending
	hasLostContainers bool // the kubelet has not yet reported that they have died
}
