package fakes

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
)

// disruptionTracker records who has taken a machine down, for I1 and I17.
type disruptionTracker struct {
	actor   string    // the last run whose command may take the machine down
	actedAt time.Time // time of that command
	downBy  string    // the run that took the machine down, until the machine works again

	bootEndedByCall string // ID of the last boot that a call has ended, rather than a fault

	stoppingBoot int       // the value of Machine.boots when the machine last accepted a stop
	stopsAt      time.Time // when that stop takes effect
}

// endsBoot reports whether a call is a script of package ncn that shuts the system down.
func endsBoot(call Call) bool {
	isShutdownScript := call.Name == "ncn.reboot" || call.Name == "ncn.poweroff"
	return call.Op == Exec && isShutdownScript
}

// recordRestartCommand records a command of a run after which the machine may go down.
func (m *Machine) recordRestartCommand(call Call) {
	isForeignCommand := call.Op == Exec && !strings.HasPrefix(call.Name, "ncn.")
	mayRestart := call.Op == PowerSet || endsBoot(call) || isForeignCommand
	if mayRestart && call.Writes && call.By.Run != "" {
		m.disruption.actor = call.By.Run
		m.disruption.actedAt = m.cluster.clock.Now()
	}
}

// attributeDisruptionToRun attributes the end of a boot to the run whose command came right before
// it.
func (m *Machine) attributeDisruptionToRun() {
	if m.cluster.clock.EventTime().Sub(m.disruption.actedAt) <= 2*m.cluster.layout.PowerDelay {
		m.disruption.downBy = m.disruption.actor
	}
}

// clearDisruption records that a machine works again.
func (m *Machine) clearDisruption() {
	m.checkDisruptionRunStillOpen()
	m.disruption.downBy = ""
}

// checkDisruptionRunStillOpen checks that the run which took the machine down has not reported it
// as back (I17).
func (m *Machine) checkDisruptionRunStillOpen() {
	if m.disruption.downBy == "" {
		return
	}
	run, err := journal.ReadStatus(context.Background(), m.cluster.watchedJournal, m.disruption.downBy)
	if err != nil {
		return
	}

	returnsNode := slices.ContainsFunc(run.Steps, func(s journal.StepStatus) bool { return s.ID == stepid.WaitHealthy })
	if run.State == lifecycle.StateDone && returnsNode {
		m.cluster.addViolation("I17", "run %s is done, but %s is still down", run.Run, m.node.Name)
	}
}

// checkUpBeforeUncordon checks that a run uncordons no node that is still down by that run's action
// (I17).
func (c *Cluster) checkUpBeforeUncordon(node, run string) {
	if m := c.machines[node]; m != nil && m.disruption.downBy == run {
		c.addViolation("I17", "run %s uncordons %s, which is still down", run, node)
	}
}

// checkUncordonOutsideRun is checkUpBeforeUncordon for a program without runs. Such a program may
// uncordon a node that has failed by itself, for example to undo its drain.
func (m *Machine) checkUncordonOutsideRun(ctx context.Context) {
	isDown := !m.up || m.isStopping()
	if !isDown || m.disruption.bootEndedByCall != m.bootID || allowsUnsafe(ctx) {
		return
	}
	if m.planOfOpenRun() == nil { // otherwise, the call may be a network call of that run
		m.cluster.addViolation("I17", "the program uncordons %s, which it has taken down, and which is still down",
			m.node.Name)
	}
}

// planOfOpenRun returns the plan of the newest open run that may change the machine, or nil.
func (m *Machine) planOfOpenRun() *journal.PlanRecord {
	for _, r := range slices.Backward(m.cluster.loadRuns(m.node.Name)) {
		if r.isOpenForWriting() {
			return r.records[0].Plan
		}
	}
	return nil
}
