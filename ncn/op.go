package ncn

import (
	"slices"
	"strings"
)

// Op names an operation on nodes. Each Op has a function with its full description, such as
// [Rebuild] for OpRebuild.
type Op string

// The operations. [Op.Summary] describes each in one line.
const (
	OpRebuild           Op = "rebuild"
	OpReboot            Op = "reboot"
	OpUpgrade           Op = "upgrade"
	OpRollback          Op = "rollback"
	OpMaintain          Op = "maintain"
	OpBackup            Op = "backup"
	OpRestore           Op = "restore"
	OpWipe              Op = "wipe"
	OpDrain             Op = "drain"
	OpUncordon          Op = "uncordon"
	OpRelease           Op = "release"
	OpDisarm            Op = "disarm"
	OpValidate          Op = "validate"
	OpPreRebuild        Op = "pre-rebuild"
	OpPostRebuild       Op = "post-rebuild"
	OpPostRebuildKube   Op = "post-rebuild-kube"
	OpPrepareEtcd       Op = "etcd-prepare"
	OpSetBootParameters Op = "boot-parameters"
	OpPostUpgrade       Op = "post-upgrade"
	OpPowerOn           Op = "power-on"
	OpPowerOff          Op = "power-off"
	OpPowerCycle        Op = "power-cycle"
)

type opInfo struct {
	op      Op
	summary string
	fields  string // JSON names of the fields of Spec that only some operations use
}

func opTable() []opInfo {
	const rollback = "paths backup unreachable accept drain docs validate bootTimeoutSeconds expectedDisks " +
		"configuration disks"
	const rebuild = rollback + " image globalData"
	const prove = "validate bootTimeoutSeconds"
	return []opInfo{
		{OpRebuild, "back up, erase and reinstall nodes, and return them to service", rebuild},
		{OpReboot, "drain and restart nodes, and return them to service", "accept drain if " + prove},
		{OpUpgrade, "rebuild nodes of all roles with new images, in a safe order",
			rebuild + " workerImage storageImage storageConfiguration"},
		{OpRollback, "rebuild nodes with the images that they ran before", rollback},
		{OpMaintain, "take nodes out of service, run actions, and return them", "drain if " + prove},
		{OpBackup, "copy the irreplaceable files of nodes to the backup store", "paths"},
		{OpRestore, "put the files of a backup back", "accept backup"},
		{
			OpWipe, "back up and erase drained nodes, so that the next boot installs them",
			"paths backup accept drain expectedDisks",
		},
		{OpDrain, "cordon nodes, and evict their pods", "drain"},
		{OpUncordon, "check nodes, and undo the cordon that an ended run has left", "validate"},
		{OpRelease, "check nodes, and end their entries in the record of outages", "force validate"},
		{OpDisarm, "let nodes keep their disks and files at their next boot", ""},
		{OpValidate, "run the test suites and the checks of nodes", "validate"},
		{OpPreRebuild, "prepare the cluster's services to do without a worker or master", ""},
		{OpPostRebuild, "disarm rebuilt nodes, and return storage nodes to Ceph", "docs bootTimeoutSeconds"},
		{OpPostRebuildKube, "return rebuilt workers and masters to Kubernetes", "accept " + prove},
		{OpPrepareEtcd, "replace a master's member of etcd by one that starts at the next boot", ""},
		{OpSetBootParameters, "set the image that nodes boot next, and global data", "image globalData configuration"},
		{OpPostUpgrade, "finish an upgrade, once for the masters or the storage nodes", ""},
		{OpPowerOn, "turn nodes on", "force"},
		{OpPowerOff, "shut drained nodes down", "force drain accept"},
		{OpPowerCycle, "turn drained nodes off and on", "force drain accept"},
	}
}

// phases returns the phases in which the operation can have actions, in their order.
func (o Op) phases() []Phase {
	switch o {
	case OpUpgrade:
		return allPhases()
	case OpRebuild, OpRollback:
		return []Phase{BeforeJob, BeforeOutage, Drained, Off, Restored, Join, Booted, AfterJob}
	case OpReboot:
		return []Phase{BeforeJob, BeforeOutage, Drained, Off, Booted, AfterJob}
	case OpRestore:
		return []Phase{Restored}
	case OpMaintain:
		return []Phase{BeforeJob, BeforeOutage, Drained, Booted, AfterJob}
	case OpPreRebuild:
		return []Phase{BeforeOutage}
	case OpWipe:
		return []Phase{BeforeOutage, Drained}
	case OpPowerOff, OpPowerCycle:
		return []Phase{BeforeOutage, Drained, Off}
	case OpPostRebuild:
		return []Phase{Booted}
	case OpPostRebuildKube:
		return []Phase{Join, Booted}
	case OpPostUpgrade:
		return []Phase{Upgraded, AfterJob}
	default:
		return nil
	}
}

// moments returns the moments before which the operation can have checks, in their order.
func (o Op) moments() (moments []Moment) {
	if o == OpSetBootParameters {
		return []Moment{Planning}
	}
	if o.takesNodeOutOfService() || o == OpPreRebuild {
		moments = append(moments, Planning, Outage)
	}
	if o.takesNodeOutOfService() && !o.isOneOf(OpDrain, OpPrepareEtcd) {
		moments = append(moments, Shutdown)
	}
	if o.returnsNode() || o.isOneOf(OpPostRebuild, OpValidate) {
		moments = append(moments, Return)
	}
	if o.returnsNode() || o == OpPostRebuild {
		moments = append(moments, NextNode)
	}
	return moments
}

// partOf returns the operation that this one is a form or a part of, or "".
func (o Op) partOf() Op {
	switch o {
	case OpUpgrade, OpRollback, OpPreRebuild, OpPrepareEtcd, OpWipe, OpRestore, OpPostRebuild, OpPostRebuildKube:
		return OpRebuild
	case OpPostUpgrade:
		return OpUpgrade
	default:
		return ""
	}
}

// lookUpInfo returns the zero opInfo for an unknown operation.
func (o Op) lookUpInfo() opInfo {
	for _, info := range opTable() {
		if info.op == o {
			return info
		}
	}
	return opInfo{}
}

// Ops returns all operations.
func Ops() []Op {
	var ops []Op
	for _, info := range opTable() {
		ops = append(ops, info.op)
	}
	return ops
}

// Summary describes the operation in one line. An unknown operation has the summary "".
func (o Op) Summary() string { return o.lookUpInfo().summary }

// runKind returns the kind of the operation's plans and runs, such as "ncn.rebuild". Upgrades and
// rollbacks have no runs of their own kind: they consist of rebuilds and post-upgrades.
func (o Op) runKind() string { return kindPrefix + string(o) }

const kindPrefix = "ncn."

// opOfKind returns the operation of a run's kind, or "" for a run of another package.
func opOfKind(kind string) Op {
	if name, ok := strings.CutPrefix(kind, kindPrefix); ok && Op(name).Summary() != "" {
		return Op(name)
	}
	return ""
}

// UsesField reports whether the operation uses the field of [Spec] or of [Consent] with that
// JSON name.
func (o Op) UsesField(field string) bool {
	switch field {
	case "actions":
		return len(o.phases()) > 0
	case "checks":
		return len(o.moments()) > 0
	case "consent":
		return o.UsesField("waive")
	case "waive":
		return len(o.phases())+len(o.moments()) > 0
	}
	return slices.Contains(strings.Fields("op hosts role policy "+o.lookUpInfo().fields), field)
}

// Erases reports whether the operation erases disks, and so requires [Spec.Role]. A reboot erases
// only an armed node: see [NodeForecast.Armed].
func (o Op) Erases() bool { return o.Rebuilds() || o == OpWipe }

// needsBackupStore reports whether the operation needs the backup store on a node of any role.
func (o Op) needsBackupStore() bool { return o.Erases() || o.isOneOf(OpBackup, OpRestore) }

// Disrupts reports whether the operation erases disks, overwrites files, evicts pods, removes a
// member of etcd or cuts power. Interactive programs should ask a person first.
func (o Op) Disrupts() bool { return o == OpRestore || o.takesNodeOutOfService() }

// takesNodeOutOfService reports whether the cluster must be able to do without the node.
func (o Op) takesNodeOutOfService() bool {
	return o.takesOutAndReturnsNode() || o.isOneOf(OpWipe, OpDrain, OpPrepareEtcd, OpPowerOff, OpPowerCycle)
}

// takesOutAndReturnsNode reports whether the operation takes a node out of service, and returns it.
func (o Op) takesOutAndReturnsNode() bool { return o.Rebuilds() || o.isRebootOrMaintain() }

// returnsNode reports whether the operation may uncordon a node.
func (o Op) returnsNode() bool {
	return o.takesOutAndReturnsNode() || o.isOneOf(OpUncordon, OpRelease, OpPostRebuildKube)
}

// inheritsDebts reports whether the operation answers for the failed runs of other jobs.
func (o Op) inheritsDebts() bool { return o.returnsNode() || o == OpWipe }

// Rebuilds reports whether the operation reinstalls nodes, and returns them to service.
func (o Op) Rebuilds() bool { return o.isOneOf(OpRebuild, OpUpgrade, OpRollback) }

func (o Op) isRebootOrMaintain() bool { return o.isOneOf(OpReboot, OpMaintain) }

// isRestartOrPowerOp reports whether the operation is a reboot, a maintenance or a power operation.
// Its procedure depends on the node's power and boot state.
func (o Op) isRestartOrPowerOp() bool {
	return o.isRebootOrMaintain() || o.isOneOf(OpPowerOn, OpPowerOff, OpPowerCycle)
}

// cleansUp reports whether the operation cleans up after other runs, so that its job claims no
// node.
func (o Op) cleansUp() bool { return o.isOneOf(OpDisarm, OpUncordon, OpRelease) }

func (o Op) isOneOf(ops ...Op) bool { return slices.Contains(ops, o) }
