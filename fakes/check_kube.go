package fakes

import (
	"context"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
)

// checkRunMayUncordon checks an uncordon by a run. A run may undo only its own cordon, or that of
// an ended run of this module (I8). Only [ncn.Uncordon] may undo a cordon that was made outside a
// run.
func (c *Cluster) checkRunMayUncordon(run string, old kube.Node) {
	c.checkUpBeforeUncordon(old.Name, run)
	c.checkProvenBeforeUncordon(old.Name, run, kube.CordonedBy(old))
	asked := kube.CordonedOutsideRun(old) && c.kindOfRun(run) == "ncn.uncordon"
	if owner := kube.CordonedBy(old); owner != run && !c.hasRunEnded(owner) && !asked {
		c.addViolation("I8", "the run %s uncordons %s, which it did not cordon", run, old.Name)
	}
}

// hasRunEnded reports whether the run exists and has ended.
func (c *Cluster) hasRunEnded(run string) bool {
	records, err := c.watchedJournal.Records(context.Background(), run)
	return err == nil && len(records) > 0 && journal.StatusOf(records).State != lifecycle.StateOpen
}

// kindOfRun returns the kind of the run's plan, or "" for an unknown run.
func (c *Cluster) kindOfRun(run string) string {
	status, _ := journal.ReadStatus(context.Background(), c.watchedJournal, run)
	return status.Kind
}

// checkAdminCordonKept checks that a completed run has kept an administrator's cordon (I8).
func (c *Cluster) checkAdminCordonKept(s journal.Status) {
	if by, lost := c.kube.LostAdminCordon(s.Target); lost && s.State == lifecycle.StateDone {
		c.addViolation("I8", "the run %s is done, but the cordon of %s by %s was lost", s.Run, s.Target, by)
	}
}
