package fakes

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// checkNodeChange checks a run's patch before it is stored.
func (c *Cluster) checkNodeChange(by lifecycle.Execution, old, changed kube.Node) {
	if old.Unschedulable && !changed.Unschedulable {
		c.checkRunMayUncordon(by.Run, old)
	}

	m := c.machines[old.Name]
	plan := c.plans[by.Run]
	if m == nil || plan == nil {
		return
	}

	cordons := !old.Unschedulable && changed.Unschedulable
	untaints := hasUnverifiedTaint(old) && !hasUnverifiedTaint(changed)
	isVerifying := slices.Contains(plan.verificationSteps, by.Step)
	if cordons && by.Step == stepid.Drain {
		m.checkMayTakeOut(by.Run, plan)
	}

	isUntaintExpected := isVerifying || by.Step == stepid.Untaint
	if untaints && isUntaintExpected {
		m.verification.isInProgress = true
		m.verification.givenUpAt = time.Time{}
	}

	isAllowedChange := cordons || untaints
	keepsCordon := isAllowedChange && changed.Unschedulable && maps.Equal(old.Labels, changed.Labels)
	if isVerifying && !keepsCordon {
		records, _ := c.watchedJournal.Records(context.Background(), by.Run)
		if len(records) > 0 && !hasOpenIntent(records, by.Step) {
			c.addViolation("I14", "step %s has no open intent, and does more than keep %s cordoned", by.Step, old.Name)
		}
	}
}

// checkRunMayUncordon checks an uncordon by a run.
func (c *Cluster) checkRunMayUncordon(run string, old kube.Node) {
	owner := strings.TrimPrefix(kube.CordonedBy(old), "drain/")
	c.checkUpBeforeUncordon(old.Name, run)
	c.checkVerifiedBeforeUncordon(old.Name, run, owner)
	if m := c.machines[old.Name]; m != nil {
		m.checkAssetsRestored()
	}

	if owner != run && !c.mayUndoForeignCordon(c.plans[run], old) {
		c.addViolation("I8", "the run %s uncordons %s, which it did not cordon", run, old.Name)
	}
	if m := c.machines[old.Name]; m != nil && c.plans[run] != nil {
		m.checkScriptsPassed(run)
		if owner != run {
			m.overruled = executorOf(c.activity[owner].lastWriter)
		}
	}
}

// mayUndoForeignCordon reports whether a run may remove a cordon that it did not set (I8). The plan
// is nil if the run does not belong to package ncn.
func (c *Cluster) mayUndoForeignCordon(plan *callerPlan, n kube.Node) bool {
	switch {
	case plan == nil:
		return c.hasRunEnded(kube.CordonedBy(n))
	case isRequestedCordon(n):
		return plan.op == ncn.OpUncordon || plan.op == ncn.OpPostRebuildKube || plan.op == ncn.OpRebuild
	case kube.CordonedInRun(n):
		return !c.hasActiveOwner(kube.CordonedBy(n))
	}
	return kube.CordonedOutsideRun(n) && plan.op == ncn.OpUncordon
}

// isRequestedCordon reports whether a drain or a forced unlock has made the cordon.
func isRequestedCordon(n kube.Node) bool {
	owner := kube.CordonedBy(n)
	return strings.HasPrefix(owner, "drain/") || strings.HasPrefix(owner, "unlock/")
}

// hasActiveOwner reports whether the owner of a run has its lease, and has written too recently to
// be displaced. checkOwnerWasNotOverruled finds the other live owners, in any journal.
func (c *Cluster) hasActiveOwner(run string) bool {
	a := c.activity[run]
	if c.clock.Now().Sub(a.lastWrite) >= disruption.BeatInterval || c.hasRunEnded(run) {
		return false
	}
	executor, _ := c.watchedJournal.Owner(context.Background(), run)
	return executor != ""
}

// checkOwnerWasNotOverruled checks that no other run has uncordoned the machine while this owner
// was still working on it (I8).
func (m *Machine) checkOwnerWasNotOverruled(by lifecycle.Execution) {
	if m.overruled == executorOf(by) {
		m.cluster.addViolation("I8", "another run has uncordoned %s, while run %s was at work on it",
			m.node.Name, by.Run)
	}
}

// hasRunEnded reports whether the run exists and has ended.
func (c *Cluster) hasRunEnded(run string) bool {
	records := c.readRecords(run)
	return len(records) > 0 && journal.StatusOf(records).State != lifecycle.StateOpen
}

// checkAdminCordonKept checks that a completed run has kept an administrator's cordon (I8).
func (c *Cluster) checkAdminCordonKept(s journal.Status) {
	if by, lost := c.kube.LostAdminCordon(s.Target); lost && s.State == lifecycle.StateDone {
		c.addViolation("I8", "the run %s is done, but the cordon of %s by %s was lost", s.Run, s.Target, by)
	}
}
