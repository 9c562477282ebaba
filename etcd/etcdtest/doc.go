// Package etcdtest tests implementations of etcd.Cluster.
//
//	func TestConformance(t *testing.T) {
//		cluster := etcdv3.New(…)
//		etcdtest.Run(t, cluster, nodes) // nodes is your implementation of Nodes
//	}
//
// [Run] takes a small interface instead of a *testing.T, so that a program can run it against a
// real test cluster. The suite stops, erases and starts the members of that cluster.
package etcdtest
