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
// Examples: ExampleDrain, ExamplePredictDrain and ExampleStuckError.
//
// By default, a drain respects disruption budgets, and refuses a pod that would lose data or not be
// recreated. [Drain] lists what happens to each pod. Only its owner undoes a cordon: see [Cordon].
//
// [SnapshotNode], [RemoveNode], [RecreateNode], [AwaitAndRestoreNode] and [HasRejoined] are for
// nodes that are rebuilt. [CheckMayReplaceNode] verifies the permissions for that in advance.
//
// [WaitReady] waits for a node, and [AttachedVolumes] tells whether a drained node still
// holds volumes. [API] is the interface to the cluster: package kube/kubeclient implements it for
// real clusters, package fakes in memory, and package kube/kubetest tests implementations. All
// functions are safe for concurrent use.
package kube
