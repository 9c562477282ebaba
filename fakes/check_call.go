package fakes

import (
	"context"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/fakemodel/cmdline"
	"github.com/ncnkit/lifecycle/internal/readonly"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/power"
)

// clusterWideCommands run on, or change, nodes other than the target of their run.
var clusterWideCommands = []string{
	pullImageCommand, scontrolUpdate, "csm.promote", "csm.renew-join", "csm.spire-join",
	"ncn.ceph-noout", "ncn.ceph-osd", "csm.iscsi-change",
	"ncn.ceph-return", "csm.release-script", "csm.ceph-monitoring", "kubeadm.token", "kubeadm.revoke",
}

// checkWriteInvariants checks a call before it changes something.
func (c *Cluster) checkWriteInvariants(call Call) {
	m := c.machines[call.Host]
	if isExpectedOnOtherNodes(call) {
		m = nil
	}

	if m != nil {
		c.checkWriteToMachine(m, call)
	}
	if reader := readOnlyCallerOf(call); reader != "" && !isOnProbePod(call) {
		c.addViolation("I14", "%s must change nothing, but sends %s on %s%s", reader,
			strings.TrimSpace(string(call.Op)+" "+call.Name), call.Host, suggestReadOnly(call))
	}
	if call.By.Run != "" {
		c.checkWriteByRun(m, call)
	}
}

// readOnlyCallerOf names the code that makes the call, or returns "" if that code may write.
func readOnlyCallerOf(call Call) string {
	caller := readonly.Caller(call.ctx)
	if caller == "" && lifecycle.InDryRun(call.ctx) {
		return "the dry run of step " + call.By.Step
	}
	return caller
}

// isOnProbePod reports whether the call is for a probe pod. A check may create such a pod, because
// it runs nothing.
func isOnProbePod(call Call) bool { return strings.HasPrefix(call.Name, workload.ProbeNamespace+"/") }

// suggestReadOnly ends a violation's text, because the fakes cannot tell what a script really does.
func suggestReadOnly(call Call) string {
	if call.Op != Exec {
		return ""
	}
	return "; if the command only reads, set its ReadOnly"
}

// isExpectedOnOtherNodes reports whether a run may send the call to any node. Such a call does not
// count as a change of that node.
func isExpectedOnOtherNodes(call Call) bool {
	isClusterWide := call.Op == Exec && slices.Contains(clusterWideCommands, call.Name)
	isRemoteAction := strings.HasPrefix(call.Name, "action.") && call.By.Run != "" && call.By.Target != call.Host
	isPromotion := call.By.Step == stepid.FirstMaster || strings.HasPrefix(call.By.Step, stepid.JoinCommand)
	isDocsForPromotion := call.Name == "csm.docs" && isPromotion
	return isClusterWide || isRemoteAction || isDocsForPromotion ||
		call.By.Step == stepid.PreloadImages || call.Name == "ncn.ceph-archive"
}

// checkWriteToMachine checks the invariants that apply both inside and outside a run.
func (c *Cluster) checkWriteToMachine(m *Machine, call Call) {
	m.recordRestartCommand(call)
	m.checkPermitBeforeWrite(call)
	if call.Op == PowerSet {
		c.checkAndTrackPowerCommand(m, call)
	}

	if c.confined && !slices.Contains(c.confinedTo, call.Host) {
		c.addViolation("I10", "%s on %s, which was not selected",
			strings.TrimSpace(string(call.Op)+" "+call.Name), call.Host)
	}
	if writesBootParams(call) && cmdline.Value(call.Detail, "metal.no-wipe") == "" {
		c.addViolation("I7", "the boot parameters of %s were written without metal.no-wipe, which arms it", call.Host)
	}
}

func writesBootParams(call Call) bool {
	isBSSWrite := call.Op == BSSPatch || call.Op == BSSPut
	return isBSSWrite && call.Detail != ""
}

// checkWriteByRun compares a call with the plan and the journal of its run. m is the machine that
// the call changes, or nil.
func (c *Cluster) checkWriteByRun(m *Machine, call Call) {
	c.noteWriteOfRun(call)
	plan := c.notePlanOfCaller(call.ctx)
	if target := c.machines[call.By.Target]; target != nil && plan != nil {
		target.noteChange(call, plan)
	}
	if _, seen := c.generationAtStart[call.By.Run]; m != nil && !seen {
		c.generationAtStart[call.By.Run] = m.generation
	}

	isOwnCommand := plan != nil && c.isCommandOfGoHook(call)
	mayActElsewhere := isOwnCommand || plan.isHarmlessCallOfAction(call)
	if m != nil && call.By.Target != call.Host && !mayActElsewhere {
		c.addViolation("I2", "a step of the run for %s acts on %s: %s %s", call.By.Target, call.Host,
			call.Op, call.Name)
	}

	if call.Name == "ncn.wipe-start" {
		return // the machine itself refuses an old owner and a second wipe; checkDiskEraseInvariants checks the disks
	}
	records := c.readRecords(call.By.Run)
	if len(records) == 0 {
		return
	}

	if last := records[len(records)-1]; last.Epoch > call.By.Epoch {
		c.addViolation("I6", "an owner of epoch %d acts on %s (%s %s) after epoch %d has taken over", call.By.Epoch,
			call.Host, call.Op, call.Name, last.Epoch)
	}
	if m != nil && m.pendingPower != "" && m.pendingPowerBy.Run == call.By.Run {
		c.checkPowerStateVerified(m, records)
	}

	// The intent of the step Untaint covers the whole verification. checkNodeChange limits such a
	// patch.
	keepsCordon := call.Op == KubePatchNode && plan != nil && slices.Contains(plan.verificationSteps, call.By.Step)
	isReported := readOnlyCallerOf(call) != ""
	if !hasOpenIntent(records, call.By.Step) && !keepsCordon && !isOnProbePod(call) && !isReported {
		c.addViolation("I14", "%s %s on %s in step %s, which has no open intent in the journal%s", call.Op, call.Name,
			call.Host, call.By.Step, suggestReadOnly(call))
	}
}

// isCommandOfGoHook reports whether the call is a command that the site's own Go code has sent. The
// cluster cannot tell where such a command should run.
func (c *Cluster) isCommandOfGoHook(call Call) bool {
	isSentByLibrary := slices.ContainsFunc([]string{"ncn.", "csm.", "kubeadm.", "action.", "installer."},
		func(prefix string) bool { return strings.HasPrefix(call.Name, prefix) })
	return call.Op == Exec && c.commands[call.Name] != nil && !isSentByLibrary
}

// isHarmlessCallOfAction reports whether one of the site's own actions makes the call, and neither
// restarts nor erases a node with it. The platform's actions do not count. p may be nil.
func (p *callerPlan) isHarmlessCallOfAction(call Call) bool {
	ownsStep := func(a siteHook) bool { return a.ownsStep(call.By.Step) }
	return p != nil && slices.ContainsFunc(p.facts.Actions, ownsStep) && !restartsOrErases(call)
}

func hasOpenIntent(records []journal.Record, step string) bool {
	for _, r := range slices.Backward(records) {
		if r.Step == step {
			return r.Type == journal.RecordIntent
		}
	}
	return false
}

// checkPowerStateVerified reports a violation if a power command's step was recorded as done before
// the new power state was read.
func (c *Cluster) checkPowerStateVerified(m *Machine, records []journal.Record) {
	for _, r := range records {
		if r.Step == m.pendingPowerBy.Step && r.Epoch == m.pendingPowerBy.Epoch && r.Outcome == lifecycle.OutcomeDone {
			c.addViolation("I9", "step %s of the run for %s was recorded as done without verifying that the "+
				"node turned %s", r.Step, m.node.Name, m.pendingPower)
		}
	}
}

func (c *Cluster) checkAndTrackPowerCommand(m *Machine, call Call) {
	if call.Detail != string(power.ActionOn) && m.power == power.On {
		m.checkMayStop(call.ctx, "is turned off")
	}

	switch call.Detail {
	case "on", "off":
		m.pendingPower = power.State(call.Detail)
		m.pendingPowerBy = call.By
		return
	}

	if m.powerReplyLost {
		c.addViolation("I9", "%s was sent again to %s after a lost reply, without reading the power state first",
			call.Detail, m.node.Name)
	}
	m.powerReplyLost = call.fault.loseReply
}

// notePowerStateRead records that a client has read the power state of a machine.
func (c *Cluster) notePowerStateRead(m *Machine) {
	m.powerReplyLost = false
	if m.pendingPower == "" || m.power != m.pendingPower {
		return
	}

	records, _ := c.watchedJournal.Records(context.Background(), m.pendingPowerBy.Run)
	c.checkPowerStateVerified(m, records)
	m.pendingPower = ""
}
