// Package etcdtest tests implementations of etcd.Cluster.
//
//	func TestConformance(t *testing.T) {
//		cluster := memetcd.New(…)
//		etcdtest.Run(t, cluster, cluster)
//	}
//
// [Run] takes a small interface instead of a *testing.T, so that a program can run it against a
// real test cluster. The suite stops, erases and starts the members of that cluster.
package etcdtest
