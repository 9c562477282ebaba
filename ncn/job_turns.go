package ncn

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
)

// turns reserves the nodes of a job in the lock table. A node is planned only once its turn has
// come, so that its facts do not go stale while it waits.
type turns struct {
	batch  batch
	byHost map[string]batchMember
	pool   *poolProber

	mu      sync.Mutex
	current map[string]*turn // by host
}

// turn is the state of one host that is waiting for, or holds, its reservation.
type turn struct {
	*requester
	need disruption.Need

	isPreviewed    bool
	firstHolder    *disruption.Reservation // the node's reservation, as first seen
	nextAutoUnlock time.Time
	autoUnlockErr  error
}

// requesterOf returns the requester of a host's reservation, or nil.
func (ts *turns) requesterOf(host string) *requester {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if t := ts.current[host]; t != nil {
		return t.requester
	}
	return nil
}

func (ts *turns) findOrAdd(in rollout.Turn) *turn {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if b := ts.batch; ts.current[in.Host] == nil {
		t := &turn{requester: newRequester(b.site, b.spec, b.job), need: b.site.needOf(b.spec, ts.byHost[in.Host].Role)}
		t.subject.Actor = in.Actor
		ts.current[in.Host] = t
	}
	return ts.current[in.Host]
}

// unreserve implements [rollout.Rollout.Unreserve].
func (ts *turns) unreserve(ctx context.Context, host string) {
	if c := ts.requesterOf(host); c != nil {
		c.hold.Leave(ctx, false)
	}
	ts.mu.Lock()
	defer ts.mu.Unlock()
	delete(ts.current, host)
}

// reserve implements [rollout.Rollout.Reserve]. A post-upgrade's run reserves its own node.
func (ts *turns) reserve(ctx context.Context, in rollout.Turn) (blocker string, err error) {
	b := ts.batch
	m := ts.byHost[in.Host]
	if !m.isNode() || m.Untouched || b.isIdle || b.site.needOf(b.spec, m.Role) == "" {
		return "", nil
	}

	t := ts.findOrAdd(in)
	if t.node.Name == "" {
		if err := callWithTimeout(ctx, func(ctx context.Context) error {
			node, err := b.site.findNode(ctx, in.Host)
			t.setNode(node)
			return err
		}); err != nil {
			return "", wrapRefusal(err, in.Host)
		}
	}

	blocker, err = b.takeTurn(ctx, t, m, in)
	if err != nil {
		return blocker, wrapRefusal(err, in.Host)
	}

	startsNode := len(in.Runs) == 0 && blocker == ""
	if b.timer != nil && startsNode {
		err = b.checkNoOtherJobHasFailed(ctx)
	}
	return blocker, wrapRefusal(err, in.Host)
}

// takeTurn tries to reserve the node. blocker is why the node must keep waiting, or "".
func (b batch) takeTurn(ctx context.Context, t *turn, m batchMember, in rollout.Turn) (blocker string, err error) {
	verdict, err := t.try(ctx, t.need, in.Unavailable)
	if err == nil && verdict.Reason != "" {
		if b.lowerNeed(ctx, t, m, in.Runs) || b.autoUnlockIfDue(ctx, t, verdict.Stuck) {
			verdict, err = t.try(ctx, t.need, in.Unavailable)
		}
	}

	switch {
	case err != nil && t.mayBypassTable(ctx, t.need, err):
		return "", nil
	case lifecycle.KindOf(err).Temporary() && b.shouldRetryReservation(t):
		return err.Error(), nil // the API server may run on the node that this host is waiting for
	case err != nil && t.mayUncordonWithoutReservation(ctx):
		return "", nil
	case err != nil:
		return "", err
	case verdict.Holder != nil && b.spec.Op == OpUnlock:
		return verdict.Reason, t.watchHolder(*verdict.Holder)
	}

	if verdict.Stuck != nil && t.autoUnlockErr != nil {
		verdict.Reason += "; " + t.autoUnlockErr.Error()
		if errors.Is(t.autoUnlockErr, errNodeDeleted) { // no wait can help
			refusal := newDisruptionLimitError(verdict)
			refusal.NodeDeleted = true
			return "", refusal
		}
	}
	if verdict.Stuck != nil && b.waitsForAbandonedLocks() {
		isRival := func(lock disruption.Lock) bool { return b.keepsFromContinuing(ctx, lock.Job, lock.Node) }
		if slices.ContainsFunc(verdict.Stuck, isRival) {
			return "", newDisruptionLimitError(verdict)
		}
		return newDisruptionLimitError(verdict).Error(), nil
	}
	return verdict.Reason, t.trackWait(verdict)
}

// shouldRetryReservation reports whether a host keeps waiting after a temporary error. A host that
// has had to wait before, or whose job waits for abandoned locks, always does. Any other host gives
// up once it has stalled.
func (b batch) shouldRetryReservation(t *turn) bool {
	return t.isPreviewed || b.waitsForAbandonedLocks() || !t.hasStalled()
}

// waitsForAbandonedLocks reports whether the job also waits for locks that have no owner. A power
// cycle must, because it leaves such a lock while its previous node boots.
func (b batch) waitsForAbandonedLocks() bool {
	cyclesSeveralNodes := b.spec.Op == OpPowerCycle && len(b.spec.Hosts) > 1
	return b.countsDisruptions() || cyclesSeveralNodes
}

// keepsFromContinuing reports whether job id has failed on node, and cannot be continued while this
// job is open, because both need the same nodes. This job must therefore not wait for that node.
func (b batch) keepsFromContinuing(ctx context.Context, id, node string) bool {
	if id == b.job || b.timer != nil || b.site.Journal == nil {
		return false
	}
	other, err := job.New(b.site.Journal).Get(ctx, id)
	isShared := func(h job.HostStatus) bool {
		return h.State != job.HostDone && h.State != job.HostSkipped && slices.Contains(b.spec.Hosts, h.Name)
	}
	hasEnded := err == nil && other.State != lifecycle.StateOpen && other.State != lifecycle.StateDone
	return hasEnded && other.Canceled == "" && findHost(other.Hosts, node).State.IsFailure() &&
		slices.ContainsFunc(other.Hosts, isShared)
}

// lowerNeed reports whether a waiting node turns out to need no disruption and lowers t.need if
// so. It plans each node at most once to find out.
func (b batch) lowerNeed(ctx context.Context, t *turn, m batchMember, runs []string) bool {
	mayBeIdle := b.spec.Op.isOneOf(OpUpgrade, OpMaintain) || b.spec.If != "" || len(runs) > 0
	isDue := !t.isPreviewed && mayBeIdle && t.need == disruption.Capacity
	t.isPreviewed = true
	if !isDue {
		return false
	}

	_, p, err := b.planMember(ctx, m, runs)
	if err != nil {
		return false
	}
	t.need = cmp.Or(p.need, disruption.NodeOnly)
	return t.need != disruption.Capacity
}

// watchHolder blocks an unlock once the node's holder shows a sign of life. If the unlock
// waited for that run instead, it could drop pending items that nobody has seen.
func (t *turn) watchHolder(holder disruption.Reservation) error {
	t.firstHolder = cmp.Or(t.firstHolder, &holder)
	if holder.Owner == t.firstHolder.Owner && holder.Beat == t.firstHolder.Beat {
		return nil
	}
	return lifecycle.Conflict.Errorf("job %s is working on the node; wait for that job, or cancel it", holder.Job)
}
