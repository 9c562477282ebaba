package ncn

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/jobscope"
	"github.com/ncnkit/lifecycle/internal/printable"
	"github.com/ncnkit/lifecycle/internal/scheduler"
)

// This file refuses a new job that could only wait for nodes that are already down.

// NodesDownError means that a new job could start no node, because nodes that are down use up its
// limit of unavailable nodes. They have no maintenance lock, so no job is going to return them. The
// kind is Precondition.
//
// To go on without those nodes, apply both Exclude and MaxUnavailable. If neither is set, the nodes
// have to be repaired first.
type NodesDownError struct {
	Down []lifecycle.Disruption
	// Exclude lists the nodes to remove from [Spec].Hosts: those that are down, the rest of their
	// [Group].OneAtATime groups, and the groups that would wait for that rest.
	Exclude []string
	// MaxUnavailable is the limit that the job needs, or 0 to keep its limit. A Kubernetes node
	// counts against the limit even if it is not part of the job.
	MaxUnavailable int
}

// Flags returns Exclude and MaxUnavailable as arguments of ncnctl.
func (e *NodesDownError) Flags() (args []string) {
	if len(e.Exclude) > 0 {
		args = append(args, "--exclude", strings.Join(e.Exclude, ","))
	}
	if e.MaxUnavailable > 0 {
		args = append(args, "--max-unavailable", strconv.Itoa(e.MaxUnavailable))
	}
	return args
}

// Error names the nodes and the way to go on without them.
func (e *NodesDownError) Error() string {
	var down []string
	for _, d := range e.Down {
		down = append(down, d.String())
	}
	text := "no node can start, because nodes that are down use up the limit of unavailable nodes: " +
		printable.JoinReasons(down)
	if len(e.Flags()) == 0 {
		return text + "; repair them first, because the other selected nodes cannot go on without them"
	}
	return fmt.Sprintf("%s; repair them, or add %s", text, strings.Join(e.Flags(), " "))
}

// checkDownNodesLeaveRoom returns a [NodesDownError] if a new job would wait until its deadline. It
// leaves failed reads to the job, which retries them. planned has the nodes that were planned
// already, if any.
func (b batch) checkDownNodesLeaveRoom(ctx context.Context, planned []NodePreview) error {
	if !b.countsDisruptions() || b.isIdle || jobscope.IsUpdate(ctx) {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	if !b.spec.Policy.MayStartAt(b.site.currentTime()) { // nodes that are down may be back in time
		listNone := func(context.Context) ([]lifecycle.Disruption, error) { return nil, nil }
		locked, _ := b.newTurnsOfMembers().mergeWithLockTable(ctx, listNone) // only listNone could fail
		return b.checkUnfinishedNodesLeaveRoom(ctx, locked)
	}

	down, out := b.listDownNodes(ctx)
	if len(down) < b.limitFor(hostsOf(b.nodes())) {
		return b.checkUnfinishedNodesLeaveRoom(ctx, out)
	}

	r := &scheduler.Rollout{Rollout: *b.newRollout()}
	r.Deferred = b.listUnrepairable(ctx, down, planned)
	pool := b.newPoolProber()
	if !r.IsBlockedByLimit(out...) || b.overlapsOpenJob(ctx) || pool.isAnyHostBack(ctx, down) {
		return nil
	}
	if pool.sudoErr != nil { // The host is up, so the advice is to give the password, not to exclude it.
		return pool.sudoErr
	}
	return lifecycle.Precondition.Errorf("%w", b.newNodesDownError(ctx, down, len(out)-len(down)))
}

// checkUnfinishedNodesLeaveRoom returns a [DisruptionLimitError] if a new job would wait for one of
// its nodes that only a failed job can finish.
func (b batch) checkUnfinishedNodesLeaveRoom(ctx context.Context, out []lifecycle.Disruption) error {
	if !slices.ContainsFunc(out, func(d lifecycle.Disruption) bool { return d.By != "" }) {
		return nil
	}
	table, _ := disruption.Read(ctx, b.site.lockStore()) // the job reports the error
	r := &scheduler.Rollout{Rollout: *b.newRollout()}
	r.Policy.NotBefore, r.Policy.Windows = time.Time{}, nil // a scheduled job claims its nodes at once
	for _, lock := range table.Locks {
		d := b.describeOwnLock(lock)
		if d.By != "" && b.keepsFromContinuing(ctx, lock.Job, lock.Node) && r.IsBlockedByLimit(out...) {
			reason := "no node can start, because the limit of unavailable nodes is used up by " + d.String()
			return newDisruptionLimitError(disruption.Verdict{Reason: reason, Stuck: []disruption.Lock{lock}})
		}
	}
	return nil
}

func (b batch) limitFor(hosts []string) int {
	b.spec.Hosts = hosts
	return b.site.limitsOf(b.spec, "").Total
}

func (b batch) newTurnsOfMembers() *turns {
	ts := &turns{batch: b, byHost: map[string]batchMember{}}
	for _, m := range b.members {
		ts.byHost[m.Host] = m
	}
	return ts
}

// listDownNodes returns the unavailable nodes that nobody has taken out of service or is working
// on, or none if that is unknown. out has all unavailable nodes.
func (b batch) listDownNodes(ctx context.Context) (down, out []lifecycle.Disruption) {
	pool := b.newPoolProber()
	out, err := b.newTurnsOfMembers().mergeWithLockTable(ctx,
		func(ctx context.Context) ([]lifecycle.Disruption, error) {
			out, err := readWithTimeout(ctx, b.site.listUnavailable)
			if err != nil {
				return nil, err
			}
			unreachable, err := pool.listUnreachable(ctx)
			for _, d := range unreachable { // its own reason advises a skip, which needs a job
				out = append(out, lifecycle.Disruption{Host: d.Host, Reason: "unreachable: " + pool.causes[d.Host]})
			}
			return out, err
		})
	if err != nil || len(out) == 0 {
		return nil, nil
	}

	table, err := disruption.Read(ctx, b.site.lockStore())
	if err != nil {
		return nil, nil
	}
	down = slices.DeleteFunc(slices.Clone(out), func(d lifecycle.Disruption) bool {
		return d.By != "" || table.Lock(d.Host) != nil || table.Holder(d.Host) != nil || table.Drain(d.Host) != nil
	})
	return down, out
}

// listUnrepairable returns why the job would leave each of its nodes that are down as it is. A
// rebuild may only lack an operator's consent, so it counts as a repair.
func (b batch) listUnrepairable(
	ctx context.Context, down []lifecycle.Disruption, planned []NodePreview,
) map[string]error {
	if b.spec.Op.Rebuilds() {
		return nil
	}

	isDown := map[string]bool{}
	for _, d := range down {
		isDown[d.Host] = true
	}
	if planned == nil {
		members := slices.DeleteFunc(b.nodes(), func(m batchMember) bool { return !isDown[m.Host] })
		planned = mapParallel(members, func(m batchMember) NodePreview { return b.previewNode(ctx, m) })
	}

	refusals := map[string]error{}
	for _, n := range planned {
		if isDown[n.Node] && n.Err != nil {
			refusals[n.Node] = n.Err
		}
	}
	return refusals
}

// isAnyHostBack probes the standalone hosts that were down again, because one login can be lost.
func (p *poolProber) isAnyHostBack(ctx context.Context, down []lifecycle.Disruption) bool {
	var hosts []string
	for _, d := range down {
		hosts = append(hosts, d.Host)
	}
	_, err := p.listUnreachableAmong(ctx, hosts)
	return err != nil || slices.ContainsFunc(hosts, func(host string) bool { return p.isReachable[host] })
}

// overlapsOpenJob reports whether the request would join an open job, or conflict with one.
func (b batch) overlapsOpenJob(ctx context.Context) bool {
	if b.site.Journal == nil {
		return false
	}
	claimed, _ := b.site.listNodesOfOpenJobs(ctx) // the admission reports the error
	return slices.ContainsFunc(b.members, func(m batchMember) bool { return m.isNode() && claimed[m.Host] != nil })
}

// newNodesDownError works out how the request can go on. others is the number of nodes that are
// unavailable for other reasons.
func (b batch) newNodesDownError(ctx context.Context, down []lifecycle.Disruption, others int) *NodesDownError {
	isDown, cannotSpare := map[string]bool{}, map[string]bool{}
	stillCounted, hasDownMaster := others, false
	for _, d := range down {
		node, _ := b.site.findNode(ctx, d.Host) // Kubernetes may have nodes that the inventory lacks
		isDown[d.Host] = true
		hasDownMaster = hasDownMaster || node.Role == lifecycle.Master
		if node.Role != lifecycle.Standalone {
			stillCounted++
		}
		if b.site.Groups[node.Group].OneAtATime && b.spec.Op.servicesNode() && !b.spec.Waive.hasWaiver(checkGroup) {
			cannotSpare[node.Group] = true
		}
	}

	refusal := &NodesDownError{Down: down}
	isStuck := map[string]bool{} // the groups that would be deferred
	for _, m := range b.nodes() {
		if !isDown[m.Host] && m.Role == lifecycle.Master && hasDownMaster {
			return refusal // the workers must not go before the masters
		}
		if !isDown[m.Host] && cannotSpare[m.SiteGroup] {
			isStuck[m.Group] = true
		}
	}

	var exclude, rest []string
	for _, m := range b.nodes() {
		waitsForStuckGroup := slices.ContainsFunc(m.After, func(group string) bool { return isStuck[group] })
		if isDown[m.Host] || isStuck[m.Group] || waitsForStuckGroup {
			exclude = append(exclude, m.Host)
		} else {
			rest = append(rest, m.Host)
		}
	}
	if len(rest) == 0 {
		return refusal
	}

	refusal.Exclude = exclude
	if stillCounted >= b.limitFor(rest) {
		refusal.MaxUnavailable = stillCounted + 1
	}
	return refusal
}
