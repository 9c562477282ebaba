// Package kubetest tests implementations of kube.API. The test of an implementation runs the suite
// on a test cluster:
//
//	func TestConforms(t *testing.T) {
//		kubetest.Run(t, kubetest.Harness{
//			API:       kubeclient.New(clientset),
//			Node:      "ncn-w001",
//			AddPod:    …, // makes a pod that runs and is ready
//			AddBudget: …,
//		})
//	}
//
// The suite changes the node's cordon, labels, annotations and taints, and restores them. Objects
// that the suite adds stay in its namespace. It also creates and deletes a Node of its own.
// Each effect must be visible within [Harness.Timeout].
package kubetest
