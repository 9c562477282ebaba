package ncn

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// Rebuild reinstalls a node. The cluster's services are prepared to do without the node. The node
// is backed up, drained, erased, and booted from the network. Then it is disarmed, returned to
// Kubernetes with its labels and taints, and its files are restored. The node must pass the tests
// of the [Platform], if any: see [Validate]. Rebuild needs [Site.Installer].
//
// The Node object is replaced only while the node is confirmed to be off, because a running kubelet
// could cause duplicate pods of a StatefulSet. Labels, annotations, taints and an administrator's
// cordon are restored as they were at planning. The new Node is cordoned, and has its labels and
// taints, before any kubelet finds it.
//
// A master is removed from etcd right before its disks are erased, and added again right before it
// is turned on. In between, no other master may fail. If the wipe is refused, the node joins etcd
// again without its old data.
//
// Rebuild begins at any state of the node, with any journal: the node and its backups tell where
// its files are. A node that responds is always backed up right before the erasing. If the node was
// installed and never restored, it gets the files of the backup from before that installation. If
// that is in doubt, Rebuild refuses with a [ConsentError]; see [FromBackup]. A node that is
// unreachable is refused with one too; see [Unreachable].
//
// A storage node gets a new system and keeps its OSDs (see [Wipe]), unless [LossOSDs] is accepted.
// Only then is a storage node armed, while it is off.
//
// Rebuild disarms the node as soon as it is back, and again at the end, however the rebuild ends.
// So does the end of a [Reboot] that has turned an armed node on.
//
// Rebuild first scans the node. Files that are neither backed up nor disposable are a [Loss] that
// needs consent: see [Site.DisposablePaths]. It also verifies the Kubernetes permissions that it
// needs after the erase.
//
// Nothing is erased unless the node passes [CanReturn], and the run has stored a permit for this
// installation in Site.Backups. A run that a later permit or installation overtakes ends without
// further changes. The store must have an identity: see [Site.CheckBackupStore].
//
// After a failure, an equal call continues the failed job. To begin again, pass [WithID] a new ID.
// Without an ID, a job that has been idle for over a day is a Conflict instead.
//
// A role is required.
//
// # Step by step
//
// A rebuild in single calls needs CSM, or another platform that wipes nodes: see [Wipe]. At a
// kubeadm site, call Rebuild itself. Give each call its own ID ([WithID]), such as
// TICKET-NODE-VERB, so that your program can start over after a crash without erasing twice.
//
// For a worker, call [PreRebuild], [Backup], [Drain], [Wipe], [SetBootParameters] for another
// image, [Reboot], [Restore], [PostRebuild], [PostRebuildKube] and [Validate]. A master also needs
// [PrepareEtcd] before its wipe. A storage node needs only [SetBootParameters], [Wipe], [Reboot],
// [Restore], [PostRebuild] and [Validate], in this order. Call [PostUpgrade] once, when all nodes
// run the new image.
func Rebuild(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpRebuild, opts)
}

// Rollback is [Rebuild] with the image that the node ran before a rebuild last changed its image.
// The node's permits name that image; an attempt that has erased nothing does not count. If the new
// system never came up, add [Unreachable]. A second Rollback does not return to the new image: it
// is refused once the node runs the earlier one.
//
// A job that rolls back several nodes undoes the newest change among them. The job leaves alone
// each node whose last change was made by another job, to another image.
//
// A role is required. Errors: Precondition (no earlier image is known), and those of
// Rebuild.
func Rollback(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpRollback, opts)
}

// Reboot restarts a node. A node in service is taken out and returned as by [Maintain]: the cluster
// must be able to spare the node, its Postgres leaders move away, and its pods are evicted. Its BMC
// then asks the system to shut down, cuts the power after 5 minutes if the cluster can still spare
// the node, and turns the node on.
// Reboot returns when the node is back on a new boot, has passed the platform's tests and the
// site's checks, and is uncordoned. Otherwise the node stays cordoned. Source: docs-csm,
// operations/node_management/Reboot_NCNs.md.
//
// The node's work must be back too: see [Maintain]. [Spec.If] limits the reboot to a node that
// needs it.
//
// With a [BootService] and a BMC, the node boots once from the network, or from disk if it did so
// last time. Otherwise it boots by its own boot order.
// Without a BMC, the node restarts by "systemctl reboot", and nothing can end a shutdown that
// hangs.
//
// A node that is off is cordoned, turned on, verified and returned in the same way. A storage node
// that is unreachable is refused if its image risks the OSDs: see [ErrBootRisksOSDs].
//
// A boot that installs the node, as after [Wipe], is only one part of a rebuild: Reboot then waits
// until the node is up, and leaves it cordoned. An armed node is not drained, and is refused while
// it has evictable pods.
//
// The cordon of an operator or of [Drain] is kept. So is that of an unfinished rebuild, and Reboot
// then fails.
//
// An armed node erases itself at its next boot. Reboot refuses an armed node unless a [Wipe] has
// left a permit for that boot in Site.Backups. An armed storage node is always refused, because its
// boot would destroy its OSDs. So is a node that was armed after the reboot was planned.
//
// A node that is set to boot another image is refused, unless this boot installs the image:
// otherwise the new kernel would start with the old system. Call [Rebuild] instead.
//
// An armed node that responds is backed up first.
//
// The first reboot of a storage node after a [Wipe] installs the new system. Any other boot that
// would reset the system is refused, because the node would lose its files: call [Disarm] first. So
// is a boot of another system on the node's disks. See [BootSettings].
//
// The node must keep its host key, unless the boot installs a system: see [HostKeySource]. If such
// a boot is canceled after the power-on, Reboot still waits for the node, to store the new key.
//
// Errors: Invalid, NotFound, Precondition (the node is armed; another machine responds; the master
// is needed), Incomplete (another image was booted), Conflict (an equal request has begun the
// reboot), Timeout (names the condition), Unavailable.
func Reboot(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpReboot, opts)
}

// Maintain takes a node of any role out of service, runs the actions of [WithAction] and those that
// always apply, and returns the node. An action of the phase [Drained] may restart the node.
//
// Maintain waits until the cluster can tolerate the loss of the node, moves Postgres leaders away,
// and drains the node. Afterwards it waits for [IsBack] with new evidence, and undoes its cordon. A
// node that is not back stays cordoned. The node that this program runs on is refused.
//
// Every disruption has the same checks: see [Check]. The static pods and those of DaemonSets that
// were ready at planning must be ready again before the uncordon. After it, the node's other
// workloads must have as many ready pods as before, unless they were scaled down. Each wait has
// [Timeouts.Services], and can be waived.
//
// If all named actions say [NotNeeded], the node is not touched. Without a named action, the
// actions of the phase Drained decide. Without any, the node is only taken out and returned.
//
// Errors: Precondition (see [MayGoDown]; a restart would erase the node), Timeout (names the
// condition), Invalid, NotFound, Unavailable.
func Maintain(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpMaintain, opts)
}

// PreRebuild makes sure that the cluster can do without a worker or master, by the actions of the
// phase [BeforeDisruption]. The checks before the [Disruption] must pass first, such as those of
// etcd in pods and of Postgres. A storage node is refused (Precondition).
//
// Errors: Precondition, Timeout (names the condition that does not hold), NotFound (a missing
// config map), Denied, Unavailable.
func PreRebuild(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpPreRebuild, opts)
}

// Backup copies a node's irreplaceable files into the site's store, and verifies the archive by
// reading it back. [Layout] names the files, and [Spec.Paths] adds others.
//
// Unless the [Platform] supplies them, a backup also has the site's static pods, the configuration
// that they mount, and the files that the flags of the control plane name. For the encryption keys
// of secrets, see [Site.AllowUnencryptedKeys].
//
// Later backups keep the [Spec.Paths] of earlier ones, until a Backup names other paths. The
// manifest also records the node's labels, taints and image, and the platform's note, for a later
// rebuild. Backup stores a scan for unsaved files there too, in case the node dies: see
// [Site.DisposablePaths].
//
// Missing files are listed in the manifest; only the required ones are an error.
// [Site.BackupOptions] changes which archives are accepted. Extended attributes, ACLs and sockets
// are not saved; an erasing needs consent to the [Loss] of attributes and ACLs.
//
// Errors: Invalid, NotFound (unknown node), Precondition (another machine responds; a required file
// is missing; the archive could not be restored, or was damaged in the store), Denied, Unavailable.
func Backup(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpBackup, opts)
}

// Drain evicts the pods of a worker or master, and leaves the node cordoned. While Drain waits, it
// reports the pods that block the node. At the deadline, it returns an error that names the
// remaining pods, and uncordons the node. A cordon by somebody else is kept. [kube.Drain] documents
// which pods are evicted. A later [Wipe] or [Rebuild] still asks about their hostPath data.
//
// The node counts against [Limits] until anyone uncordons it or deletes its Node. Later operations
// on it need no further slot. By default, a second node waits for two minutes, and is then refused.
//
// A node that is not in Kubernetes counts as drained. A master is drained only while every other
// master is in service, and if etcd keeps its quorum without it.
//
// Errors: Invalid (the role, the policy), Precondition (a pod may not be evicted: named, nothing
// changed; or a [DisruptionLimitError]), Timeout (wraps a [kube.StuckError]), Denied, Unavailable.
func Drain(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpDrain, opts)
}

// Uncordon returns a node to service that this module has cordoned and left so, for example after
// [Drain], or after [kube.Drain] outside a run. An administrator's cordon is a Precondition error:
// ask that operator to uncordon the node. Uncordon refuses a storage node, and [Force]. In all
// else, Uncordon is [Unlock].
func Uncordon(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpUncordon, opts)
}

// Unlock verifies a node of any role that a run has left in the lock table, returns it to
// service, and ends its lock: see [Site.MaintenanceLocks]. The cordon of an operator or of [Drain]
// is kept.
//
// With Site.Exec, the node must be back, and must not be partially rebuilt. The node must also pass
// the platform's tests, the site's checks, and the checks that it owes. If the site is missing such
// a check, or the node has a pending action, Unlock refuses unless [Waive] names it. Every
// operation that returns a node does so.
//
// With [Force], Unlock checks nothing, and drops the node's pending actions and checks. The journal
// keeps the reason. A node that is out of service stays cordoned, as after Drain. The node need not
// be in the inventory any more.
//
// Errors: Precondition, Conflict (a job is at work on the node), Timeout (names the check),
// Invalid, NotFound, Unavailable.
func Unlock(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpUnlock, opts)
}

// PrepareEtcd prepares a master to join etcd again at its next boot: a snapshot is saved, the
// node's member is removed, etcd is stopped on the node, and a new member is added, which starts at
// the next boot. Until then, etcd has no redundancy. [Rebuild] does the same, in two parts: right
// before the erasing, and right before the node is turned on.
//
// For a worker there is nothing to do. For a master, PrepareEtcd needs CSM, or another platform
// with [Platform].EtcdPeers. At a kubeadm site, call Rebuild, which replaces the member itself.
//
// Errors: Invalid (the platform), Precondition (the node is a storage node; another master or
// member needs repair), Conflict, Unavailable, Unknown.
func PrepareEtcd(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpPrepareEtcd, opts)
}

// Wipe makes a [Backup], erases a node's disks and arms the node, so that the node erases itself at
// its next boot: the disks of the running system cannot be erased while it runs. Wipe leaves the
// node armed: whoever boots the node then erases it. Wipe also stores the permit under which
// [Reboot] installs the node.
//
// Wipe needs CSM, or another platform whose [Layout] describes the node's disks. Where only the
// installer erases, as at a kubeadm site, Wipe is refused (Invalid): call [Rebuild] instead. If you
// have already drained the node, Rebuild or [Uncordon] returns it to service.
//
// A node with evictable pods is refused: call [Drain] first. So is a node that the cluster cannot
// tolerate the loss of. Nothing is erased unless the node passes [CanReturn].
//
// Nothing is erased unless the machine's host key, xname and DMI UUID, read in one connection,
// agree with the plan. The node itself erases only if its list of disks is still byte for byte the
// checked one.
//
// The disks are selected by WWN or serial number when Wipe begins, and compared again right before
// the erasing. A disk that is busy or unreadable, is mounted where the node's own installation has
// no mount, or has content that may not belong to that installation, refuses the whole wipe before
// anything is written. There is no way to force a wipe. After the services have been stopped, and
// before the first disk is erased, the kernel is asked whether any disk is still in use.
//
// If the wipe stops before erasing, mounts and services are restored; if that fails, the error
// tells what to do. A master must have left etcd: call [PreRebuild] and [PrepareEtcd] first. A
// mounted installation medium is ejected: see [DiskLayout].
//
// A storage node is never armed, and the disks of its OSDs are not touched: Wipe stops Ceph on the
// node before the backup, and removes only as much of its own installation as the next boot
// requires. Ceph must be healthy apart from the node. [Reboot], [Restore] and [PostRebuild] bring
// the node back to Ceph.
//
// To give a storage node an image with other [ImageTraits], call [SetBootParameters] before Wipe,
// which may erase partition tables that the new image needs. The other order is refused.
//
// The erasing runs on the node as a separate process, so that a broken connection neither stops it
// nor loses its result. A second wipe of the same run on the same boot does nothing.
//
// Errors: Invalid, NotFound, Precondition (wrong role, wrong machine, a disk refuses; nothing was
// changed), Incomplete (such a refusal after a change), Denied, Unavailable, Internal (the erasing
// stopped; the error names the place and the erased disks), Unknown (the erasing began, and its
// result is not known, for example because the node was rebooted; or another machine responds now:
// find the right machine by its console).
func Wipe(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpWipe, opts)
}

// Disarm makes a node keep its disks and its system at its next boot.
func Disarm(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpDisarm, opts)
}

// SetBootParameters sets the image that a node boots next, with [Image], and values for all nodes,
// with [Spec.GlobalData]. One of the two options is required. Every write is read back.
//
// Errors: Invalid, NotFound, Precondition (the image does not fit the [Wipe] of a storage node),
// Conflict (another program keeps overwriting the change), Unavailable.
func SetBootParameters(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpSetBootParameters, opts)
}

// Restore restores a node's files from the latest backup that has them, or from the one that
// [FromBackup] names. A backup of a node that was installed and never restored is missing them. If
// somebody has changed files on such a node that Restore would replace, Restore refuses with a
// [ConsentError]. Changed regular files are copied to a new backup before they are replaced.
// The whole archive is verified before anything is sent to the node. Files are unpacked next to
// their places, and renamed when all have arrived, so that after an interruption each file is
// either the old one or that of the backup. Afterwards the content, mode, owner and link targets on
// the node are compared with the backup. An event reports the numbers of added and replaced files.
// Existing directories keep their times.
//
// The actions of the phase [Restored] follow.
//
// Restoring into a local volume or a pod's hostPath requires a [Drain]: Restore returns a
// Precondition error while the node is schedulable, or a pod on it uses the volume. If that pod
// cannot be stopped, or the API server is down, accept the [Loss] "in-use".
//
// A storage node is refused between its [Wipe] and its boot, and while Ceph runs on it: its monitor
// could not start again after its database was replaced.
//
// Errors: Invalid, NotFound (unknown node or backup), Precondition (another machine responds; Ceph
// runs; the backup is damaged, or has a file where the node has a directory; nothing was changed),
// Denied, Unavailable, and Unknown or Conflict after an interruption: then call Restore again.
func Restore(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpRestore, opts)
}

// PostRebuild finishes the rebuild of a node of any role: it disarms the node, and runs the
// platform's actions for this operation, such as the installation of [Spec.Docs]. A storage node is
// also added to Ceph again, its daemons are deployed, and it gets the phase [Booted]. Work that is
// done is not repeated.
//
// Errors: Invalid, NotFound, Precondition, Conflict (another program keeps arming the node),
// Timeout, Unavailable.
func PostRebuild(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpPostRebuild, opts)
}

// PostRebuildKube returns a rebuilt worker or master to service in Kubernetes. The function waits
// until the node is ready, restores its labels and taints, and undoes the cordon that [Drain] left.
// The cordon stays until the actions of the phase [Booted] have
// succeeded, and the node has passed [IsBack] and its tests.
//
// The earlier state comes from the node's latest backup. Without one, nothing is restored. A local
// volume that still awaits [Restore] is a [Loss].
//
// Errors: Precondition (the wrong role), NotFound (the node is not in Kubernetes), Timeout (names
// the condition that does not hold), Denied, Unavailable.
func PostRebuildKube(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpPostRebuildKube, opts)
}

// Validate waits for the checks before the [Return], with the suites of the platform's [Tester],
// and changes nothing. Suites that fail are retried every Site.PollInterval, or every 30 s, for up
// to an hour, or the time of [Spec.Validate]. [WithReport] receives the result of each test.
//
// Validate does not lock the node: it neither blocks nor waits for a run that changes the node.
//
// Errors: Timeout (wraps a [ValidationError]: tests fail, or there is no response), Invalid (the
// site has no check at all; a malformed name), NotFound (no such suite), Internal (no test was
// run), Denied.
func Validate(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpValidate, opts)
}

// PostUpgrade finishes an upgrade, once for the cluster, by the actions of the phase [Upgraded].
// Call it for any master when all masters and workers run the new image, and for any storage node
// when all of those do. An [Upgrade] does so by itself.
//
// Errors: Precondition (the node is a worker; an action refuses),
// Internal (a script failed), Timeout, Unavailable.
func PostUpgrade(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpPostUpgrade, opts)
}

// PowerOn turns a node on, and verifies that. PowerOn does not wait for the boot. A node that would
// erase itself at this boot is refused. So is a storage node whose OSDs the boot could partition,
// unless [Force] is given: see [ErrBootRisksOSDs].
//
// Errors: Precondition, Invalid, NotFound, Denied, Timeout, Unavailable.
func PowerOn(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpPowerOn, opts)
}

// PowerOff shuts a node down, and cuts its power if it is still on after 5 minutes. PowerOff
// refuses a node that has evictable pods (call [Drain] first), or that the cluster or the compute
// nodes cannot tolerate the loss of, unless [Force] is given. Errors are those of [PowerOn].
func PowerOff(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpPowerOff, opts)
}

// PowerCycle is [PowerOff] and then [PowerOn].
func PowerCycle(ctx context.Context, h Host, opts ...Option) error {
	return h.runOp(ctx, OpPowerCycle, opts)
}

// runOp runs an operation on the node, as a job.
func (h Host) runOp(ctx context.Context, op Op, opts []Option) error {
	o, err := newRequest(op, []string{h.Name}, opts)
	if err := cmp.Or(h.checkSiteHasInventory(), err, o.spec.Check()); err != nil {
		return wrapRefusal(err, h.Name)
	}

	node, err := h.site.withLockedNodes(op).findNode(ctx, h.Name)
	if err == nil {
		err = h.site.CheckNotLocal(op, node.Name) // the job would stay open for another owner
	}
	jobs := h.site.newJobService(o.report)
	if err != nil && !o.mayHaveJob(ctx, jobs) { // a retry gets the response of its job
		return wrapRefusal(err, h.Name)
	}

	err = h.site.runRequest(ctx, jobs, o)
	if err == nil && o.id != nil {
		err = checkNotSkipped(ctx, jobs, *o.id)
	}
	return lifecycle.Wrap(errorOfFailedHost(ctx, jobs, err), cmp.Or(node.Name, h.Name))
}

// mayHaveJob reports whether the request may have the ID of a job.
func (o options) mayHaveJob(ctx context.Context, jobs *job.Service) bool {
	if o.id == nil {
		return false
	}
	_, err := jobs.Get(ctx, *o.id)
	return !errors.Is(err, lifecycle.NotFound)
}

// checkNotSkipped keeps a single-node operation from reporting success for a node that an operator
// has taken out of its job.
func checkNotSkipped(ctx context.Context, jobs *job.Service, id string) error {
	status, err := jobs.Get(ctx, id)
	for _, h := range status.Hosts {
		if h.State == job.HostSkipped {
			cause := &lifecycle.StateError{Run: id, State: lifecycle.StateCanceled, Err: errors.New(h.Message)}
			return &lifecycle.Error{Kind: lifecycle.Canceled, Err: cause}
		}
	}
	return err
}

// runRequest runs the job of a single-node operation.
func (s *Site) runRequest(ctx context.Context, jobs *job.Service, o options) error {
	switch op := o.spec.Op; {
	case o.id != nil:
		if err := s.requireTransports(viaJournal); err != nil {
			return wrapRefusal(fmt.Errorf("WithID needs a journal: %w", err), "")
		}
		return jobs.Run(ctx, o.spec, job.WithID(*o.id))
	case op.Erases() && isNil(s.Journal):
		return runWithoutRetry(ctx, jobs, o.spec, s.newRunID())
	case op == OpValidate, len(o.report) > 0 && !op.Erases(): // an equal job has older results, and reports to others
		return runWithoutRetry(ctx, jobs, o.spec, s.newRunID())
	}
	return jobs.Run(ctx, o.spec)
}

// runWithoutRetry runs a job that no later call can find. Once the job has changed a node, its
// error is not temporary, because the same call would erase or restart the node again.
func runWithoutRetry(ctx context.Context, jobs *job.Service, spec Spec, id string) error {
	err := jobs.Run(ctx, spec, job.WithID(id))
	status, _ := jobs.Get(context.WithoutCancel(ctx), id) // a refused request has no job
	if lifecycle.KindOf(err).Temporary() && status.MayHaveChanged {
		return lifecycle.Incomplete.Errorf("%w", err)
	}
	return err
}

// errorOfFailedHost turns the error of a job of one node into the state and the cause of the host
// that has failed. The result still names the job.
func errorOfFailedHost(ctx context.Context, jobs *job.Service, err error) error {
	ended, hasBegun := errors.AsType[*lifecycle.StateError](err)
	mayBeRetried := ctx.Err() != nil || lifecycle.KindOf(err).Temporary()
	switch {
	case err == nil:
		return nil
	case !hasBegun && mayBeRetried: // This is not a refusal, because an earlier call may have started a job.
		return err
	case !hasBegun:
		return wrapRefusal(err, "")
	case ended.State == lifecycle.StateOpen, ended.State == lifecycle.StateRefused:
		return err
	}

	end, ok := errors.AsType[*rollout.EndError](err)
	if !ok || len(end.Hosts) == 0 {
		return err
	}
	cause := &lifecycle.StateError{Run: ended.Run, State: lifecycle.StateRefused, Err: end.Hosts[0]}
	if run, ok := errors.AsType[*lifecycle.StateError](cause.Err); ok {
		cause.State, cause.Err = run.State, run.Err
	}
	if cause.State == lifecycle.StateRefused || cause.State == lifecycle.StateFailed { // of the last attempt only
		status, getErr := jobs.Get(ctx, ended.Run)
		if getErr != nil || status.MayHaveChanged || ended.State == lifecycle.StateCanceled {
			cause.State = ended.State
		}
	}
	return &lifecycle.Error{Kind: lifecycle.KindOf(err), Err: cause}
}

// Upgrade rebuilds the hosts with new images, as a job that this process runs, in this order:
//
//   - the storage nodes, then [PostStorage];
//   - the masters;
//   - the workers;
//   - the nodes whose [Layout] says so, such as ncn-m001 of CSM, then [PostKubernetes].
//
// Nodes of one role keep the order of hosts. [Image] names the image of masters and workers,
// [Spec.WorkerImage] another one for workers, and [StorageImage] that of storage nodes. A node
// that this package has installed with its image, and that has no [Problem], is only validated.
//
// Only a site with [Platform].Boot may leave all images out. Each node then gets the image of its
// boot parameters. A node that would be erased for the image that it runs is refused.
//
// A post-upgrade runs the actions of the phase [Upgraded], which decide whether they are needed. It
// waits while a node of its class is held or out. If an action refuses, the other hosts continue,
// and the job ends failed.
//
// Upgrade is a rollout of images with checked prerequisites ([CheckPrerequisites]), and not CSM's
// release upgrade: it upgrades no charts, no Ceph, and no minor version of Kubernetes beyond the
// image's.
//
// By default, Upgrade takes one node at a time. To take several workers at once, pass a [Spec] with
// a Policy as an option. Called again after an interruption, Upgrade continues the open job.
// Without [WithID], a job that has been idle for over a day is a Conflict instead.
//
// Errors: Invalid (no host, a missing image, an unused image), NotFound, Incomplete with a
// [SelfTargetError] (this program runs on the last host, and the job stays open; Precondition if no
// node was changed), Conflict (another job claims a host), Unavailable, and those of [Rebuild].
func Upgrade(ctx context.Context, site *Site, hosts []string, opts ...Option) error {
	if err := site.requireTransports(viaInventory); err != nil {
		return wrapRefusal(err, "")
	}
	o, err := newRequest(OpUpgrade, hosts, opts)
	if err != nil {
		return wrapRefusal(err, "")
	}
	o.spec.Role = cmp.Or(o.spec.Role, AnyRole)
	return lifecycle.Wrap(site.runRequest(ctx, site.newJobService(o.report), o), "")
}
