package fakes

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/power"
)

// AssertInService fails the test if a program has left work unfinished. It requires that:
//
//   - Every node has finished booting, and has no maintenance lock. Kubernetes nodes are Ready and
//     uncordoned, etcd runs on every master, Ceph is healthy, and Slurm can use every compute node.
//   - Every node is disarmed: it has no pending installation or wipe, and no boot override except
//     to its disk.
//   - No pod is still lent to its Deployment; see [kube.Pod.IsLent].
//   - Every [LoadBalancer] has all its hosts in its pool.
//   - No job or run is open.
//
// These are not invariants, because a job that fails may leave its node cordoned on purpose. Call
// AssertInService as soon as the program has reported success. If the test sleeps first, nodes boot
// and Ceph recovers even if the program did not wait for them.
//
// AssertInService reads the same journal as [Cluster.Check], and the maintenance locks of
// [Cluster.Site]. Injected faults and [Cluster.AllowArmed] do not affect it.
func (c *Cluster) AssertInService(tb TB) {
	tb.Helper()
	for _, problem := range c.listUnfinishedWork() {
		tb.Errorf("unfinished work: %s", problem)
	}
}

func (c *Cluster) listUnfinishedWork() (problems []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()

	for _, m := range c.sortedMachines() {
		for _, reason := range []string{m.whyOutOfService(), m.whyArmed()} {
			if reason != "" {
				problems = append(problems, m.node.Name+" "+reason)
			}
		}
	}
	if !c.ceph.IsHealthy() {
		health, _, _ := c.ceph.RunCommand("health")
		problems = append(problems, "Ceph reports "+strings.TrimSpace(health))
	}
	for _, name := range c.compute.UnavailableNodes() {
		problems = append(problems, "the compute node "+name+" is down or drained")
	}
	for _, pod := range c.kube.LentPods() {
		problems = append(problems, fmt.Sprintf("the pod %s on %s is lent to its Deployment", pod.Ref(), pod.Node))
	}
	for _, b := range c.balancers {
		for _, host := range b.listHosts(false) {
			problems = append(problems, host+" is out of the pool "+b.name)
		}
	}
	return slices.Concat(problems, c.describeLocks(), c.describeOpenJobs())
}

// whyOutOfService completes "the node ...", or returns "" if the node is in service.
func (m *Machine) whyOutOfService() string {
	c, name := m.cluster, m.node.Name
	switch {
	case !m.up:
		return "is down"
	case m.isStopping():
		return "is shutting down"
	case !m.bootFinished:
		return "is still booting"
	case c.disruptions[name].Host != "":
		return "was taken out of service by " + c.disruptions[name].By
	case slices.ContainsFunc(c.ceph.OSDsOf(name), c.ceph.IsOSDOut):
		return "has an OSD that is marked out"
	case !m.isKubernetesNode():
		return ""
	}

	node := c.kube.PeekNode(name)
	isUnverifiedTaint := func(t kube.Taint) bool { return t.Key == workload.UnverifiedTaint }
	switch {
	case !c.kube.IsKubeletRunning(name) || !c.kube.IsNodeReady(name):
		return "is not a Ready Kubernetes node"
	case node.Unschedulable:
		return "is cordoned"
	case slices.ContainsFunc(node.Taints, isUnverifiedTaint):
		return "has the taint " + workload.UnverifiedTaint
	case m.node.Role == lifecycle.Master && !c.etcd.IsMemberRunning(name):
		return "has no running etcd member"
	}
	return ""
}

// whyArmed completes "the node ...", or returns "" if the node's system would survive a reboot.
func (m *Machine) whyArmed() string {
	params, _ := m.cluster.bss.KernelCommandLine(m.node.XName)
	switch {
	case m.isArmed():
		return "is armed: its next network boot reinstalls it"
	case resetsOverlay(params):
		return "is armed: its next network boot resets its root file system"
	case m.files[wipedMark] != nil || !m.hasSystemOnDisks():
		return "has erased disks"
	case m.boot.Device != power.DeviceNone && m.boot.Device != power.Disk:
		return fmt.Sprintf("has a boot override to %s", m.boot.Device)
	}
	return ""
}

func (m *Machine) hasSystemOnDisks() bool {
	if m.kubeadm != nil {
		return m.devices.FindFileSystem(m.kubeadm.system.rootUUID) != nil
	}
	return m.devices.HasInstalledOS()
}

// describeLocks lists the maintenance locks. A standalone host has no cordon, so only its lock may
// show that its work is unfinished.
func (c *Cluster) describeLocks() (problems []string) {
	var store kube.Objects = peekedObjects{c}
	if c.lockFile != "" {
		store = disruption.File(c.lockFile)
	}
	table, err := disruption.Read(context.Background(), store)
	if err != nil {
		return []string{fmt.Sprintf("cannot read the maintenance locks: %v", err)}
	}

	for _, lock := range table.Locks {
		problems = append(problems, lock.Node+" has a maintenance lock")
	}
	return problems
}

// peekedObjects reads objects by name, without hooks and faults. The caller holds the lock.
type peekedObjects struct{ cluster *Cluster }

func (p peekedObjects) Objects(_ context.Context, q kube.ObjectQuery) ([]kube.Object, error) {
	for _, o := range p.cluster.kube.PeekObjects(q.Group, q.Resource) {
		if o.Namespace == q.Namespace && o.Name == q.Name {
			return []kube.Object{o}, nil
		}
	}
	return nil, lifecycle.NotFound
}

func (c *Cluster) describeOpenJobs() (problems []string) {
	// If the cluster's journal has jobs, a missing run may just have been pruned.
	ownJobs, _ := c.journal.Find(context.Background(), journal.Query{Kind: journal.JobKindPrefix, Limit: 1})
	if len(ownJobs) == 0 && slices.ContainsFunc(c.sortedMachines(), c.wasChangedFromUnknownJournal) {
		return []string{"the program's journal may have open jobs; pass it to Cluster.SetStoresForChecks"}
	}

	open, err := c.watchedJournal.Find(context.Background(), journal.Query{Open: true})
	if err != nil {
		return []string{fmt.Sprintf("cannot list the open jobs: %v", err)}
	}

	for _, head := range open {
		problems = append(problems, fmt.Sprintf("%s (%s) is still open", head.Run, head.Kind))
	}
	return problems
}
