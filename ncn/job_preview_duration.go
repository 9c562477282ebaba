package ncn

import (
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/scheduler"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// AssumedNodeTime is the time per node on which [PreviewDetails].Duration is based. It is typical
// of an update, a reboot and the checks that follow.
const AssumedNodeTime = 3 * time.Minute

// estimateDuration returns Duration and MayRunWider of [PreviewDetails].
func (b batch) estimateDuration(nodes []NodePreview) (_ lifecycle.Duration, mayRunWider bool) {
	times := map[string]time.Duration{}
	for _, n := range nodes {
		if isLeftAlone := n.Idle && n.Err == nil; !isLeftAlone && !n.Deferred {
			times[n.Node] = AssumedNodeTime
		}
	}
	if !b.spec.Op.isOneOf(OpReboot, OpMaintain) || len(times) < 2 {
		return 0, false
	}

	r := &scheduler.Rollout{Rollout: *b.newRollout()}
	total, isNarrow := r.Estimate(func(host string) time.Duration { return times[host] })

	limit := b.spec.Policy.MaxUnavailable
	isCapped := limit != rollout.IntOrPercent{} && limit.HostCount(len(nodes)) <= max(1, b.spec.Policy.MaxConcurrent)
	// A master or a storage node makes the whole job go one at a time, unless its group does.
	limitsJob := func(m batchMember) bool { return m.Role.HasQuorum() && r.Policy.MaxByGroup[m.Group] != 1 }
	return lifecycle.Duration(total), isNarrow && !isCapped && !slices.ContainsFunc(b.nodes(), limitsJob)
}
