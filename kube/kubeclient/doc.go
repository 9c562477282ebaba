// Package kubeclient connects package kube to real Kubernetes clusters: it implements kube.API with
// client-go.
//
//	api := kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: "/etc/kubernetes/admin.conf"})
//	err := kube.Drain(ctx, api, "ncn-w001", kube.WithTimeout(15*time.Minute))
//
// [New] takes an existing clientset. [Config] describes rate limits, timeouts and connections.
// ExampleNewFromConfig runs against the server of package fakekube.
//
// The package works with Kubernetes 1.20 and later.
//
// The constructors do no I/O and do not fail. With a wrong configuration, every call returns
// Invalid; a kubeconfig file is read again at each attempt.
//
// # Reads
//
// Every read returns the current state from the API server (resourceVersion unset). There is no
// informer, because a drain that decides by an outdated cache could release a node too early, or
// evict the wrong pod. One watch per node keeps the number of requests low.
//
// # Credentials
//
// client-go reads the token files, exec plug-ins and client certificates of a kubeconfig again when
// they change or expire. Only a change of the kubeconfig itself needs a new client. Credentials are
// removed from every error, in case a proxy returns them.
//
// # RBAC permissions
//
// The file clusterrole.yaml, which [ClusterRoleYAML] returns, has exactly the permissions that
// packages kube and kubeclient need.
package kubeclient
