// Package etcd removes members from an etcd cluster and adds them again, so that a control-plane
// node can be rebuilt without losing the quorum.
//
//	members, err := cluster.Members(ctx) // etcdv3.New(…), or the fake of package fakes
//	m, err := etcd.FindMember(members, "ncn-m002", "https://10.252.1.9:2380")
//	now, while := etcd.PredictTolerance(members, []etcd.Member{m}) // 1, [0]
//	err = etcd.CheckCanLeave(members, m) // an error names the members to repair first
//
//	err = etcd.RemoveMemberSafely(ctx, cluster, m) // right before the node's disk is erased
//	…
//	joined, err := etcd.AddMemberIfAbsent(ctx, cluster, m.Peer, m.ID) // right before the node is powered on
//
// ExampleRemoveMemberSafely is a complete program.
//
// # Fault tolerance
//
// The fault tolerance of a cluster is the number of healthy voters minus the quorum, which is how
// many more voters may fail.
//
//	voters   all up   one removed   and added again, not started yet
//	1        0        -             -1
//	2        0        0             -1
//	3        1        0             0
//	4        1        1             0
//	5        2        1             1
//
// Below 0 the cluster has no quorum. With three masters, the tolerance is 0 throughout a rebuild,
// so [CheckCanLeave] refuses unless every other member is healthy.
//
// # Member identity
//
// A member is identified by its ID and its peer URL. The name is not reliable: a member that has
// been added but not started has none, and a rebuilt node has the name of its predecessor. A
// removed ID is never reused: a member whose data was erased has forgotten its votes and must join
// under a new ID.
//
// # Lost responses
//
// [RemoveMemberSafely] and [AddMemberIfAbsent] read the member list before every request. After a
// lost response or a crash, call them again: they continue from the current state, and never add a
// second member for one peer URL.
//
// Package etcd/etcdv3 implements [Cluster] for real clusters, and package fakes in memory. Package
// etcd/etcdtest is its conformance suite. This package reports learners, but never adds one.
package etcd
