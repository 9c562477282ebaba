// Package kube cordons, drains and uncordons Kubernetes nodes. When a node is rebuilt, it also
// replaces the Node object and restores its labels, annotations and taints.
//
//	api := kubeclient.New(clientset) // or the in-memory API from package fakes
//
//	p, err := kube.PredictDrain(ctx, api, "ncn-w001") // read-only
//	for _, f := range p.BlockedPods() {
//		log.Printf("%s will wait: %s", f.Pod, f.Reason)
//	}
//	err = kube.Drain(ctx, api, "ncn-w001", kube.WithTimeout(20*time.Minute),
//		kube.WithProgress(func(p kube.Progress) { log.Print(p) })) // names the blocking pods
//	stuck := (*kube.StuckError)(nil)
//	if errors.As(err, &stuck) { … } // the pods that remained at the timeout
//	err = kube.Uncordon(ctx, api, "ncn-w001")
//
// Examples: ExampleDrain, ExamplePredictDrain and ExampleStuckError.
//
// By default, a drain respects PodDisruptionBudgets and refuses to evict a pod that would lose data
// or would not be recreated. [Drain] lists what happens to each pod. A cordon can be undone only by
// its owner; see [Cordon].
//
// To rebuild a node, use [SnapshotNode], [RemoveNode], [RecreateNode], [AwaitAndRestoreNode] and
// [HasRejoined]. [CheckMayReplaceNode] verifies the necessary permissions in advance.
//
// [WaitReady] waits for a node to become ready, and [AttachedVolumes] lists the volumes that are
// still attached to a drained node. [API] is the interface to the cluster: package kube/kubeclient
// implements it for real clusters, package fakes implements it in memory, and package kube/kubetest
// has a conformance suite. All functions are safe for concurrent use.
package kube
