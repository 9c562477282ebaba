// Package kubetest is a conformance suite for implementations of kube.API. Run it against a test
// cluster:
//
//	func TestConforms(t *testing.T) {
//		kubetest.Run(t, kubetest.Harness{
//			API:       kubeclient.New(clientset),
//			Node:      "ncn-w001",
//			AddPod:    …, // creates a pod that is running and ready
//			AddBudget: …,
//		})
//	}
//
// The suite changes the node's cordon, labels, annotations and taints, and restores them
// afterwards. It also creates and deletes a Node of its own. Objects that it creates in its
// namespace are left behind. Each change must become visible within [Harness.Timeout].
package kubetest
