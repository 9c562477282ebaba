package crus

import (
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
)

// longestEpilog is how long a job can be COMPLETING before it is assumed to be hung.
const longestEpilog = 5 * time.Minute

// hungJobAdvice follows "Jobs and nodes are stuck in COMPLETING state" in Slurm's troubleshooting
// guide.
const hungJobAdvice = "check the node for a hung epilog or file system, or end all its jobs with " +
	"`scontrol update NodeName=NAME State=DOWN Reason=hung_proc`, and resume the node after its upgrade"

// reasonWithoutOurDrain returns Reason without the text that a session sets when it drains a node.
func (n Node) reasonWithoutOurDrain() string {
	parts := strings.Split(n.Reason, " : ")
	return strings.Join(slices.DeleteFunc(parts, sessionDrainPattern.MatchString), " : ")
}

// describe returns the state and the reason as the workload manager reports them.
func (n Node) describe() string {
	if reason := n.reasonWithoutOurDrain(); reason != "" {
		return n.State + ": " + reason
	}
	return n.State
}

// describeBootingNode is like describe, but includes the workload manager's notes that were
// overwritten when the node was drained again.
func (n *nodeRun) describeBootingNode(state Node) string {
	if state.reasonWithoutOurDrain() == "" || strings.HasPrefix(n.replacedReason, state.Reason) {
		state.Reason = n.replacedReason
	}
	return state.describe()
}

// describeWithJobs is like describe, but also lists completing jobs, with advice if they are hung.
func (n Node) describeWithJobs(isHung bool) string {
	switch {
	case n.CompletingJobs == "":
		return n.describe()
	case !isHung:
		return n.describe() + "; job " + n.CompletingJobs + " is COMPLETING"
	}
	return n.describe() + "; job " + n.CompletingJobs + " is still COMPLETING: " + hungJobAdvice
}

// trackCompletingJobs records the node's completing jobs and reports whether the same jobs have
// been completing for too long.
func (n *nodeRun) trackCompletingJobs(state Node) (isHung bool) {
	if state.CompletingJobs != n.completingJobs {
		n.completingJobs = state.CompletingJobs
		n.completingSince = time.Now()
	}
	return n.completingJobs != "" && time.Since(n.completingSince) >= longestEpilog
}

// invalidRegistrationError explains the INVALID_REG state. If the node is already drained, Slurm
// 22.05 keeps the existing reason and only logs the cause (validate_node_specs in
// src/slurmctld/node_mgr.c).
func invalidRegistrationError(state Node, reasonBeforeBoot string) error {
	advice := "compare `slurmd -C` on the node with slurm.conf"
	if reason := state.GivenReason(); reason == "" || reason == reasonBeforeBoot {
		advice = "search the slurmctld log for INVAL to see the reason, or " + advice
	}
	return permanentErrorf(lifecycle.Precondition, "registered with less hardware than is configured: %s; %s",
		state.describe(), advice)
}
