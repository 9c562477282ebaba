// Package kube takes nodes out of service in a Kubernetes cluster, and returns them: cordon, drain and uncordon. For a node that
// is rebuilt, the package removes the Node object, and restores its labels, annotations and taints when the node registers again.
//
//	api := kubeclient.New(clientset)                                 // or the fake of package fakes
//
//	p, err := kube.Predict(ctx, api, "ncn-w001")                     // reads only
//	for _, f := range p.Blocked() {
//		log.Printf("%s will wait: %s", f.Pod, f.Why)                 // "budget db never allows a disruption: …"
//	}
//	err = kube.Drain(ctx, api, "ncn-w001", kube.WithTimeout(20*time.Minute),
//		kube.WithProgress(func(p kube.Progress) { log.Print(p) }))   // who blocks it, and why, within one poll
//	stuck := (*kube.StuckError)(nil)
//	if errors.As(err, &stuck) { … }                                  // the same, at the deadline
//	err = kube.Uncordon(ctx, api, "ncn-w001")
//
// # What a drain does with a pod
//
// The first matching row applies. Rows without (*) agree with kubectl drain --ignore-daemonsets.
//
//	pod                                       fate
//	of a DaemonSet (apps/v1), not finished    stays
//	of a DaemonSet, finished                  evicted
//	mirror of a static pod                    stays
//	in a namespace with the rule skip         stays (*)
//	its deletion was asked for already        waited for, nothing is sent (*)
//	finished                                  evicted, whatever it holds
//	with emptyDir volumes                     refused, unless Policy.EmptyDir
//	without a controller                      refused, unless its namespace has the rule delete
//	any other                                 evicted
//
// Some pods tolerate a cordon. When a controller has started such a pod on the node since the cordon, the pod stays, because it
// would only be started again.
//
// When a pod is refused, the drain does not begin, and nothing is changed. When such a pod appears during the drain, for example
// from kubectl debug, it blocks the drain until it has finished or somebody has deleted it.
//
// # What a drain does with an answer
//
//	to an eviction                       what follows
//	accepted                             the pod is waited for; when a live list shows that it does not end, once more
//	refused because of budgets           asked again, when the budget allows it and after 1 to 5 polls; with the rule
//	                                     delete the pod is deleted, past its budgets
//	refused by an admission webhook      asked again after 1 to 5 polls; the pod is never deleted past the webhook
//	no such pod, or another UID          taken as gone when a watch or a live list says so too
//	server away or too slow              asked again after 1 to 5 polls
//	lost (Unknown)                       looked at in a live list; asked again when that shows no effect
//	Denied, Unauthenticated, Invalid     the drain ends
//
// A pod that has not ended 30 seconds after its grace period is reported as a blocker, with the reason, such as its finalizers or
// a node that is not ready. Pod objects are removed by force in one case only: the pod is ending, the node is not ready, and
// [WithProof] proves that its machine is off. Without proof, the containers might still be running, and a StatefulSet would start
// a duplicate. With [SkipStrandedPods], the drain leaves such pods behind instead of waiting.
//
// A drain uses one goroutine besides its caller's, and one for each running eviction; see [Limiter].
//
// # Owners of cordons
//
// [Cordon] and [Drain] record the owner of a cordon in the annotation lifecycle.ncnkit.io/cordoned-by: the run, or the owner of
// [WithOwner]. Only an [Uncordon] by the same owner undoes the cordon. A node that was cordoned before stays cordoned after a
// drain. An older driver of the same run is refused (Conflict). The annotation is ignored if somebody has since cordoned the node
// with kubectl, which the server records in metadata.managedFields: their cordon is kept.
//
// # Overview
//
// [AttachedVolumes] tells whether a drained node still holds volumes, and [LastHeartbeat] whether
// its kubelet reports. [Lock] excludes other processes that maintain the same cluster.
//
// [Remember], [Remove], [Rejoin] and [Rejoined] are for nodes that are rebuilt, [Ready] waits for a node, [Out] tells a rollout
// which nodes are out. [API] is the interface to the cluster: package kube/kubeclient implements it for real clusters, package
// fakes in memory, and package kube/kubetest tests implementations. All functions are safe for concurrent use.
package kube
