package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

// assumedNodeTime is a typical time for an update, a reboot and the checks that follow.
const assumedNodeTime = 3 * time.Minute

// describeDuration says how long the reboot or maintenance of several nodes takes, or returns "".
func describeDuration(r jobReview, spec ncn.Spec) string {
	isSkipped := map[string]bool{}
	for _, node := range r.skipped {
		isSkipped[node] = true
	}
	slots := slices.DeleteFunc(slices.Clone(r.Schedule.Hosts), func(s rollout.Slot) bool {
		return isSkipped[s.Host] || !scheduler.IsNode(s.Host)
	})
	hasTypicalTime := spec.Op == ncn.OpReboot || spec.Op == ncn.OpMaintain
	if !hasTypicalTime || len(slots) < 2 || len(r.Schedule.NotStarted) > 0 {
		return ""
	}

	total, isNarrow := scheduler.EstimateSchedule(r.Job.Policy, slots, assumedNodeTime)
	text := fmt.Sprintf("about %s at %s per node", formatDuration(total), formatDuration(assumedNodeTime))
	if isNarrow && mayRunWider(r, spec) {
		text += "; raise --max-concurrent to shorten it"
	}
	return text
}

// mayRunWider reports whether a higher --max-concurrent would be accepted, and have an effect.
func mayRunWider(r jobReview, spec ncn.Spec) bool {
	nodes := ncn.PreviewDetailsOf(r.Preview).Nodes
	limit := spec.Policy.MaxUnavailable
	isCapped := limit != rollout.IntOrPercent{} && limit.HostCount(len(nodes)) <= max(1, spec.Policy.MaxConcurrent)

	// A master or a storage node makes the whole job go one at a time, unless its group does.
	groups := map[string]string{}
	for _, slot := range r.Schedule.Hosts {
		groups[slot.Host] = slot.Group
	}
	limitsJob := func(n ncn.NodePreview) bool {
		return n.Role.HasQuorum() && r.Job.Policy.MaxByGroup[groups[n.Node]] != 1
	}
	return !isCapped && !slices.ContainsFunc(nodes, limitsJob)
}
