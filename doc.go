// Package lifecycle takes the nodes of a cluster through maintenance: back up, drain, wipe, reboot,
// restore. The operations on nodes are in package ncn; begin there. This package has the vocabulary
// that all packages share.
//
//	site := &ncn.Site{
//		Exec:    sshrun.New(sshrun.Config{KeyFile: "/root/.ssh/id_rsa", KnownHosts: "/etc/lifecycle/known_hosts"}),
//		Power:   ipmi.New(ipmi.Config{Credentials: secrets}),
//		Kube:    kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: "/etc/kubernetes/admin.conf"}),
//		Backups: dirstore.New(dirstore.Config{Dir: "/var/lib/lifecycle/backups"}),
//		Journal: journal.NewDir("/var/lib/lifecycle/journal"),
//
//		BackupStoreID: storeID, // from backup.InitStore, when the site was set up
//	}
//	csm.Configure(site, csm.NewServices(csm.Config{Gateway: gw, Tokens: tokens}))
//	err := ncn.Rebuild(ctx, site.Host("ncn-w001"), ncn.Worker, ncn.WithID("ticket-4711"))
//	// The call can be repeated at any time, and reinstalls the node only once.
//
// # Vocabulary
//
//   - An [Error] has a [Kind], by which programs decide. [Kind.Errorf] makes an error, and [Wrap]
//     adds the host. An [OptionError] names the settings that resolve a failure. A [DurableError]
//     keeps its type in the journal.
//   - A [Node] is a machine of an [Inventory], with a [Role]. A [Runner] runs a [Command] on it.
//   - A [Secret] never prints itself. [Credentials] looks secrets up by name.
//   - A [Step] is one change or check. A [Plan] lists the steps for one target, usually a node.
//     Steps wait with [Wait], and report with [SetStepMessage] and [SetStepWarning].
//   - A run is one execution of a plan, and ends in a [State]. A job has a run for each of its
//     hosts, and reports each [Event] to an [Observer]. An [Option] configures the runs.
//   - A job defers a host that cannot go now and is unchanged. The job goes on with the other
//     hosts, and ends with [Deferred].
//   - The driver of a run is the process that has its lease. A target has at most one driver.
//   - An intent is the record that a step is about to make its change.
//   - A safe point is a moment at which a run can stop: between two steps, at [SafePoint], or
//     in a [Wait] while the step only reads.
//
// # Packages
//
// Packages at the first level are named for what they do, packages at the second level for what
// they talk to.
//
//	lifecycle   the vocabulary
//	job/        previews, admits, runs and shows every request; jobs outlive the program
//	    rollout/    policies for many hosts; the plans of a kind of job
//	journal/    the records of runs, and the Journal interface; in a directory, in memory
//	    etcdjournal/   in etcd, for several controllers
//	power/      verified power transitions and boot device
//	    ipmi/ redfish/   over IPMI, over Redfish
//	bss/        boot parameters, cloud-init data, endpoint history; its HTTP client
//	backup/     archive of a node's files: create, verify, restore; the Store interface
//	    dirstore/ s3store/   in a directory, in an S3 bucket
//	    agecrypt/   encrypted, in either
//	kube/       drain, cordon, readiness, removal and return of nodes
//	    kubeclient/ the real API
//	etcd/       members of the bare-metal etcd cluster; quorum arithmetic
//	    etcdv3/     the real cluster
//	crus/       rolling upgrade of compute nodes, which a workload manager drains
//	    slurm/ bos/ hsm/   Slurm; boots through BOS; groups of HSM
//	    direct/            boots through BMCs, for sites without BOS
//	ncn/        operations on management nodes (wipe, reboot, rebuild): one procedure, with a site's actions and checks
//	    internal/   the gates, and the steps by subject: disk, boot, ceph, controlplane, files, permit, …
//	    sshrun/     runs commands on nodes
//	    netboot/    an installer on bootsrv for FAI, Anaconda and others, which must ask before they write
//	    cmdinstall/ an installer that runs a site's commands, for Foreman or Cobbler
//	    kubeadm/    joins a reinstalled node to its cluster again
//	    csm/        HPE's CSM as an installer and a platform: its actions, checks and tests; its inventory, locks and secrets
//	maintenance/ maintenance sessions, in Fenix's words, translated to an ncn.Spec; downloads
//	bootsrv/    http.Handler for nodes that boot: kickstart, ZTP, Ignition, installers, client packages
//	    ignconf/ rpmtar/        Ignition and Butane checked and translated; rpm packages as tar
//	    gitsource/ s3content/   configs from git; files from an S3 bucket
//	    yamlnodes/ hsmnodes/    nodes from a directory of YAML files, from HSM
//	    passhash/               hashes of passwords
//	    internal/               templates, package selection, installer scripts, node keys, rate limits, redaction
//	fakes/      one consistent cluster in memory, for the tests of programs that use this module
//	    fakehttp/ fakessh/ fakebmc/ fakekube/ fakeetcd/   the same cluster on the wire
//	    memkube/ memcompute/ blockdev/   controls of its Kubernetes and its compute nodes; its disks
//	journal/journaltest/, power/powertest/, bss/bsstest/, backup/backuptest/, kube/kubetest/,
//	etcd/etcdtest/, crus/crustest/, bootsrv/bootsrvtest/, ncn/installertest/
//	            conformance suites for implementations of the interfaces
//	examples/   a module of its own: the lab (the cluster on loopback), the command line ncnctl, a REST server
//	internal/   engine/ runs one plan, scheduler/ many; the small packages beside them are shared plumbing
//	    fakemodel/  the models behind the fakes
//	    test/       test rigs, which no program links: sim/ (the simulator), clustertest/ (real guests), …;
//	                itest/ (real software), vmtest/ (a virtual node) and bench/ (peers) are modules of their own
//
// Dependencies: lifecycle <- journal <- job/rollout <- job <- {ncn, crus}; lifecycle <- {power,
// backup, kube, etcd} <- ncn <- maintenance; {bss, ncn} <- ncn/csm; {bootsrv, ncn} <- ncn/netboot;
// ncn <- {ncn/kubeadm, ncn/cmdinstall}; lifecycle <- {bss, bootsrv}; fakes imports the first-level
// packages, and nothing imports fakes. Only packages at the second level depend on a protocol or a
// vendor. The file api.txt lists every exported name.
//
// # Guarantees
//
//   - A step's intent is durable before its effect, and its result is recorded afterwards.
//   - After a lost answer, the run checks whether the effect happened, and never repeats it
//     blindly.
//   - Finally steps undo temporary changes, however the run ends.
//   - The cluster is the source of truth. The journal stores only intents, results, blockers, and
//     facts that can no longer be read from the cluster.
package lifecycle
