// Package memkube controls the Kubernetes part of a fakes.Cluster. Tests get an [Admin] from
// fakes.Cluster.Kubernetes.
//
// Masters and workers are nodes; the API server runs on the masters, if there are any. 40 s after a
// machine goes down, its node becomes NotReady, and 5 minutes later, its pods are deleted. A booted
// machine joins 10 s after the end of cloud-init, with only the labels of the kubelet and kubeadm.
// A new cluster has a few services, including an etcd and a Postgres cluster in pods. Deployments,
// StatefulSets and DaemonSets replace their pods, and a scheduler assigns them to nodes. Pods are
// ready after 10 s, and terminate within 2 s. PodDisruptionBudgets are updated on every change.
//
// A Deployment has one ReplicaSet, which counts only the pods that it controls. It replaces a pod
// that gets another controller, as in a drain with [kube.Policy].StartFirst, and deletes surplus
// pods, unready ones first.
//
// Clients can create and update pods. Nodes have no preloaded images, so a pod with
// imagePullPolicy Never gets its sandbox after 2 s, and then waits with the reason
// ErrImageNeverPull.
//
// # What is not simulated
//
// Pods have no resource requests, and no placement rules beyond those of [Workload]. Pods tolerate
// no taints, except the cordon taint if their Workload says so. DaemonSets have a pod on every
// node. Controllers react at once. Kubelets write no heartbeats, so resource versions change only
// with relevant updates. Objects other than nodes, pods and PodDisruptionBudgets never change by
// themselves, except the status of ReplicaSets and the leader records of Postgres clusters. The
// checks do not know a drain's policy: use [Admin.AllowBudgetOverride].
package memkube

import (
	"time"

	"github.com/ncnkit/lifecycle/kube"
)

// Admin lets tests act as an administrator of the Kubernetes part of the cluster. Injected faults
// do not apply to its methods. Actions on an unknown node or pod do nothing, and a [kube.PodRef]
// without UID matches any pod of that name. Admin is safe for concurrent use.
//
// Only package fakes implements Admin, and later versions may add methods.
type Admin interface {
	JobAdmin

	// AddPod adds a pod without a workload, and returns the pod. By default, the pod is in the
	// namespace default, is running and ready, and has a grace period of 30 s. If a pod of that
	// name exists, AddPod returns the existing pod unchanged. A controller can put a pod on a
	// cordoned node only if the pod ignores the cordon, so such a pod gets ToleratesCordon.
	AddPod(p kube.Pod) kube.Pod

	// AddWorkload adds a workload with its pods, which have been running and ready for an hour.
	AddWorkload(w Workload)

	// ScaleDeployment sets the replicas of a Deployment that AddWorkload has added.
	ScaleDeployment(namespace, name string, replicas int)

	// AddBudget adds a PodDisruptionBudget. Its status is computed from the pods.
	AddBudget(b kube.PodDisruptionBudget)

	// RemoveBudget removes a PodDisruptionBudget.
	RemoveBudget(namespace, name string)

	// SetObject adds or replaces an object. o.JSON must have apiVersion and kind; otherwise, the
	// error is Invalid. Metadata missing from o.Meta is taken from o.JSON.
	SetObject(o kube.Object) (err error)

	// RemoveObjects removes the objects that match the query, ignoring its labels.
	RemoveObjects(q kube.ObjectQuery)

	// Pods returns all pods, sorted by namespace and name.
	Pods() []kube.Pod

	// Node returns a node, and reports whether the node exists.
	Node(name string) (node kube.Node, ok bool)

	// Cordon cordons a node on behalf of the administrator named in by. A node that is already
	// cordoned is unchanged.
	Cordon(name, by string)

	// Uncordon uncordons a node on behalf of an administrator, regardless of who cordoned it.
	Uncordon(name string)

	// ChangeNode changes a node on behalf of another client. change gets a copy of the node, and
	// may change its maps and slices.
	ChangeNode(name string, change func(*kube.Node))

	// RemoveNode deletes a Node on behalf of an administrator.
	RemoveNode(name string)

	// ChangePod changes a pod's labels, annotations, phase or conditions, like a kubelet or
	// operator.
	ChangePod(p kube.PodRef, change func(*kube.Pod))

	// RemovePod removes a pod at once, like a forced deletion by another client.
	RemovePod(p kube.PodRef)

	// SetFinalizers sets a pod's finalizers, which keep the object after its containers have
	// terminated. Since Kubernetes 1.27, the pod's phase is then Succeeded. An empty list lets a
	// pending deletion complete.
	SetFinalizers(p kube.PodRef, finalizers ...string)

	// SetPodStopTime sets how long the pod takes to stop after its deletion, up to its grace
	// period. Default: 2 s.
	SetPodStopTime(p kube.PodRef, takes time.Duration)

	// SetCrashLoop makes a pod crash after each lifetime, even after a reboot of its node. Like a
	// pod without a readiness probe, it is ready between its crashes. The kubelet's back-off
	// doubles from 10 s to 5 minutes. A lifetime of 0 ends the crash loop.
	SetCrashLoop(p kube.PodRef, lifetime time.Duration)

	// StopAPIServer makes the API server unreachable for a time, and ends all watches with an
	// error.
	StopAPIServer(long time.Duration)

	// AllowBudgetOverride permits deleting pods in the namespace despite their
	// PodDisruptionBudgets. By default, such deletions violate I8.
	AllowBudgetOverride(namespace string)

	// StopKubelet stops a node's kubelet, while the machine and its containers keep running. 40 s
	// later, the Node becomes NotReady. Deleted pods on the node remain Terminating. The next boot
	// starts the kubelet again.
	StopKubelet(name string)

	// BreakRuntime keeps a node's container runtime from creating pod sandboxes, as a wrong sandbox
	// image does. The Node and its running pods stay ready, but new pods stay Pending. The fault
	// lasts until RepairRuntime, so after a boot none of the node's pods becomes ready. It does not
	// affect the node's etcd member or API server.
	BreakRuntime(name string)

	// RepairRuntime undoes BreakRuntime, and the node's waiting pods start.
	RepairRuntime(name string)
}

// Workload describes a pod controller, for [Admin.AddWorkload].
type Workload struct {
	Kind            string // Deployment, StatefulSet or DaemonSet
	Namespace, Name string
	Replicas        int               // ignored for a DaemonSet
	Labels          map[string]string // pod labels; nil means app=Name
	Annotations     map[string]string // pod annotations
	EmptyDirs       []string
	HostPaths       []string         // absolute paths that the pods mount for writing
	Containers      []kube.Container // nil means one with the workload's name
	Grace           time.Duration    // termination grace period; 0 means 30 s
	StopTime        time.Duration    // how long a pod takes to stop; 0 means 2 s
	On              []string         // the nodes of the first pods; the scheduler assigns the others
	ToleratesCordon bool             // the pods tolerate the cordon taint; always true for a DaemonSet
	AntiAffinity    bool             // no two of the pods may share a node
	Pinned          bool             // pods run only on the nodes in On, one each, as with local volumes

	Claims     []string      // names of the pods' PersistentVolumeClaims; no volumes are attached
	StartTime  time.Duration // how long a scheduled pod takes to become ready; 0 means 10 s
	NeverReady bool          // pods that start after AddWorkload run, but never become ready

	// These fields apply to a Deployment. Rollouts are not simulated.
	Recreate       bool          // the strategy is Recreate instead of RollingUpdate
	MaxSurge       string        // a number or a percentage; "" means 25%
	MinReady       time.Duration // minReadySeconds
	ReadinessProbe bool          // the pod template has a readiness probe
	// Quota is the number of pods that a ResourceQuota allows; 0 means no limit. While it keeps the
	// ReplicaSet from creating a pod, the ReplicaSet has the condition ReplicaFailure.
	Quota int

	// NodeName is the pod template's spec.nodeName. Such pods bypass the scheduler, so an evicted
	// pod is replaced on the same node, even if that node is cordoned or tainted.
	NodeName string

	// ToleratesAllTaints applies to a DaemonSet. By default, it tolerates only the master and node
	// condition taints.
	ToleratesAllTaints bool
}
