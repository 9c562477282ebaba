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
// This package implements the module's interfaces directly: no sockets, so that it works inside
// testing/synctest, where the half hour of a rebuild takes milliseconds. Its subpackages serve the
// same cluster over the network: [fakes/fakessh], [fakes/fakehttp], [fakes/fakebmc],
// [fakes/fakekube], [fakes/fakeetcd].
//
// # Where to start
//
//   - Build a cluster: [NewCluster] with a [Layout]. [Cluster.Site] returns the site for package
//     ncn. [Cluster.Power], [Cluster.Exec], [Cluster.Kube] and others return single transports, so
//     that your own PDU or runner can wrap one.
//   - Inject a fault into the calls that a [Match] selects: [Cluster.Fail], [Cluster.Slow],
//     [Cluster.Hang], [Cluster.LoseReply], [Cluster.Ignore], [Cluster.DelayEffect],
//     [Cluster.ServeStale], [Cluster.MisreportPower] and [Cluster.Crash].
//   - Kill or pause your program at a call: [Cluster.OnCall].
//   - Play your own commands and scripts: [Cluster.HandleCommand].
//   - Play your own installer: [Layout].Stock with [Cluster.SetBuildFlag], or [Cluster.ServeBoot].
//   - Act as an administrator: [Cluster.Kubernetes], [Cluster.Compute], [Cluster.RunCeph], and the
//     files and disks of a [Machine].
//   - Assert effects: [Machine.Generation] counts installations, [Machine.BootID] changes with each
//     boot, and [Cluster.Calls] lists the writes.
//
// [NewCluster] fails the test for each violated invariant ([Cluster.Check]), and for each fault
// that no call has triggered.
//
// # Invariants
//
// The cluster detects violations of these invariants of the module:
//
//   - I1, quorum: etcd keeps its quorum. At most one master is out of service, regardless of who
//     took it out.
//   - I2, right host: nothing is erased unless two independent identities of the machine match the
//     plan.
//   - I3, right disks: the disks to erase are listed by stable ID in the plan, and compared before
//     the first write. A mounted, held, foreign, unreadable or unknown disk refuses, and so does an
//     OSD whose data are on no other node.
//   - I4, backup first: where the plan has a backup, nothing is erased before the backup was read
//     back.
//   - I5, one erase: a second execution of a wipe on the same boot does nothing.
//   - I6, one driver: a node is driven by one run, and by one process.
//   - I7, no unattended armed node: a node that would erase itself at its next boot belongs to a
//     run, or an operator was told.
//   - I8, leave foreign work alone: only cordons, drains and locks of the run itself are undone.
//     A run may inherit the cordon of a run without a driver. A reboot keeps that of a drain.
//   - I9, unknown outcomes: after a command without an answer, the state is read; the command is
//     never just repeated.
//   - I10, explicit selection: an empty selection is an error, and never means all nodes.
//   - I11, no silent wait: every wait has a deadline, and names its reason.
//   - I12, resume: a run that was killed and resumed ends like one that was not, with each one-shot
//     effect at most once.
//   - I13, secrets appear in no log, event, journal, error or argument list.
//   - I14, audit: every effect has a durable record before and after it.
//   - I15, drained first: no node loses its power or disks under evictable pods, unless that is
//     forced.
//   - I16, can boot again: nothing is erased unless the image exists ([Cluster.AddBootImage]), the
//     BMC has accepted a boot override, and the S3 address and the nodes that a first boot needs
//     are up.
//   - I17, back in service: a run neither uncordons a node nor succeeds while a node that it took
//     down is still down.
//   - I18, newest files: the newest files of a reachable node are on the node or in a backup, even
//     if the journal is lost. Only the tests of this module check this one.
//   - I19, nothing is dropped: no node is erased, and no run or job is done, without an action or a
//     check that the job has recorded for that place. A waiver and "not needed" count as done.
//   - I20, proven before it serves: after a run has erased, restarted or powered a node, or has
//     begun an action on it, no run uncordons the node until each action has succeeded, and each
//     check for the return has passed since. A rebuild cordons the Node of the new installation.
//     Scripts ([Cluster.HandleCommand]) are followed across all journals, and without one.
//   - I21, permit: a run of package ncn wipes a node, arms it, or starts a boot that erases it only
//     under the newest permit in the store. That permit is the run's, is not spent, and names the
//     node's installation, or has consent for a silent node that was not installed since. A run
//     that has stored a permit changes the node's power only under that permit.
//   - I22, one limit: without force, no run takes a master or a storage node out while a run has
//     taken down another of that role, in any journal. Only the tests of this module check the
//     limit of all nodes.
//   - I23, a retry is no new request: a job never erases a system that it has installed, unless a
//     person has updated the job since.
//   - I24, named loss: a local volume ([Machine.AddLocalVolume]), a mounted data partition, OSDs
//     and the mirror of a root are kept, unless the run's spec accepts the loss for that node. Data
//     are kept on a disk or in the permit's backup, and are back when a run uncordons the node.
//     The disks of a silent node count as far as its backup knows them.
//
// # A site without CSM
//
// With [Layout.Stock], the machines run Debian from a system disk, and have a data disk. They form
// a cluster of kubeadm, with etcd in static pods. [Cluster.Site] then has the real packages netboot
// and kubeadm. A machine plays iPXE and the guard against the boot server's handler, and erases the
// devices that the server names. Its new system joins only by kubeadm, which refuses an expired
// token, a Node that is ready, and an etcd with a dead member. An old system that boots again
// registers again.
//
// [Machine.BreakInstaller] makes an installation hang or fail. [Machine.ChangeDisks] swaps, pulls
// and clones disks: each boot names them in their order. [Cluster.SetBuildFlag] stands for a system
// such as Foreman below your own installer. Without BMCs, [Cluster.Power] is a person's hand on the
// machine of that name.
//
// The installer's first write is checked like that of a wipe. In addition, only a person can give
// up a data disk (I3), a Node that a run has joined accepts no pods before its cordon (I20), and
// tickets and tokens count as secrets (I13). Templates are rendered, but only the boot script is
// interpreted. An installation takes [Layout.Boot], and uses only the first of its disks.
//
// # What is not simulated
//
// All machines and services share the clock of the process, or of the synctest bubble. There is one
// kind of firmware, which boots from the network if requested, and otherwise from its first disks,
// and never hangs. [Release] lists how the releases of CSM differ. Commands are identified by their
// names, and simulate the scripts of this module; only fakessh interprets scripts. The wipe is the
// only process: no service keeps a mount busy, and no container outlives its pod. Checks that need
// a run's plan work only for runs in [Cluster.Journal], or in the journal of
// [Cluster.SetStoresForChecks]. If a machine fetches its boot script twice within a second, the
// second fetch is recorded for the next second, because the real service stores whole seconds. The
// configuration service (CFS) reports states, and configures only DVS and iSCSI ([Cluster.CFS]).
// The projection service (CPS) has only the node, name and state of its pods ([Cluster.CPS]).
// Registries have all images, except those of [Cluster.FailImagePull]. The health checks of nodes
// judge only Kubernetes, etcd and Ceph; other tests pass until [Cluster.FailGossTest].
// Only packages that were installed here are
// known, and they are not unpacked. The hardware state manager (HSM) keeps locks and reservations
// ([Cluster.LockBMC]), groups ([memcompute.Admin.CreateGroup]), and only two states of nodes. Like
// real ones, BMCs ignore these locks. [Cluster.Power] does not check the BMCs' passwords
// ([Cluster.SetBMCCredential]).
//
// The masters' etcd ([Cluster.Etcd]) has members, health and snapshots, but no keys.
//
// Packages [fakes/memkube] and [fakes/memcompute] describe the simulation of Kubernetes, and that
// of compute nodes with Slurm and BOS.
//
// After [Cluster.EnableISCSIProjection], the compute nodes are iSCSI clients of the workers. A
// session that outlasts the installation of its target violates I8.
//
// # Differences from real systems
//
// Each transport has a conformance suite. The suite runs on this package, on the adapter with a
// fake server and, in internal/test/itest, on the adapter with real software. Known differences,
// and parts that were never compared with a real system:
//
//	of             here                                 the real thing
//	IPMI           a cycle or reset of a machine that   ipmi_sim (OpenIPMI 2.0.33): a cycle turns it on, a reset
//	               is off is refused; boot flags stay   is accepted and ignored, boot flags are never marked valid,
//	               for 60 s; suites 3 and 17            no suite 17
//	  datagrams    repeated ones are executed twice      ipmi_sim too; a BMC drops them by their sequence numbers
//	               (go-ipmi's server)
//	Redfish        one System, its reset and boot       no real BMC yet: personalities follow documents and reports
//	SSH, shell     mvdan.cc/sh, the commands of our     OpenSSH 9.2 and dash: the scripts print the same; a loop device
//	               scripts; everybody is root           is of type "loop" there, and has no WWN
//	wipefs, lsblk  the first copy of a signature,       util-linux 2.38: every copy, UUIDs
//	               no UUID
//	tar            archives are not padded to 10 KiB    GNU tar 1.34 pads
//	object store   this package's and dirstore: one     versitygw 1.8: parts, uploads that are left behind; a bucket
//	               put is one write                     that is public is seen only where its policy can be read
//	Kubernetes     fakekube: no admission, no           kubectl's own commands and drain work against it and leave the
//	               server-side apply, one user          same state; the suite passes on kube-apiserver 1.20 and 1.34
//	BSS            lists nodes in a fixed order         lists them in random order; otherwise, recorded exchanges of
//	                                                    BSS, OpenCHAMI and SLS are replayed
//	stock site     FAI, guard.sh and kubeadm 1.34 are   "make reinstall" runs the real ones on guests
//	               simulated after their source
//	Slurm          one partition, whole nodes           slurmctld and 8 slurmd 22.05.8: a recording is replayed
//	CFS, SCSD,     follow API document and source       never seen; of CPS and Vault only documents
//	HSM, BOS
//
// [fakes/memkube]: https://pkg.go.dev/github.com/ncnkit/lifecycle/fakes/memkube
// [fakes/memcompute]: https://pkg.go.dev/github.com/ncnkit/lifecycle/fakes/memcompute
// [fakes/fakekube]: https://pkg.go.dev/github.com/ncnkit/lifecycle/fakes/fakekube
// [fakes/fakeetcd]: https://pkg.go.dev/github.com/ncnkit/lifecycle/fakes/fakeetcd
// [fakes/fakessh]: https://pkg.go.dev/github.com/ncnkit/lifecycle/fakes/fakessh
// [fakes/fakehttp]: https://pkg.go.dev/github.com/ncnkit/lifecycle/fakes/fakehttp
// [fakes/fakebmc]: https://pkg.go.dev/github.com/ncnkit/lifecycle/fakes/fakebmc
package fakes
