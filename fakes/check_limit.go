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

// WatchDisruptions tells the checks what only the programs know: the limit of unavailable nodes for
// each run, and the polling interval. The checks then count all roles and all unverified nodes
// (I22), and follow each uncordon by an operator (I20). Nobody may skip a failed node, remove a
// taint, or delete a Node or the lock table. No function may have the name of a script. limitOf
// must not call the cluster.
func (c clusterInternals) WatchDisruptions(limitOf func(lifecycle.Execution) int, pollInterval time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limitOf, c.pollInterval = limitOf, pollInterval
}

// share records how a machine counts toward the limit of unavailable nodes.
type share struct {
	takenBy string // the last run that found the machine in service and took it out of service
	limit   int    // the highest limit among the runs since the machine last returned to service
}

func (m *Machine) noteLimit(by lifecycle.Execution) {
	if m.c.limitOf != nil {
		m.share.limit = max(m.share.limit, m.c.limitOf(by))
	}
}

func (m *Machine) resetShareIfInService() {
	if !m.isTakenOut() {
		m.share = share{}
	}
}

// isTakenOut reports whether the machine is out of service because of a run.
func (m *Machine) isTakenOut() bool {
	isDown := !m.up && m.disruption.downBy != ""
	if m.share.takenBy == "" || m.c.limitOf == nil {
		return m.share.takenBy != "" && isDown
	}
	n := m.c.kube.PeekNode(m.node.Name)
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
	isUnderRepair := m.c.limitOf != nil && m.share.takenBy == "" && m.isUnverified()
	if m.isTakenOut() || isUnderRepair {
		return
	}
	if !m.up || plan.spec.Force != "" || m.isKubernetesNode() && !m.c.kube.IsNodeReady(m.node.Name) {
		m.share.takenBy = ""
		return
	}
	var out []string
	limit := m.share.limit
	for _, other := range m.c.machines {
		if !other.isTakenOut() {
			continue
		}
		out, limit = append(out, other.node.Name), max(limit, other.share.limit)
		if role := m.node.Role; role == other.node.Role && role.HasQuorum() {
			m.c.addViolation("I22", "run %s takes %s out, while run %s has taken out another %s node",
				run, m.node.Name, other.share.takenBy, role)
		}
	}
	if m.c.limitOf != nil && len(out) >= limit {
		slices.Sort(out)
		m.c.addViolation("I22", "run %s takes %s out of service in addition to %s, but the limit is %d",
			run, m.node.Name, strings.Join(out, ", "), limit)
	}
	m.share.takenBy = run
}
