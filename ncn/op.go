package ncn

import (
	"slices"
	"strings"
)

// Op names an operation. Each is documented at its function, such as [Rebuild] for OpRebuild.
type Op string

// The operations.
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
	OpUnlock            Op = "unlock"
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

// row returns the zero opRow for an unknown operation.
func (o Op) row() opRow {
	for _, row := range opTable {
		if row.op == o {
			return row
		}
	}
	return opRow{}
}

// has reports whether the operation has all of the traits.
func (o Op) has(t traits) bool { return o.row().traits&t == t }

func (o Op) phases() []Phase { return o.row().phases }
func (o Op) partOf() Op      { return o.row().partOf }

// CheckStages returns the stages at which the operation runs checks, in order.
func (o Op) CheckStages() []CheckStage { return slices.Clone(o.row().stages) }

// Ops returns all operations.
func Ops() []Op {
	var ops []Op
	for _, row := range opTable {
		ops = append(ops, row.op)
	}
	return ops
}

// Summary describes the operation in one line, or returns "" if it is unknown.
func (o Op) Summary() string { return o.row().summary }

// runKind returns the kind of the operation's plans and runs, such as "ncn.rebuild". Upgrades and
// rollbacks have no run kind of their own, because they consist of rebuilds and post-upgrades.
func (o Op) runKind() string { return kindPrefix + string(o) }

const kindPrefix = "ncn."

// opOfKind returns the operation for a run kind, or "" if the run belongs to another package.
func opOfKind(kind string) Op {
	if name, ok := strings.CutPrefix(kind, kindPrefix); ok && Op(name).Summary() != "" {
		return Op(name)
	}
	return ""
}

// UsesField reports whether the operation uses the [Spec] or [Consent] field with that JSON name.
func (o Op) UsesField(field string) bool {
	switch field {
	case "actions":
		return len(o.phases()) > 0
	case "checks":
		return len(o.CheckStages()) > 0
	case "expectedLosses":
		return o.UsesField("accept") || o == OpUnlock
	case "consent":
		return o.UsesField("waive")
	case "waive":
		return len(o.phases()) > 0 || len(o.CheckStages()) > 0
	}
	return slices.Contains(strings.Fields("op hosts role policy "+o.row().fields), field)
}

// Erases reports whether the operation erases disks, and so requires [Spec.Role]. It is false for a
// reboot, even though rebooting an armed node erases it.
func (o Op) Erases() bool { return o.has(erasesDisks) }

// KeepsGoing reports whether a job tries all nodes by default even if some fail.
func (o Op) KeepsGoing() bool { return o.has(harmless) || o.has(onlyReads) || o.has(cleansUp) }

// Disrupts reports whether the operation erases disks, overwrites files, evicts pods, removes an
// etcd member or cuts power. Interactive programs should ask for confirmation first.
func (o Op) Disrupts() bool { return o.has(overwritesFiles) || o.has(takesOut) }

// takesOutAndReturnsNode reports whether the operation takes a node out of service and returns it.
func (o Op) takesOutAndReturnsNode() bool { return o.has(takesOut | returnsToService) }

// inheritsPending reports whether the operation takes over the pending actions and checks that
// failed runs of other jobs left behind.
func (o Op) inheritsPending() bool { return o.has(returnsToService) || o.Erases() }

// Rebuilds reports whether the operation reinstalls nodes and returns them to service.
func (o Op) Rebuilds() bool { return o.has(erasesDisks | returnsToService) }

// servicesNode reports whether the operation takes a node out of service and returns it without
// reinstalling it, as Reboot and Maintain do.
func (o Op) servicesNode() bool { return o.takesOutAndReturnsNode() && !o.Erases() }

// onlyCutsPower reports whether the operation turns a node off and leaves it to the caller to
// return the node to service.
func (o Op) onlyCutsPower() bool { return o.has(takesOut|restarts) && !o.has(returnsToService) }

// runKindsWith returns the run kinds of all operations that have the traits.
func runKindsWith(t traits) (kinds []string) {
	for _, op := range Ops() {
		if op.has(t) {
			kinds = append(kinds, op.runKind())
		}
	}
	return kinds
}

func (o Op) isOneOf(ops ...Op) bool { return slices.Contains(ops, o) }

// switchesPower reports whether the operation's own steps turn the node off or restart it.
func (o Op) switchesPower() bool { return slices.Contains(o.phases(), Off) }

// fitsStandalone reports whether the operation works on a server outside Kubernetes and Ceph.
func (o Op) fitsStandalone() bool {
	return o.has(restarts) || o.isOneOf(OpValidate, OpUnlock, OpBackup)
}
