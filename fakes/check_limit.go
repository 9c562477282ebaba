package fakes

import (
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// This file checks I22 from the machines and their Nodes. It reads neither a journal nor the lock
// table.

// WatchDisruptions gives the checks each run's limit of unavailable nodes, and the polling
// interval. The checks then count all roles and all unverified nodes (I22), and track uncordons by
// operators (I20). The test must not skip a failed node, remove a taint, delete a Node or the lock
// table, or give a Go hook the name of a script. limitOf must not call the cluster.
func (c clusterInternals) WatchDisruptions(limitOf func(lifecycle.Execution) int, pollInterval time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limitOf = limitOf
	c.pollInterval = pollInterval
}

// share records how a machine counts toward the limit of unavailable nodes.
type share struct {
	takenBy string // the last run that found the machine in service and took it out of service
	limit   int    // the highest limit among the runs since the machine last returned to service
}

func (m *Machine) noteLimit(by lifecycle.Execution) {
	if m.cluster.limitOf != nil {
		m.share.limit = max(m.share.limit, m.cluster.limitOf(by))
	}
}

func (m *Machine) resetShareIfInService() {
	if !m.isTakenOut() {
		m.share = share{}
	}
}

// isTakenOut reports whether the machine is out of service because of a run.
func (m *Machine) isTakenOut() bool {
	if m.share.takenBy == "" {
		return false
	}
	isDown := !m.up && m.disruption.downBy != ""
	if m.cluster.limitOf == nil {
		return isDown
	}

	n := m.cluster.kube.PeekNode(m.node.Name)
	isDrained := kube.CordonedInRun(n) && !strings.HasPrefix(kube.CordonedBy(n), "unlock/")
	return isDown || m.isUnverified() || isDrained
}

// isUnverified reports whether a run has changed the machine, and some of its checks have not
// passed.
func (m *Machine) isUnverified() bool {
	return m.verification.changedBy != "" || len(m.verification.listPending(ncn.NextNode)) > 0
}

// checkMayTakeOut checks a run that cordons or changes its machine. Runs need not act in the order
// in which they got their turns, so the highest limit among the unavailable nodes applies.
func (m *Machine) checkMayTakeOut(run string, plan *callerPlan) {
	isUnderRepair := m.cluster.limitOf != nil && m.share.takenBy == "" && m.isUnverified()
	if m.isTakenOut() || isUnderRepair {
		return
	}
	isNotReady := m.isKubernetesNode() && !m.cluster.kube.IsNodeReady(m.node.Name)
	if !m.up || isNotReady || plan.spec.Force != "" {
		m.share.takenBy = ""
		return
	}

	var out []string
	limit := m.share.limit
	for _, other := range m.cluster.machines {
		if !other.isTakenOut() {
			continue
		}
		out = append(out, other.node.Name)
		limit = max(limit, other.share.limit)
		if role := m.node.Role; role == other.node.Role && role.HasQuorum() {
			m.cluster.addViolation("I22", "run %s takes %s out, while run %s has taken out another %s node",
				run, m.node.Name, other.share.takenBy, role)
		}
	}

	if m.cluster.limitOf != nil && len(out) >= limit {
		slices.Sort(out)
		m.cluster.addViolation("I22", "run %s takes %s out of service in addition to %s, but the limit is %d",
			run, m.node.Name, strings.Join(out, ", "), limit)
	}
	m.share.takenBy = run
}
