package fakes

import (
	"context"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/ncn"
)

// The operations of [LoadBalancer.Remove] and [LoadBalancer.Add]. Call.Name is the pool's name.
const (
	BalancerRemove Op = "balancer.remove"
	BalancerAdd    Op = "balancer.add"
)

// LoadBalancer is one pool of a load balancer, for your actions to drive. A program violates I25
// if:
//
//   - a host in the pool gets an [ncn.Drained] action, or is rebooted or turned off;
//   - a host that a job has changed or restarted rejoins before its [ncn.Return] checks have
//     passed, unless they are waived or the host was unlocked by force;
//   - the last host that is up leaves the pool.
//
// A power operation has no checks, so after that alone the host only has to be up. The pool does
// not know which unit serves its traffic, and so ignores stopped units.
//
// A correct program removes a host in an [ncn.BeforeDisruption] action, and adds it in an
// [ncn.Returned] action. [Cluster.AssertInService] reports a host that is still out of the pool.
//
// The checks read the same journal as Cluster.Check. A context from [AllowUnsafe] exempts a call of
// Add or Remove, or one that stops a host. A LoadBalancer is safe for concurrent use.
type LoadBalancer struct {
	cluster *Cluster
	name    string
	inPool  map[string]bool // has an entry for each of the pool's hosts
	audited map[string]int  // by run: how many of its records auditActions has read
}

// AddLoadBalancer returns a pool that contains the given hosts. A host may be in several pools. A
// host that the cluster does not have is reported as a violation.
func (c *Cluster) AddLoadBalancer(name string, hosts ...string) *LoadBalancer {
	c.mu.Lock()
	defer c.mu.Unlock()

	b := &LoadBalancer{cluster: c, name: name, inPool: map[string]bool{}, audited: map[string]int{}}
	if len(hosts) == 0 {
		c.addViolation("I25", "the pool %s has no hosts; pass them to AddLoadBalancer", name)
	}
	for _, host := range hosts {
		if c.machines[host] == nil {
			c.addViolation("I25", "the pool %s lists %q, but the cluster has no such host", name, host)
			continue
		}
		b.setMember(host, true)
	}
	c.balancers = append(c.balancers, b)
	return b
}

// Members returns the hosts that are in the pool now, sorted by name.
func (b *LoadBalancer) Members() []string {
	b.cluster.mu.Lock()
	defer b.cluster.mu.Unlock()
	return b.listHosts(true)
}

// Remove takes a host out of the pool, and does nothing if it is out already. The error is NotFound
// for a host that was not passed to [Cluster.AddLoadBalancer].
func (b *LoadBalancer) Remove(ctx context.Context, host string) error {
	return b.call(ctx, BalancerRemove, host)
}

// Add undoes [LoadBalancer.Remove], and does nothing if the host is in the pool.
func (b *LoadBalancer) Add(ctx context.Context, host string) error {
	return b.call(ctx, BalancerAdd, host)
}

// HandleRemove is a [CommandFunc] that removes the host in the first argument, which is the node
// that a script action is working on:
//
//	cluster.HandleCommand("action.lb-leave", lb.HandleRemove)
func (b *LoadBalancer) HandleRemove(_ *Machine, args []string, _ io.Reader, _, _ io.Writer) error {
	return b.handle(BalancerRemove, args)
}

// HandleAdd is like [LoadBalancer.HandleRemove], but adds the host.
func (b *LoadBalancer) HandleAdd(_ *Machine, args []string, _ io.Reader, _, _ io.Writer) error {
	return b.handle(BalancerAdd, args)
}

// handle bypasses hooks and faults, which have already applied to the command.
func (b *LoadBalancer) handle(op Op, args []string) error {
	if len(args) == 0 {
		return lifecycle.Invalid.Errorf("the command for the pool %s needs a host as its first argument", b.name)
	}

	b.cluster.mu.Lock()
	defer b.cluster.mu.Unlock()
	b.cluster.clock.RunDueTimers()
	return b.apply(context.Background(), op, args[0])
}

func (b *LoadBalancer) call(ctx context.Context, op Op, host string) error {
	call := Call{Op: op, Host: host, Name: b.name, Writes: true}
	return b.cluster.runCallUnderLock(ctx, call, func(*Call) error { return b.apply(ctx, op, host) })
}

func (b *LoadBalancer) apply(ctx context.Context, op Op, host string) error {
	isMember, isKnown := b.inPool[host]
	if !isKnown {
		return lifecycle.Wrap(lifecycle.NotFound.Errorf("the pool %s has no such host", b.name), host)
	}

	joins := op == BalancerAdd
	switch m := b.cluster.machines[host]; {
	case joins == isMember, allowsUnsafe(ctx):
	case joins:
		b.checkMayRejoin(m)
	default:
		b.checkMayLeave(m)
	}
	b.setMember(host, joins)
	return nil
}

func (b *LoadBalancer) setMember(host string, isMember bool) {
	b.auditActions(host)
	b.inPool[host] = isMember
}

// listHosts returns the hosts that are in the pool, or those that are out of it.
func (b *LoadBalancer) listHosts(inPool bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(b.inPool)), func(h string) bool { return b.inPool[h] != inPool })
}

// auditActions checks the actions that have started on a host since its membership last changed.
// It reads the journal, because a Go action may make no call to the fakes.
func (b *LoadBalancer) auditActions(host string) {
	for _, run := range b.cluster.loadNodeRuns(host) {
		from := min(b.audited[run.Run], len(run.records))
		b.audited[run.Run] = len(run.records)
		if !b.inPool[host] {
			continue
		}

		for _, record := range run.records[from:] {
			for _, action := range run.facts.Actions {
				starts := record.Type == journal.RecordIntent && action.ownsStep(record.Step)
				if starts && action.Phase == ncn.Drained && !run.isFinalStep(record) {
					b.cluster.addViolation("I25", "%s gets the drained action %s while it is in the pool %s",
						host, action.Name, b.name)
				}
			}
		}
	}
}

// isFinalStep reports whether a record belongs to the cleanup, which follows the node's return.
func (r nodeRun) isFinalStep(record journal.Record) bool {
	isOfRecord := func(s journal.StepRecord) bool { return s.ID == record.Step }
	return slices.ContainsFunc(r.records[0].Plan.Finally, isOfRecord)
}

func (m *Machine) isServing() bool { return m.up && !m.isStopping() }

// checkMayLeave checks that another member can take over the traffic.
func (b *LoadBalancer) checkMayLeave(m *Machine) {
	for host, isMember := range b.inPool {
		if isMember && host != m.node.Name && b.cluster.machines[host].isServing() {
			return
		}
	}
	if m.isServing() {
		b.cluster.addViolation("I25", "%s leaves the pool %s, which has no other host that is up", m.node.Name, b.name)
	}
}

// checkLeftAllPools checks a call that stops the machine. what completes "the node ...".
func (m *Machine) checkLeftAllPools(what string) {
	for _, b := range m.cluster.balancers {
		if b.inPool[m.node.Name] && m.up {
			m.cluster.addViolation("I25", "%s %s while it is in the pool %s", m.node.Name, what, b.name)
		}
	}
}

func (b *LoadBalancer) checkMayRejoin(m *Machine) {
	c, host := b.cluster, m.node.Name
	if !m.isServing() && m.disruption.bootEndedByCall == m.bootID {
		c.addViolation("I25", "%s rejoins the pool %s before it has booted again", host, b.name)
	} else if c.wasChangedFromUnknownJournal(m) {
		c.addViolation("I25", "cannot tell whether %s may rejoin the pool %s; pass the program's journal to "+
			"Cluster.SetStoresForChecks", host, b.name)
	} else if missing := c.listMissingSinceLastChange(host); len(missing) > 0 {
		c.addViolation("I25", "%s was changed, and rejoins the pool %s before these have succeeded: %s; "+
			"add it in an ncn.Returned action", host, b.name, strings.Join(missing, ", "))
	}
}

// listMissingSinceLastChange returns the actions and checks that a node still needs after the last
// run that has changed it. A run without checks, such as a power cycle, does not replace the run
// before it.
func (c *Cluster) listMissingSinceLastChange(host string) []string {
	runs := c.loadNodeRuns(host)
	for i, run := range runs {
		runs[i].records = slices.DeleteFunc(slices.Clone(run.records), run.isFinalStep)
	}

	isReturnCheck := func(h siteHook) bool { return h.Before == ncn.Return }
	for i, run := range slices.Backward(runs) {
		if c.lastChangeOf(run) == 0 {
			continue
		}
		missing := c.listMissingAfterChange(runs[i:])
		if len(missing) > 0 || slices.ContainsFunc(run.facts.PlatformChecks, isReturnCheck) {
			return missing
		}
	}
	return nil
}

// listMissingAfterChange returns what a node still needs after the first of the runs has changed
// it. That run may verify the node itself, or any later one.
func (c *Cluster) listMissingAfterChange(runs []nodeRun) (missing []string) {
	for i, run := range runs {
		isForced := parseStopRequest(run.records[0].Plan.Args).Force != ""
		isUnlocked := run.Kind == "ncn.unlock" && run.State == lifecycle.StateDone
		if isForced && isUnlocked {
			return nil
		}
		missing = c.listMissingVerifications(runs[:i+1])
		if len(missing) == 0 {
			return nil
		}
	}
	return missing
}
