package fakes

import (
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// This file checks that a changed node is verified before it returns to service (I20).

// runActivity is what the cluster has seen of a run.
type runActivity struct {
	firstWrite, lastWrite time.Time
	lastWriter            lifecycle.Execution
	changedIn             []string // steps that have erased, restarted or powered the run's node
}

// noteWriteOfRun records a call with which a run changes something.
func (c *Cluster) noteWriteOfRun(call Call) {
	a := c.activity[call.By.Run]
	if a.firstWrite.IsZero() {
		a.firstWrite = call.Time
	}
	a.lastWrite = call.Time
	a.lastWriter = call.By
	c.activity[call.By.Run] = a

	if call.Op == PowerSet || endsBoot(call) {
		c.noteChangeOfNode(call.By)
	}
}

func (c *Cluster) noteChangeOfNode(by lifecycle.Execution) {
	a := c.activity[by.Run]
	a.changedIn = append(a.changedIn, by.Step)
	c.activity[by.Run] = a
}

// lastChangeOf returns the position of the last intent with which a run has changed its node, or 0.
// The cluster cannot see what an action does, so each counts once the node is out of service.
func (c *Cluster) lastChangeOf(r nodeRun) int {
	isWithdrawn := false
	for i, record := range slices.Backward(r.records) {
		isOfAction := func(a siteHook) bool { return a.changesNode() && a.ownsStep(record.Step) }
		isChange := slices.Contains(c.activity[r.Run].changedIn, record.Step) ||
			slices.ContainsFunc(r.facts.Actions, isOfAction)

		if record.Type == journal.RecordWithdrawal {
			isWithdrawn = true
		}
		if record.Type == journal.RecordIntent && isChange && !isWithdrawn {
			return i
		}
		isWithdrawn = isWithdrawn && record.Type != journal.RecordIntent
	}
	return 0
}

// checkVerifiedBeforeUncordon checks an uncordon by a run of package ncn. The run is responsible
// for all runs since the one that has made the cordon.
func (c *Cluster) checkVerifiedBeforeUncordon(node, id, cordonedBy string) {
	runs := c.loadNodeRuns(node)
	indexOf := func(id string) int { return slices.IndexFunc(runs, func(r nodeRun) bool { return r.Run == id }) }
	first, last := indexOf(cordonedBy), indexOf(id)
	if last < 0 {
		return
	}
	if first < 0 || first > last {
		first = last
	}

	runs = runs[first : last+1]
	run := runs[len(runs)-1]
	for i, changer := range runs {
		if c.lastChangeOf(changer) == 0 {
			continue
		}
		for _, missing := range c.listMissingVerifications(runs[i:]) {
			c.addViolation("I20", "run %s uncordons %s, which run %s has changed, although %s has not succeeded since",
				run.Run, node, changer.Run, missing)
		}
	}
}

// listMissingVerifications returns the steps, actions and checks that keep the last of the runs
// from returning the node which the first has changed.
func (c *Cluster) listMissingVerifications(runs []nodeRun) (missing []string) {
	changer, run := runs[0], runs[len(runs)-1]
	changedAt := c.lastChangeOf(run)
	healthyAt := run.succeededAt(stepid.Healthy)

	for _, hook := range slices.Concat(run.facts.PlatformChecks, changer.facts.Checks) {
		switch passedAt := run.succeededAt(stepid.CheckPrefix + hook.Name); {
		case hook.Before != ncn.Return || run.waivers[hook.Name] != "":
		case passedAt <= changedAt:
			missing = append(missing, hook.Name)
		case healthyAt > 0 && passedAt > healthyAt:
			missing = append(missing, stepid.Healthy+" after "+hook.Name)
		}
	}

	for _, hook := range changer.facts.Actions {
		hasSettled := func(r nodeRun) bool {
			isComplete := func(a siteHook) bool { return a.Name == hook.Name && a.Complete }
			return r.hasSettled(hook) || slices.ContainsFunc(r.facts.Actions, isComplete)
		}
		if hook.changesNode() && !slices.ContainsFunc(runs, hasSettled) {
			missing = append(missing, hook.Name)
		}
	}
	return missing
}

// checkNewNodeWasCordoned checks that an ended rebuild has cordoned the Node that registered
// meanwhile, or has asked for an operator.
func (c *Cluster) checkNewNodeWasCordoned(r runRecords) {
	if r.Kind != "ncn.rebuild" || r.State == lifecycle.StateOpen || r.State == lifecycle.StateNeedsAttention {
		return
	}
	if m := c.machines[r.Target]; m != nil && m.kubeadm != nil && c.eraseCounts[r.Run] == 0 {
		return // only an old system can have registered again
	}

	a := c.activity[r.Run]
	registered, wasNeverCordoned := c.kube.NeverCordonedSince(r.Target)
	isDuringRun := registered.After(a.firstWrite) && registered.Before(a.lastWrite)
	if wasNeverCordoned && len(a.changedIn) > 0 && isDuringRun {
		c.addViolation("I20", "run %s ended %s, and has never cordoned the new Node of %s", r.Run, r.State, r.Target)
	}
}
