// Package etcdv3 implements etcd.Cluster for real clusters, with etcd's own Go client.
//
//	cluster := etcdv3.New(etcdv3.Config{
//		Endpoints: []string{"https://ncn-m001.nmn:2379", "https://ncn-m002.nmn:2379", "https://ncn-m003.nmn:2379"},
//		Credentials: kube.NewSecretCredentials(api, map[string]kube.SecretRef{
//			etcdv3.ClientCredential: {Namespace: "kube-system", Name: "kube-etcdbackup-etcd", Username: "tls.crt", Password: "tls.key"},
//			etcdv3.CACredential:     {Namespace: "kube-system", Name: "kube-etcdbackup-etcd", User: "ca", Password: "ca.crt"},
//		}),
//	})
//	members, err := cluster.Members(ctx)
//
// # Member health
//
// Each member is probed directly, and must respond within [Config].Timeout. A member is healthy if
// it serves a linearizable read and reports no alarm such as NOSPACE. A member that lags or is cut
// off from the leader cannot serve that read. The response must carry the member's own ID, because
// a client URL like https://127.0.0.1:2379 reaches a different member on every node.
//
// The member list is read right after the linearizable read, because etcd before 3.5 may return a
// stale list. An endpoint that belongs to another cluster is an error. That happens when a master
// has bootstrapped a cluster of its own.
//
// # Connections
//
// Every call opens its own connections and closes them, so credentials may rotate at any time, and
// the client need not be closed. Proxies from the environment are not used.
package etcdv3
