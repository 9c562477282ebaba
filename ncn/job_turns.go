package ncn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
)

// turns reserves the nodes of a job in the lock table. A node is planned only once its turn has
// come, so that its facts do not go stale while it waits.
type turns struct {
	batch  batch
	byHost map[string]batchMember

	mu      sync.Mutex
	current map[string]*turn // by host
}

// turn is the state of one host that is waiting for, or holds, its reservation.
type turn struct {
	*requester
	need disruption.Need

	isPreviewed    bool
	firstHolder    *disruption.Reservation // the node's reservation, as first seen
	lastAutoUnlock time.Time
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
	}
	if verdict.Stuck != nil && b.waitsForAbandonedLocks() {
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

// autoUnlockIfDue tries to release locks that have no owner, at most once in 12 polling intervals.
// It reports whether it has tried.
func (b batch) autoUnlockIfDue(ctx context.Context, t *turn, stuck []disruption.Lock) bool {
	if len(stuck) == 0 || time.Since(t.lastAutoUnlock) < 12*b.site.pollInterval() {
		return false
	}

	t.autoUnlockErr = nil
	for _, lock := range stuck {
		lock = b.site.noteIfSkipped(ctx, lock)
		if !lock.Counts() || lock.End == disruption.Drained {
			continue
		}
		if err := b.site.autoUnlock(ctx, lock, nil); err != nil && t.autoUnlockErr == nil {
			t.autoUnlockErr = fmt.Errorf("%s cannot return to service (%s)", lock.Node, lifecycle.CauseText(err))
		}
	}
	t.lastAutoUnlock = time.Now()
	return true
}

// autoUnlock runs an unlock job on a node whose checks pass now. It runs each check once
// beforehand, because the job would wait for a failing check.
func (s *Site) autoUnlock(ctx context.Context, lock disruption.Lock, waive Waivers) error {
	began := time.Now()
	if err := s.checkCanAutoUnlock(ctx, lock, waive); err != nil {
		return err
	}

	const timeToSettle = 3 * time.Minute
	timeout := timeToSettle + s.minReady() + 3*time.Since(began) // the job repeats the checks
	within, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	jobs := s.newJobService(nil)
	id := s.newRunID()
	err := jobs.Run(within, Spec{Op: OpUnlock, Hosts: []string{lock.Node}, Waive: waive}, job.WithID(id))
	if lifecycle.StateOf(err) == lifecycle.StateOpen { // nobody else would end the job
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stateTimeout)
		defer cancel()
		err = nameInterruptedStep(ctx, jobs, id, err)
		_ = cmp.Or(jobs.Cancel(ctx, id, "its caller has stopped waiting"), jobs.Execute(ctx, id))
	}
	return err
}

// nameInterruptedStep replaces the error of an open job with one that names the step it has
// reached. This is how the check new-pods fails an automatic unlock, because only a job can run it.
func nameInterruptedStep(ctx context.Context, jobs *job.Service, id string, interruption error) error {
	status, _ := jobs.Get(ctx, id, job.WithSteps) // without a status, the interruption is all we know
	for _, h := range status.Hosts {
		for _, s := range h.Steps {
			if s.Running {
				return lifecycle.Timeout.Errorf("the step %s (%s) did not finish in time", s.ID, s.Summary)
			}
		}
	}
	return interruption
}

func (s *Site) checkCanAutoUnlock(ctx context.Context, lock disruption.Lock, waive Waivers) error {
	if lock.Unfinished != "" {
		return fmt.Errorf("%s is not finished", lock.Unfinished)
	}

	spec := Spec{Op: OpUnlock, Hosts: []string{lock.Node}, Waive: waive}
	b, err := resolveBatch(ctx, s, spec)
	if err != nil {
		return err
	}
	_, p, err := b.planMember(ctx, b.members[0], nil)
	if err != nil {
		return err
	}

	stages := []CheckStage{Return}
	mayPassNextNode := lock.Stage == disruption.Returned || lock.Unfit || !lock.Role.InKubernetes()
	// A NextNode check may need a Returned action, such as the one that rejoins a load balancer.
	if mayPassNextNode && len(p.facts.pendingReturnedActions()) == 0 {
		stages = append(stages, NextNode)
	}
	p.uptime = nil
	return p.runChecks(ctx, stages...)
}

// noteIfSkipped records in the lock table that an operator has skipped the node in its job, so that
// programs with other journals see it too. It returns the updated lock.
func (s *Site) noteIfSkipped(ctx context.Context, lock disruption.Lock) disruption.Lock {
	if !s.isSkippedInJob(ctx, lock) {
		return lock
	}

	_, err := disruption.Update(ctx, s.lockStore(), lock.Node, func(table *disruption.Table) error {
		if current := table.Lock(lock.Node); current != nil && current.Stamp == lock.Stamp {
			current.End = disruption.Skipped
		}
		return nil
	})
	if err != nil {
		return lock // The lock keeps counting until a later call succeeds.
	}

	lock.End = disruption.Skipped
	return lock
}

func (s *Site) isSkippedInJob(ctx context.Context, lock disruption.Lock) bool {
	if lock.End != disruption.Failed || isNil(s.Journal) {
		return false
	}
	status, _ := job.New(s.Journal).Get(ctx, lock.Job) // the job may be in another journal
	return slices.ContainsFunc(status.Hosts, func(h job.HostStatus) bool {
		return h.Name == lock.Node && h.State == job.HostSkipped
	})
}

// recordSkip implements [rollout.Rollout.Skipped].
func (s *Site) recordSkip(ctx context.Context, node string) {
	if !s.HasLocks() {
		return
	}
	table, _ := disruption.Read(ctx, s.lockStore()) // the next caller with this journal catches up
	if lock := table.Lock(node); lock != nil && table.Holder(node) == nil {
		s.noteIfSkipped(ctx, *lock)
	}
}

// listUnavailable implements [rollout.Rollout.Unavailable]. It returns the nodes that are
// unavailable for other reasons, plus the job's own nodes whose locks have no owner, so that those
// go first. The other locks are counted when a node is reserved.
func (ts *turns) listUnavailable(ctx context.Context) ([]lifecycle.Disruption, error) {
	return ts.mergeWithLockTable(ctx, func(ctx context.Context) ([]lifecycle.Disruption, error) {
		out, err := ts.batch.site.UnavailableNodes(ctx)
		return append(out, ts.listUnreachable(ctx, ts.batch.spec.Hosts)...), err
	})
}

// listStillUnavailable implements [rollout.Rollout.StillUnavailable].
func (ts *turns) listStillUnavailable(ctx context.Context, hosts []string) ([]lifecycle.Disruption, error) {
	return ts.mergeWithLockTable(ctx, func(ctx context.Context) ([]lifecycle.Disruption, error) {
		out, err := ts.batch.site.listUnavailableAmong(ctx, hosts)
		return append(out, ts.listUnreachable(ctx, hosts)...), err
	})
}

// listUnreachable probes the job's standalone nodes among hosts, because no cluster tracks them.
func (ts *turns) listUnreachable(ctx context.Context, hosts []string) []lifecycle.Disruption {
	isStandalone := map[string]bool{}
	for _, m := range ts.batch.members {
		isStandalone[m.Host] = m.Role == lifecycle.Standalone
	}
	hosts = slices.DeleteFunc(slices.Clone(hosts), func(host string) bool { return !isStandalone[host] })

	site := ts.batch.site
	return slices.Concat(mapParallel(hosts, func(host string) []lifecycle.Disruption {
		node, err := site.findNode(ctx, host)
		if errors.Is(err, lifecycle.NotFound) { // retired
			return nil
		}
		if err == nil && site.acceptsLogin(ctx, node) {
			return nil
		}
		return []lifecycle.Disruption{{Host: host, Reason: "unreachable"}}
	})...)
}

// mergeWithLockTable returns the result of list without the nodes that the lock table already
// counts. It adds the job's own idle locks, and skipped standalone hosts.
func (ts *turns) mergeWithLockTable(
	ctx context.Context, list func(context.Context) ([]lifecycle.Disruption, error),
) ([]lifecycle.Disruption, error) {
	site := ts.batch.site
	before, _ := disruption.Read(ctx, site.lockStore()) // reserve reports the error
	out, err := list(ctx)
	if err != nil {
		return nil, err
	}

	table := before
	if slices.ContainsFunc(out, func(d lifecycle.Disruption) bool { return !before.Counts(d.Host) }) {
		table, _ = disruption.Read(ctx, site.lockStore())
	}

	expectsDrains := ts.batch.expectsDrainedNodes(table, out)
	var listed []lifecycle.Disruption
	isListed := map[string]bool{}
	for _, d := range out {
		lock := table.Lock(d.Host)
		isOwn := ts.hasIdleLock(table, d.Host)
		isRemoved := lock != nil && !lock.Counts() && d.Reason == notInKubernetes
		if isRemoved {
			continue
		}
		isCountedByTable := before.Counts(d.Host) || table.Counts(d.Host)
		if isCountedByTable && !isOwn {
			continue
		}

		if isOwn && slices.Contains(lock.Runs, d.By) {
			d = ts.batch.describeOwnLock(*lock)
		}
		isExpectedDrain := expectsDrains && table.Drain(d.Host) != nil
		if isExpectedDrain || ts.batch.takesCordonBack(ctx, d) {
			d.By = "" // so that the job neither defers the node nor waits for it
		}
		listed = append(listed, d)
		isListed[d.Host] = true
	}

	for _, lock := range table.Locks {
		isOwn := ts.hasIdleLock(table, lock.Node) && lock.Counts()
		// A skipped worker counts by its cordon. A standalone host has only its lock.
		isSkippedHost := lock.Role == lifecycle.Standalone && !table.Counts(lock.Node) &&
			!site.isRetired(ctx, lock.Node)
		isOut := isOwn || isSkippedHost
		if isOut && !isListed[lock.Node] {
			listed = append(listed, ts.batch.describeOwnLock(lock))
		}
	}
	return listed, nil
}

// takesCordonBack reports whether the job has left the rebuild of a node unfinished, and a forced
// unlock has kept the node cordoned since. Only a rebuild ends that cordon: see target.endsCordon.
func (b batch) takesCordonBack(ctx context.Context, d lifecycle.Disruption) bool {
	isUnlocked := kubenode.IsForcedUnlock(d.By) && slices.Contains(b.spec.Hosts, d.Host)
	if !isUnlocked || !b.spec.Op.Rebuilds() || isNil(b.site.Journal) {
		return false
	}
	status, _ := job.New(b.site.Journal).Get(ctx, b.job) // without the journal, the job leaves the node alone
	runs, _ := b.site.loadRuns(ctx, runsOf(findHost(status.Hosts, d.Host))...)
	return runs.hasChangedNode()
}

// expectsDrainedNodes reports whether the request repeats a drain, or names only drained nodes.
// Other jobs skip a drained node, because an operator may be working on it.
func (b batch) expectsDrainedNodes(table disruption.Table, unavailable []lifecycle.Disruption) bool {
	if b.timer != nil {
		return false
	}
	isUndrained := func(host string) bool {
		isUnavailable := slices.ContainsFunc(unavailable, func(d lifecycle.Disruption) bool { return d.Host == host })
		return !isUnavailable || table.Drain(host) == nil
	}
	return b.spec.Op == OpDrain || !slices.ContainsFunc(b.spec.Hosts, isUndrained)
}

// hasIdleLock reports whether one of the job's nodes has a lock that no other job is working on.
func (ts *turns) hasIdleLock(table disruption.Table, node string) bool {
	holder := table.Holder(node)
	isHeldByOtherJob := holder != nil && holder.Job != ts.batch.job
	return ts.byHost[node].isNode() && table.Lock(node) != nil && !isHeldByOtherJob
}

// describeOwnLock describes the lock on one of the job's nodes. It sets By if the job has to wait
// for the node instead of repairing it.
func (b batch) describeOwnLock(lock disruption.Lock) lifecycle.Disruption {
	d := lifecycle.Disruption{Host: lock.Node, Reason: "left out of service by job " + lock.Job}
	if lock.Job == b.job {
		return d
	}

	isPartiallyRebuilt := lock.Rebuilds && lock.Stage == disruption.Changed
	needsOtherOp := isPartiallyRebuilt && !b.spec.Op.Rebuilds()
	if lock.MayRunAction() || needsOtherOp {
		d.By = "job " + lock.Job
		d.Reason = "left unfinished"
	}
	return d
}
