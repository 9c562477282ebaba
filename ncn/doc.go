// Package ncn reboots, maintains, rebuilds and upgrades the nodes of a cluster without losing its
// quorum or its data. NCN, non-compute node, is the name for a master, worker or storage node.
//
// # Sites and verbs
//
// A [Site] is one cluster, with the transports to reach it. Each operation, called a verb, takes a
// [Host] of a site. A verb checks the state first, and returns when its result is verified:
//
//	site := &ncn.Site{Inventory: nodes, Exec: ssh, Kube: api, Journal: j}
//	err := ncn.Reboot(ctx, site.Host("worker1"))
//
// These verbs take a node out of service, and return it:
//
//   - [Reboot] restarts the node.
//   - [Maintain] runs the site's actions on the drained node.
//   - [Rebuild] reinstalls the node, and [Rollback] does so with the previous image.
//   - [Upgrade] rebuilds many nodes with new images, in the order that their roles require.
//
// [Uncordon], [Release], [Disarm], [PowerOn], [PowerOff] and [PowerCycle] serve repairs. The other
// verbs are the parts of a rebuild:
//
//	host := site.Host("ncn-w001")
//	err := ncn.PreRebuild(ctx, host)
//	err = ncn.Backup(ctx, host)
//	err = ncn.Drain(ctx, host)
//	err = ncn.Wipe(ctx, host, ncn.Worker)
//	err = ncn.SetBootParameters(ctx, host, ncn.Image("ncn-images/k8s", "0.1.110"))
//	err = ncn.Reboot(ctx, host)
//	err = ncn.Restore(ctx, host)
//	err = ncn.PostRebuild(ctx, host)
//	err = ncn.PostRebuildKube(ctx, host)
//	err = ncn.Validate(ctx, host)
//	err = ncn.PostUpgrade(ctx, site.Host("ncn-m001")) // once, when all nodes run the new image
//
// A master also needs [PrepareEtcd] before its wipe. A storage node needs only [SetBootParameters],
// [Wipe], [Reboot], [Restore], [PostRebuild] and [Validate], in this order.
//
// # Specs and jobs
//
// A [Spec] is a request as data. A verb is short for the job of a Spec of one node, and each
// [Option] but [WithID] and [WithReport] sets fields of that Spec. A Spec can be previewed, and run
// on many nodes:
//
//	spec := ncn.Spec{Op: ncn.OpRebuild, Hosts: hosts, Role: ncn.Worker}
//	jobs := job.New(site.Journal, ncn.Kind(site))
//	preview, err := jobs.Preview(ctx, spec) // schedule and steps; changes nothing
//	forecast := ncn.ForecastOf(preview)     // disks, images, losses
//	err = preview.Err()                     // why the request would be refused
//	err = jobs.Run(ctx, preview.Spec)       // erases only those disks; outlives this program
//
// # Done, failed or deferred
//
// A node that a job has changed, and not proven, has failed, and by default halts the job. A node
// that cannot go now, and is as it was, is deferred: the job goes on, and ends with
// [lifecycle.Deferred]. A verb defers nothing. [Kind] has the rules.
//
// # Unattended reboots
//
// A [Timer] reboots or maintains the nodes that need the work. Each call plans a new job, and tries
// the deferred nodes again. docs/kubernetes.md is the guide.
//
// # Failures and refusals
//
// The [lifecycle.StateError] of a verb has the state of the node's run, and the ID of the job.
// With [WithID], the same call goes on after a crash or a failure, and never does its work twice.
// A Precondition that fails after the first change is reported as [lifecycle.Incomplete].
// [Site.NodeStates] tells what failed runs have left undone, and [Site.Timeouts] limits the waits.
//
// A refusal changes nothing, but its kind is Incomplete if the job has made a change before. Some
// refusals ask a person for a decision about one node: it does not answer, its files or disks are
// in doubt, or it would suffer a [Loss]. Find the [ConsentError] with [errors.As], and answer with
// a [Consent]. A failed health check names its waiver instead; see [Waive].
//
// # The procedure
//
// Every outage follows one procedure. A site adds an [Action] to a [Phase] (in brackets), and a
// [Check] before a [Moment] (?):
//
//	job        [BeforeJob]
//	plan       read the facts; may go down; can return; ?Planning
//	prepare    ?Outage; [BeforeOutage]
//	take out   cordon, evict, wait until the cluster can spare the node; ?Shutdown; [Drained]
//	save       back up, in a rebuild
//	stop       erase, in a rebuild; shut down; [Off]
//	start      boot or install; verify the host key; disarm
//	restore    in a rebuild: files; [Restored]; [Join]; rejoin; labels
//	prove      [Booted]; the node is back, and passes its tests; ?Return
//	return     uncordon
//	settle     ?NextNode
//	job        [Upgraded], in an upgrade; [AfterJob]
//
// [Maintain] leaves out stop and start. The other verbs run one part; docs/actions.md lists their
// phases, and is the guide. A run that ends before "return" uncordons its node only if the run has
// made the cordon, has only evicted pods since, and has seen no check fail.
//
// An action runs a [Func], a [Script], [Steps], or another [Work]. Actions and checks get a [Task].
//
// # Installers and platforms
//
// An [Installer] makes a node install a new system. A [Platform] has what the nodes' distribution
// adds to the procedure. Package csm provides both for HPE's Cray System Management (CSM). Without
// an installer, a site can be drained, rebooted and maintained, and nothing is erased.
//
// Without CSM, the run wipes nothing, and only the installer erases. Package netboot is an
// asking installer for stock installers such as FAI: it enforces the disks, and the old system
// boots again after a refusal. Package cmdinstall runs a site's own commands, and package kubeadm
// joins the new system. docs/reinstall.md is the guide.
//
// Only the authors of such packages need [Order], [InstallStatus], [BootService], [Layout],
// [Outline] and [Tester].
//
// # Gates
//
// Every verb that takes a node down asks [MayGoDown] at planning, and again right before the
// effect, unless [Force] is given. With an installer, a verb that erases or restarts a node asks
// [CanReturn] too. Planning refuses for blockers that need a person. The run waits for the others:
// for another worker, Ceph's health, disruption budgets, and volumes. [Rebuild], [Reboot],
// [Maintain] and the post-rebuild verbs wait for [IsBack].
//
// A run enters its node into the cluster's record of outages before the first change. So parallel
// calls take turns, also with different journals: see [Limits], [Site.Outages] and [Release].
//
// Programs can ask the gates too, which changes nothing. [CheckPrerequisites] tells what a site
// lacks for an upgrade, and [PredictDrain] which pods would block a drain.
//
// On plain Kubernetes, [Reboot] and [Maintain] need only Site.Inventory, Site.Exec and Site.Kube.
// Unless Site.Etcd is set, each master then counts as a member of etcd, so one of two masters is
// refused. Only Site.Etcd reveals a member that runs and is unhealthy, outside a static pod.
//
// # Kubernetes
//
// A rebuild drains the worker once another worker can take its pods. If a pod must not be evicted,
// the plan is refused. If a disruption budget blocks a pod, the drain waits, and names the pod. The
// Node object is replaced while the node is off. The new Node is cordoned and has the old labels
// and taints before any kubelet finds it; the annotations follow when the node is ready. A
// person's cordon is never undone.
//
// # Masters
//
// Only one master is out of service at a time, counting those that others took out. A rebuild
// removes the node from etcd right before its disks are erased, after all checks, and adds it as a
// new member right before the node is turned on. In between, no other master may fail; the plan
// shows that. If the wipe is refused, the node joins etcd again without its old data.
//
// # Storage nodes
//
// A storage node is never armed, because an armed boot would destroy its OSDs. Instead, the wipe
// removes only as much of the node's own installation as the next image requires. Ceph must be
// healthy apart from the node, and able to do without the node, and is stopped on the node before
// the backup. Afterwards the node is added to Ceph again, and its daemons are deployed. While one
// storage node is out, a second one is refused.
//
// [LossOSDs] permits a rebuild to destroy the OSDs, when Ceph has moved their data to other
// nodes, or, for a dead node, shows that other nodes have all data. Only then is a storage node
// armed, while it is off.
//
// # Recovery
//
// [Rebuild] begins at any state of a node, with any journal. A mark on the node and the manifest of
// its newest backup tell where its files are, and the manifest has its labels and taints. The
// backup store also has the node's permits, which name its earlier image.
// See [Unreachable], [Rollback], [ConsentError], and docs/recovery.md.
//
// # Safety
//
// Nothing is erased unless the host key, the xname and the DMI UUID of the machine, read in one
// connection, agree with the plan. The disks are selected by WWN or serial number when the plan is
// made. Right before the erasing, they are selected again, and both selections must be equal. The
// node itself erases only if its list of disks is then still byte for byte the checked one. Busy,
// foreign and unknown disks refuse the wipe, and so do mounts that are not of the node's own
// installation; there is no way to force it. Only [Unreachable] lets an armed boot
// erase disks that nobody has listed. Each wipe leaves a token on the node, so that a second
// execution on the same boot does nothing.
//
// Without a wipe, the identities are the host key and the DMI UUID. An asking installer compares
// the UUID and the disks again on the node, right before it writes. The new system mounts the data
// of the kept disks again before it joins.
//
// An armed node starts an installation at its next network boot: see [BootSettings]. A rebuild
// disarms the node as soon as it is back, and again at the end, however the rebuild ends. So does
// the end of a reboot that has turned an armed node on.
//
// [Scripts] returns all programs that run on nodes, except those of actions, checks and the
// platform. The programs are constant, and read their arguments from standard input.
package ncn

// The files form seven layers, which docs/architecture.md describes. From the top: the entry points
// (verbs.go, timer.go), job*, plan*, runbook*, read*, facts*, and the vocabulary (site.go,
// spec.go). Begin with runbook_wipe.go, which lists the steps of a rebuild. The steps themselves
// are in the packages beneath internal.
