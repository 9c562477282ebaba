package fakes

import (
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/internal/fakemodel/cmdline"
	"github.com/ncnkit/lifecycle/internal/runenv"
	"github.com/ncnkit/lifecycle/kube"
)

// This file checks the calls that stop a machine, its etcd member or its Ceph daemons (I1, I15).
// The rules are the same for calls inside and outside a job.

type allowUnsafeKey struct{}

// AllowUnsafe returns a context whose calls may break the availability rules on purpose: they may
// cost etcd or Ceph its quorum (I1), stop an undrained node (I15), and uncordon a node that is down
// (I17). All other calls and invariants are still checked.
//
//	err := power.TurnOff(fakes.AllowUnsafe(t.Context()), cluster.Power(), bmc)
//
// A context does not cross the network. To simulate a failure, prefer [Machine.Crash].
func AllowUnsafe(ctx context.Context) context.Context {
	return context.WithValue(ctx, allowUnsafeKey{}, true)
}

func allowsUnsafe(ctx context.Context) bool { return ctx != nil && ctx.Value(allowUnsafeKey{}) != nil }

// stopRequest has the fields of a run's request that permit an otherwise unsafe stop.
type stopRequest struct {
	Force string
	Drain kube.Policy
}

func parseStopRequest(args json.RawMessage) (r stopRequest) {
	_ = json.Unmarshal(args, &r) // other plans permit nothing
	return r
}

// stopRequestOf returns the request behind a call. A network call does not name its run, so a call
// without a run counts as a call of the node's newest open run, if there is one.
func (m *Machine) stopRequestOf(ctx context.Context) stopRequest {
	if executor, ok := ctx.Value(runenv.ExecutorKey{}).(interface{ Plan() *lifecycle.Plan }); ok {
		return parseStopRequest(executor.Plan().Args)
	}
	if plan := m.planOfOpenRun(); plan != nil {
		return parseStopRequest(plan.Args)
	}
	return stopRequest{}
}

// checkMayStop checks a call that ends the machine's boot. what completes "the node ...".
func (m *Machine) checkMayStop(ctx context.Context, what string) {
	if allowsUnsafe(ctx) {
		return
	}
	m.disruption.bootEndedByCall = m.bootID

	request := m.stopRequestOf(ctx)
	if request.Force != "" {
		return
	}
	m.cluster.checkMasterMayStop(m, what)
	m.checkCephToleratesLoss(what)
	m.checkLeftAllPools(what)

	// A run of package ncn is judged by its request, in case it drains with another policy.
	isOwnProgram := m.cluster.notePlanOfCaller(ctx) == nil
	if isOwnProgram && m.drainPolicy != nil && m.cluster.kube.PeekNode(m.node.Name).Unschedulable {
		request.Drain = *m.drainPolicy
	}
	m.checkNoEvictablePods(request.Drain, what)
}

// checkServiceMayStop checks a call that stops a systemd unit.
func (m *Machine) checkServiceMayStop(ctx context.Context, unit string) {
	isEtcd, isCeph := unit == etcdUnit, unit == cephTarget
	if !isEtcd && !isCeph {
		return
	}
	if allowsUnsafe(ctx) || m.stopRequestOf(ctx).Force != "" {
		return
	}

	if isEtcd {
		m.checkEtcdToleratesLoss("stops " + unit)
	} else {
		m.checkCephToleratesLoss("stops " + unit)
	}
}

// checkRunningCommand calls check if a [CommandFunc] is running on the machine. The methods of
// Machine then simulate the effects of that command; otherwise they inject faults.
func (m *Machine) checkRunningCommand(check func(context.Context)) {
	if n := len(m.runningCommands); n > 0 {
		check(m.runningCommands[n-1].ctx)
	}
}

// CheckShutdownCommand checks a command of a network server that reboots or shuts down the machine.
func (m machineInternals) CheckShutdownCommand(what string) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	m.checkMayStop(context.Background(), what)
}

// CheckServiceStopCommand checks a command of a network server that stops a systemd unit.
func (m machineInternals) CheckServiceStopCommand(unit string) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	m.checkServiceMayStop(context.Background(), unit)
}

// noteStopAccepted records that the machine will go down after Layout.PowerDelay. Without this
// record, a program could stop all masters at once, because each would find the others still up.
func (m *Machine) noteStopAccepted() {
	m.disruption.stoppingBoot = m.boots
	m.disruption.stopsAt = m.cluster.clock.Now().Add(m.cluster.layout.PowerDelay)
}

// isStopping reports whether the machine has accepted a command that is about to end its boot.
func (m *Machine) isStopping() bool {
	return m.disruption.stoppingBoot == m.boots && !m.cluster.clock.Now().After(m.disruption.stopsAt)
}

// checkNoEvictablePods checks that the machine has no pods that a drain would evict (I15).
func (m *Machine) checkNoEvictablePods(drain kube.Policy, what string) {
	if !m.cluster.kube.IsKubeletRunning(m.node.Name) {
		return
	}

	for _, p := range m.cluster.kube.ActivePods(m.node.Name) {
		rule, named := drain.Namespaces[p.Namespace]
		if !named {
			rule = drain.Default
		}

		owner := p.ControlledBy()
		isDaemonSetPod := owner != nil && owner.Kind == "DaemonSet"
		stays := p.IsMirror() || p.ToleratesCordon || isDaemonSetPod || rule.Action == kube.Skip
		if !stays && !p.IsFinished() {
			m.cluster.addViolation("I15", "%s %s while the pod %s runs on it", m.node.Name, what, p.Ref())
			return
		}
	}
}

// checkMasterMayStop checks that a master may be taken out of service (I1).
func (c *Cluster) checkMasterMayStop(m *Machine, what string) {
	if m.node.Role != lifecycle.Master {
		return
	}

	// Only a new installation runs cloud-init, and so creates a new cluster (docs-csm,
	// Reboot_NCNs.md).
	params, _ := c.bss.KernelCommandLine(m.node.XName)
	installs := what == "is erased" || cmdline.NoWipeValue(params) != "1"
	global, ok := c.bss.BootData(bss.Global)
	isFirstMaster := ok && global.CloudInit.MetaData["first-master-hostname"] == m.node.Name
	if installs && isFirstMaster {
		c.addViolation("I1", "%s %s, which is the first master", m.node.Name, what)
	}

	m.checkEtcdToleratesLoss(what)
	if what == "is erased" && c.etcd.IsMemberRunning(m.node.Name) {
		c.addViolation("I1", "the master %s is erased while it is a member of etcd", m.node.Name)
	}
}

// etcdMembersAfterPendingStops returns the members of etcd. Those on stopping machines are
// unhealthy.
func (c *Cluster) etcdMembersAfterPendingStops() []etcd.Member {
	members := c.etcd.PeekMembers()
	for i, member := range members {
		if m := c.machines[member.Name]; m != nil && m.isStopping() {
			members[i].Healthy = false
		}
	}
	return members
}

// checkEtcdToleratesLoss checks that etcd keeps its quorum without the machine's member. A cluster
// of one member cannot be maintained in any other way, and is exempt.
func (m *Machine) checkEtcdToleratesLoss(what string) {
	if m.node.Role != lifecycle.Master {
		return
	}

	var out []string
	votes := false
	members := m.cluster.etcdMembersAfterPendingStops()
	for i, member := range members {
		switch {
		case member.Name == m.node.Name:
			votes = member.Healthy
			members[i].Healthy = false
		case !member.Healthy:
			out = append(out, member.Name)
		}
	}
	if !votes || len(members) == 1 || etcd.FaultTolerance(members) >= 0 {
		return
	}

	why := "it has only two members"
	if len(out) > 0 {
		why = strings.Join(out, ", ") + " is out"
	}
	m.cluster.addViolation("I1", "the master %s %s, and etcd loses its quorum: %s", m.node.Name, what, why)
}

// checkEtcdRemoval checks a removal that etcd has accepted; before has the earlier members. Each
// removal lowers etcd's quorum, so this check compares with a majority of all masters instead.
func (c *Cluster) checkEtcdRemoval(ctx context.Context, before []etcd.Member, id uint64) {
	removed := before[slices.IndexFunc(before, func(m etcd.Member) bool { return m.ID == id })]
	if !removed.Healthy || allowsUnsafe(ctx) {
		return
	}

	healthy := slices.DeleteFunc(slices.Clone(before), func(m etcd.Member) bool { return !m.Healthy })
	left := len(healthy) - 1
	masters := len(c.initialEtcdMembers)
	isAnotherOut := left < masters-1
	if isAnotherOut && left <= masters/2 {
		c.addViolation("I1", "the master %s is removed from etcd, which leaves only %d of %d masters in service",
			removed.Name, left, masters)
	}
}

// checkCephToleratesLoss checks that Ceph stays available without the machine's daemons (I1). As
// with etcd, a cluster of one node is exempt.
func (m *Machine) checkCephToleratesLoss(what string) {
	if !m.runsCeph() || m.isStopping() || len(m.cluster.storage) == 1 {
		return
	}

	var out []string
	for _, other := range m.cluster.storage {
		if !other.runsCeph() || other.isStopping() {
			out = append(out, other.node.Name)
		}
	}
	if loss := m.cluster.ceph.LossIfStopped(m.node.Name, out); loss != "" {
		m.cluster.addViolation("I1", "the storage node %s %s, and Ceph loses %s", m.node.Name, what, loss)
	}
}
