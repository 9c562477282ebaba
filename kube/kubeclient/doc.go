// Package kubeclient connects package kube to real Kubernetes clusters: it implements kube.API with
// client-go.
//
//	api := kubeclient.New(clientset)                                     // use an existing clientset
//
//	api := kubeclient.NewFromConfig(kubeclient.Config{                            // or load a kubeconfig
//		Kubeconfig: "/etc/kubernetes/admin.conf",
//		Context:    "site",                                              // default: the current context
//	})
//
//	p, err := kube.PredictDrain(ctx, api, "ncn-w001")                         // find blocking pods
//	err = kube.Drain(ctx, api, "ncn-w001", kube.WithTimeout(15*time.Minute))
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
// # Limits
//
// There is no client-side rate limit unless [Config].REST sets one. With client-go's default of 5
// requests per second, a drain of 100 pods would take 20 s instead of half a second. The server
// protects itself (API Priority and Fairness): its 429 is the kind Unavailable, and package kube
// retries. [Config].MaxEvictions limits the evictions that run at the same time in all drains
// that share the client. A clientset that is given to [New] keeps its own limits.
//
// # Unresponsive servers
//
// Every call, and the first answer to a watch, has the deadline [Config].Timeout. A watch that
// receives nothing for [Config].WatchIdleTimeout, not even a bookmark, ends as if the server had
// ended it. The caller then lists again, and notices if the server is dead. Over HTTP/2, client-go
// also pings connections that were silent for 30 s.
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
//
// # Connections
//
// Over HTTP/2, all calls and watches of a client share a few connections. Over HTTP/1.1, as through
// some proxies, each watch, and so each node that is being drained, needs its own connection.
//
// Package fakekube has a server to test against.
package kubeclient
