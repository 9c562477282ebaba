// Package fakes simulates a whole cluster in memory, for testing programs that use this module:
// nodes with disks, files, power, firmware and operating systems, boot parameters, Kubernetes and
// stored objects. All interfaces share one state: a node that is wiped and rebooted with old boot
// parameters boots the old image.
//
//	synctest.Test(t, func(t *testing.T) {
//		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3})
//		cluster.LoseReply(fakes.PowerSet.On("ncn-w002"))
//		site := cluster.Site()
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
//     ncn. [Cluster.Power], [Cluster.Exec], [Cluster.Kube] and others return individual clients, so
//     that your own PDU or runner can wrap one.
//   - Inject a fault into the calls that a [Match] selects: [Cluster.Fail], [Cluster.Slow],
//     [Cluster.Hang], [Cluster.LoseReply], [Cluster.Ignore], [Cluster.DelayEffect],
//     [Cluster.ServeStale], [Cluster.MisreportPower] and [Cluster.Crash].
//   - Kill your program at each step: [AssertSurvivesKills]. Pause it at a call: [Cluster.OnCall].
//   - Watch your applications: [Cluster.AssertNoDowntime], [Cluster.AddLoadBalancer] and
//     [Cluster.RegisterSecret].
//   - Simulate your own commands and scripts: [Cluster.HandleCommand].
//   - Simulate your own installer: [Layout].Kubeadm with [Cluster.SetBuildFlag], or
//     [Cluster.ServeBoot].
//   - Act as an administrator: [Cluster.Kubernetes], [Cluster.Compute], [Cluster.RunCeph], and the
//     files and disks of a [Machine].
//   - Assert effects: [Cluster.AssertInService] finds unfinished work, [Machine.Generation] counts
//     installations, [Machine.BootCount] counts boots, and [Cluster.Calls] lists the writes.
//
// [NewCluster] fails the test for each violated invariant ([Cluster.Check]), and for each fault
// that no call has triggered.
//
// Even outside a job, the fakes report a call that costs etcd its quorum, makes Ceph unavailable,
// or stops an undrained node; [AllowUnsafe] exempts a call. [Cluster.Check] has the rules.
// docs/sdk/testing.md lists all invariants, what is not detected or simulated, and the known
// differences from real systems.
package fakes
