// Package etcd removes members from an etcd cluster and adds them again, so that a control-plane node can be rebuilt without
// losing the quorum.
//
//	members, err := cluster.Members(ctx)                               // etcdv3.New(…), or the fake of package fakes
//	m, err := etcd.Find(members, "ncn-m002", "https://10.252.1.9:2380")
//	now, while := etcd.Forecast(members, []etcd.Member{m})             // 1, [0]: how many more voters may fail
//	err = etcd.MayLeave(members, m)                                    // nil, or the members that forbid it
//
//	err = etcd.Leave(ctx, cluster, m)                                  // right before its disk is erased
//	…
//	joined, err := etcd.Join(ctx, cluster, m.Peer, m.ID)               // right before it is powered on
//
// # Fault tolerance
//
// The fault tolerance of a cluster is the number of voters that are up less the quorum: how many more may fail.
//
//	voters   all up   one removed   and added again, not started yet
//	1        0        -             -1
//	2        0        0             -1
//	3        1        0             0
//	4        1        1             0
//	5        2        1             1
//
// Below 0 the cluster answers nothing. A rebuild of one of three masters runs at 0 from beginning to end, so [MayLeave]
// refuses unless every other member is healthy.
//
// # Which member is meant
//
// A member is identified by its ID and its peer URL. A name proves nothing: a member that was added and has not started
// has none, and a rebuilt node has the name of its predecessor. A removed ID never comes back: a member whose data was
// erased has forgotten its votes and must join under a new ID.
//
// # Lost answers
//
// [Leave], [Join] and [Prepare] read the member list before every request. After a lost answer or a crash, call them
// again: they continue where the cluster stands, and there is never a second member for one peer URL.
//
// Package etcd/etcdv3 is the real cluster, etcd/etcdtest the conformance suite for [Cluster], and memetcd.Cluster a cluster in
// memory. Learners are reported, never made.
package etcd
