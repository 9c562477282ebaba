// Package ncn reboots, maintains, rebuilds and upgrades the nodes of a cluster without losing its
// quorum or its data. An NCN, or non-compute node, is a master, worker or storage node.
//
// A [Site] has the clients for one cluster. Each operation, called a single-node operation, checks
// the state first, and returns when its result is verified:
//
//	site := &ncn.Site{Inventory: nodes, Exec: ssh, Kube: api, Journal: j}
//	err := ncn.Reboot(ctx, site.Host("worker1"))
//
// Each operation has an Example in example_operations_test.go. Begin with ExampleReboot,
// ExampleWipe and ExampleRebuild_stepByStep.
//
// # Operations
//
//   - [Reboot] restarts a node, and [Maintain] runs your own work on it.
//   - [Rebuild] reinstalls a node, [Rollback] does so with the previous image, and [Upgrade] with a
//     new image on many nodes. They need an [Installer].
//   - The parts of a rebuild are [PreRebuild], [Backup], [Drain], [PrepareEtcd], [Wipe],
//     [SetBootParameters], [Restore], [PostRebuild], [PostRebuildKube], [Validate] and
//     [PostUpgrade].
//   - [Uncordon], [Unlock], [Disarm], [PowerOn], [PowerOff] and [PowerCycle] serve repairs.
//
// A [Spec] is a request as data, which you can preview, and run on many nodes: see [Kind]. A
// [Timer] reboots nodes unattended. An [Action] or a [Check] adds your own work or condition.
// Package csm adds those of HPE's Cray System Management.
//
// # Safety
//
//   - A node goes down only if the cluster can tolerate the loss of it ([MayGoDown]), and returns
//     to service only after its checks ([IsBack]). An operator's cordon is never undone.
//   - Parallel calls take turns, even with different journals: see [Limits].
//   - Nothing is erased unless the machine and its disks match the plan, and the node can boot
//     again ([CanReturn]). Disks are not enforced with [Unreachable], or with package cmdinstall.
//   - An armed node erases itself at its next network boot. [Wipe] leaves a node armed.
//   - A [Loss] of data needs manual intervention's decision: see [ConsentError].
//
// # Failures
//
// With [WithID], the same call continues after a crash or a failure, and never does its work twice.
// [Host] describes the errors. [Site.NodeStates] tells what is left undone, and docs/recovery.md
// what to do.
package ncn

// The files form seven layers, which docs/architecture.md describes. From the top: the entry points
// (operations.go, timer.go), job*, plan*, runbook*, read*, facts*, and the vocabulary (site.go,
// spec.go). Begin with runbook_wipe.go, which lists the steps of a rebuild. The steps themselves
// are in the packages beneath internal.
