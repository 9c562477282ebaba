// Package fakes simulates a whole cluster in memory, for testing programs that use this module:
// nodes with disks, files, power, firmware and operating systems, boot parameters, Kubernetes and
// stored objects. All interfaces share one state: a node that is wiped and rebooted with old boot
// parameters boots the old image.
//
//	synctest.Test(t, func(t *testing.T) {
//		w := fakes.NewCluster(t, fakes.Layout{Workers: 3})
//		w.LoseReply(fakes.PowerSet.On("ncn-w002"))
//		site := w.Site()
//		require.NoError(t, ncn.Rebuild(t.Context(), site.Host("ncn-w002"), ncn.Worker))
//	})
//
// This package uses no sockets, so it works inside testing/synctest, where the half hour of a
// rebuild takes milliseconds. Outside a test, set [Layout].Fast. The subpackages fakessh, fakehttp,
// fakebmc, fakekube and fakeetcd serve the same cluster over the network.
//
// Examples: ExampleNew, ExampleNewCluster and ExampleCluster_Check.
//
// # Where to start
//
//   - Build a cluster: [NewCluster] with a [Layout]. [Cluster.Site] returns the site for package
//     ncn. [Cluster.Power], [Cluster.Exec], [Cluster.Kube] and others return single clients, so
//     that your own PDU or runner can wrap one.
//   - Inject a fault into the calls that a [Match] selects: [Cluster.Fail], [Cluster.Slow],
//     [Cluster.Hang], [Cluster.LoseReply], [Cluster.Ignore], [Cluster.DelayEffect],
//     [Cluster.ServeStale], [Cluster.MisreportPower] and [Cluster.Crash].
//   - Kill or pause your program at a call: [Cluster.OnCall].
//   - Simulate your own commands and scripts: [Cluster.HandleCommand].
//   - Simulate your own installer: [Layout].Kubeadm with [Cluster.SetBuildFlag], or
//     [Cluster.ServeBoot].
//   - Act as an administrator: [Cluster.Kubernetes], [Cluster.Compute], [Cluster.RunCeph], and the
//     files and disks of a [Machine].
//   - Assert effects: [Machine.Generation] counts installations, [Machine.BootID] changes with each
//     boot, and [Cluster.Calls] lists the writes.
//
// [NewCluster] fails the test for each violated invariant ([Cluster.Check]), and for each fault
// that no call has triggered.
//
// # What the fakes detect
//
// An invariant is a safety rule, such as "etcd keeps its quorum". These rules apply to every call
// through the cluster's transports, inside a job or not:
//
//   - I1: stopping a master or its etcd service must not cost etcd its quorum, and removing members
//     must leave a majority of the masters in service. Stopping a storage node or its Ceph daemons
//     must not cost Ceph its monitor quorum, or leave the OSDs of two nodes down.
//   - I15: a node must not be stopped while it runs pods that a drain would evict.
//   - I17: a node that the program has stopped must not be uncordoned before it has booted again.
//
// A node is stopped by any power command except "on", and by a reboot or shutdown command. The
// fakes do not read scripts: your own command counts if its [CommandFunc] calls [Machine.Reboot],
// [Machine.PowerOff] or [Machine.SetServiceEnabled] on its machine before returning.
//
// All other calls to the methods of [Machine] and of the administrator's handles inject faults, and
// are exempt. So is a request with [ncn.Force]. A test that breaks one of these rules on purpose
// passes a context from [AllowUnsafe].
//
// Outside a job, the fakes do not detect that too many workers are drained at once, or that a node
// returns without a health check. docs/fakes.md lists all invariants and their limits, what is not
// simulated, and the known differences from real systems.
package fakes
