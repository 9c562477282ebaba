// Package kube takes nodes out of service in a Kubernetes cluster, and returns them: cordon, drain
// and uncordon. For a node that is rebuilt, the package replaces the Node object, and restores its
// labels, annotations and taints.
//
//	api := kubeclient.New(clientset) // or the fake of package fakes
//
//	p, err := kube.PredictDrain(ctx, api, "ncn-w001") // read-only
//	for _, f := range p.BlockedPods() {
//		log.Printf("%s will wait: %s", f.Pod, f.Reason)
//	}
//	err = kube.Drain(ctx, api, "ncn-w001", kube.WithTimeout(20*time.Minute),
//		kube.WithProgress(func(p kube.Progress) { log.Print(p) })) // names the blocking pods
//	stuck := (*kube.StuckError)(nil)
//	if errors.As(err, &stuck) { … } // the pods that were left at the deadline
//	err = kube.Uncordon(ctx, api, "ncn-w001")
//
// # How a drain treats each pod
//
// The first matching row applies. Rows without (*) agree with kubectl drain --ignore-daemonsets.
//
//	pod                                  behavior
//	in Policy.MustFinish, not finished   refused, unless the node is dead (*)
//	DaemonSet (apps/v1), not finished    skipped
//	DaemonSet, finished                  evicted
//	mirror of a static pod               skipped
//	in a namespace with the rule skip    skipped (*)
//	already being deleted                waited for; no eviction is sent (*)
//	finished                             evicted, even with local data
//	with emptyDir volumes                refused, unless Policy.EmptyDir is set
//	without a controller                 refused, unless its namespace has the rule unmanaged
//	any other                            evicted
//
// Some pods tolerate a cordon. When a controller has started such a pod on the node since the
// cordon, the pod stays, because it would only be started again.
//
// When a pod is refused, the drain does not begin, and nothing is changed. When such a pod appears
// during the drain, for example from kubectl debug, it blocks the drain until it has finished or
// somebody has deleted it. A pod that must finish first ends the drain at once, also if the pod
// gets its label during the drain. See also [HoldWhileBlocked].
//
// # How a drain handles responses to evictions
//
//	response                            action
//	accepted                            wait; retry if a live list shows no termination
//	refused by a disruption budget      retry when the budget allows it, and after 1 to 5
//	                                    polling intervals; with the rule delete, delete the pod
//	refused by an admission webhook     retry after 1 to 5 polling intervals; never delete the pod
//	no such pod, or a different UID     count the pod as gone once a watch or live list agrees
//	server unavailable or too slow      retry after 1 to 5 polling intervals
//	response lost (Unknown)             check a live list; retry if it shows no effect
//	Denied, Unauthenticated, Invalid    fail the drain
//
// A pod that has not ended 30 seconds after its grace period is reported as a blocker, with the
// reason, such as its finalizers or a node that is not ready. Pod objects are removed by force in
// one case only: the pod is terminating, the node is not ready, and [WithPowerOffProof] proves that
// its machine is off. Without proof, the containers might still be running, and a StatefulSet would
// start a duplicate. With [SkipStrandedPods], the drain leaves such pods behind instead of waiting.
//
// A drain uses one goroutine besides its caller's, and one for each running eviction; see
// [API].EvictionSemaphore.
//
// # Cordon ownership
//
// [Cordon] and [Drain] record the owner of a cordon in the annotation
// lifecycle.ncnkit.io/cordoned-by: the run, or the owner of [WithOwner]. Only an [Uncordon] by the
// same owner undoes the cordon. A node that was cordoned before stays cordoned after a drain. An
// older driver of the same run is refused (Conflict). The annotation is ignored if somebody has
// since cordoned the node with kubectl, which the server records in metadata.managedFields: their
// cordon is kept.
//
// # Overview
//
// [SnapshotNode], [RemoveNode], [RecreateNode], [AwaitAndRestoreNode] and [HasRejoined] are for
// nodes that are rebuilt.
//
// [WaitReady] waits for a node, and [AttachedVolumes] tells whether a drained node still
// holds volumes. [API] is the interface to the cluster: package kube/kubeclient implements it for
// real clusters, package fakes in memory, and package kube/kubetest tests implementations. All
// functions are safe for concurrent use.
package kube
