package fakes

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
)

// Violation reports that the program under test has broken an invariant. docs/sdk/testing.md
// lists the invariants.
type Violation struct {
	Invariant string // the invariant's ID, such as "I3"
	Detail    string
}

func (v Violation) String() string { return v.Invariant + " broken: " + v.Detail }

func (c *Cluster) addViolation(invariant, format string, args ...any) {
	violation := Violation{invariant, fmt.Sprintf(format, args...)}
	if !slices.Contains(c.violations, violation) {
		c.violations = append(c.violations, violation)
	}
}

// RegisterSecret registers a value that must not appear in any journal record (I13).
func (c *Cluster) RegisterSecret(value string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.secrets = append(c.secrets, value)
}

// RestrictWritesTo sets the nodes that the program may change. Changing any other node violates
// I10. Without names, no node may be changed. By default, all nodes may be changed.
func (c *Cluster) RestrictWritesTo(names ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.confined = true
	c.confinedTo = names
}

// Check returns the violations so far, without duplicates. The checks that need a run's records use
// [Cluster.Journal], or the journal passed to [Cluster.SetStoresForChecks].
//
// These rules apply to every call through the cluster's transports, whether or not it is part of a
// job:
//
//   - I1: stopping a master or its etcd service must not cost etcd its quorum, and removing members
//     must leave a majority of the masters in service. Stopping a storage node or its Ceph daemons
//     must not cost Ceph its monitor quorum, or leave the OSDs of two nodes down or recovering.
//   - I15: a node must not be stopped while it runs pods that a drain would evict.
//   - I17: a node that the program has stopped must not be uncordoned before it has booted again.
//   - I25: see [LoadBalancer].
//
// A node is stopped by any power command except "on", and by a reboot or shutdown command. The
// fakes do not interpret scripts: your own command counts if its [CommandFunc] calls
// [Machine.Reboot], [Machine.PowerOff] or [Machine.SetServiceEnabled] on its machine before
// returning.
//
// All other calls to the methods of [Machine] and of the administrator's handles inject faults, and
// are exempt. So is a power operation with [ncn.Force]. A test that breaks one of these rules on
// purpose passes a context from [AllowUnsafe].
//
// Outside a job, Check does not detect that too many workers are drained at once, or that a node
// returns without a health check.
func (c *Cluster) Check() []Violation {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock.RunDueTimers()

	runs := c.loadRuns("")
	for _, m := range c.sortedMachines() {
		m.checkDisruptionRunStillOpen()
		m.checkTakesNoPodsUnverified()
		c.checkArmedNodeHasRun(m, runs)
	}
	for _, b := range c.balancers {
		for _, host := range b.listHosts(true) {
			b.auditActions(host)
		}
	}

	hasOpenRun := map[string]bool{} // such a run may have removed its node from Kubernetes temporarily
	for _, run := range runs {
		if run.isOpenForWriting() {
			hasOpenRun[run.Target] = true
		}
	}
	for _, run := range runs {
		c.checkIntentsHaveResults(run)
		c.checkDoneRunTookEffect(run)
		c.checkJournalHasNoSecrets(run)
		c.checkNothingDroppedWhenDone(run)
		c.checkNewNodeWasCordoned(run)
		if !hasOpenRun[run.Target] {
			c.checkAdminCordonKept(run.Status)
		}
	}

	return slices.Clone(c.violations)
}

// checkArmedNodeHasRun checks that a machine is armed only while a run is responsible for it (I7).
func (c *Cluster) checkArmedNodeHasRun(m *Machine, runs []runRecords) {
	if c.mayStayArmed[m.node.Name] || hasResponsibleRun(runs, m.node.Name) || !m.isArmed() {
		return
	}

	hint := ""
	if c.wasChangedFromUnknownJournal(m) {
		hint = "; if the test has its own journal, pass it to Cluster.SetStoresForChecks"
	}
	c.addViolation("I7", "%s is armed, and no run is responsible for it%s", m.node.Name, hint)
}

// SetStoresForChecks sets the journal and the backup store that the checks read. Call
// SetStoresForChecks if the program under test has its own journal or store, or changes the cluster
// over the network. Otherwise, the checks that need a run's records are skipped. Network calls do
// not identify their run, so I6, I9, I10, I14 and I20 are not checked for them, and I21 only for
// wipes, which are identified by their tokens.
func (c *Cluster) SetStoresForChecks(journal journal.Journal, backups backup.Store) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watchedJournal = journal
	c.watchedBackups = backups
}

// wasChangedFromUnknownJournal reports whether a run has changed the machine, although the
// cluster's journal does not contain that run, and the test has named no other journal.
func (c *Cluster) wasChangedFromUnknownJournal(m *Machine) bool {
	if c.watchedJournal != journal.Journal(c.journal) {
		return false
	}

	for run, a := range c.activity {
		if a.lastWriter.Target != m.node.Name {
			continue
		}
		if records, _ := c.journal.Records(context.Background(), run); len(records) == 0 {
			return true
		}
	}
	return false
}

// runRecords is a run's state when the checks last read the journal.
type runRecords struct {
	journal.Status
	records []journal.Record
}

// isOpenForWriting reports whether the run has not ended, and may change its node.
func (r runRecords) isOpenForWriting() bool { return r.State == lifecycle.StateOpen && !r.ReadOnly }

func (r runRecords) hasStep(id string) bool {
	return slices.ContainsFunc(r.Steps, func(s journal.StepStatus) bool { return s.ID == id })
}

// readRecords returns a run's records, or nil if the watched journal cannot provide them.
func (c *Cluster) readRecords(run string) []journal.Record {
	records, err := c.watchedJournal.Records(context.Background(), run)
	if err != nil {
		return nil
	}
	return records
}

// loadRuns returns all runs, or those for one node.
func (c *Cluster) loadRuns(node string) []runRecords {
	heads, _ := c.watchedJournal.Find(context.Background(), journal.Query{Target: node})

	var all []runRecords
	for _, head := range slices.Backward(heads) {
		if head.Err != nil || head.Kind == "" {
			continue
		}

		cached := c.runCache[head.Run]
		if head.Rev != int64(len(cached.records)) {
			records, err := c.watchedJournal.Records(context.Background(), head.Run)
			if err != nil {
				continue
			}
			cached = runRecords{journal.StatusOf(records), records}
			c.runCache[head.Run] = cached
		}
		all = append(all, cached)
	}
	return all
}

// hasResponsibleRun reports whether a run is responsible for the armed node: an open run, a run
// that needs manual intervention, or a completed wipe.
func hasResponsibleRun(runs []runRecords, node string) bool {
	for _, run := range runs {
		if run.Target != node || run.ReadOnly {
			continue
		}
		hasWiped := run.Kind == "ncn.wipe" && run.State == lifecycle.StateDone // leaves the node armed, as documented
		if run.State == lifecycle.StateOpen || run.State == lifecycle.StateNeedsAttention || hasWiped {
			return true
		}
	}
	return false
}

// checkIntentsHaveResults checks that an ended run has no step in progress (I14).
func (c *Cluster) checkIntentsHaveResults(run runRecords) {
	for _, step := range run.Steps {
		if step.Begun && run.State != lifecycle.StateOpen {
			c.addViolation("I14", "run %s ended %s, and its step %s has an intent without a result",
				run.Run, run.State, step.ID)
		}
	}
}

// checkDoneRunTookEffect checks that a successful run has verified its last power command (I9), and
// that a successful rebuild has reinstalled its node (I12).
func (c *Cluster) checkDoneRunTookEffect(run runRecords) {
	m := c.machines[run.Target]
	if m == nil || run.State != lifecycle.StateDone {
		return
	}

	if m.pendingPower != "" && m.pendingPowerBy.Run == run.Run {
		c.addViolation("I9", "run %s is done, but never verified that %s turned %s",
			run.Run, run.Target, m.pendingPower)
	}

	oldGeneration, hasActed := c.generationAtStart[run.Run]
	plansInstall := run.hasStep(stepid.PowerOn) || run.hasStep(stepid.Arm)
	if run.Kind == "ncn.rebuild" && plansInstall && hasActed && m.generation == oldGeneration {
		c.addViolation("I12", "the rebuild of %s is done, but the node was not reinstalled", run.Target)
	}
}

// checkJournalHasNoSecrets searches a run's records and signals for the registered secrets (I13).
func (c *Cluster) checkJournalHasNoSecrets(run runRecords) {
	if len(c.secrets) == 0 {
		return
	}

	signals, _ := c.watchedJournal.Signals(context.Background(), run.Run)
	text, _ := json.Marshal([]any{run.records, signals})
	for _, secret := range c.secrets {
		if bytes.Contains(text, []byte(secret)) {
			c.addViolation("I13", "the journal of run %s contains a secret", run.Run)
		}
	}
}
