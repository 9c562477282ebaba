package ncn

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/disruption"
)

// requester reserves one node of a request in the lock table: first for the job, which waits
// for the node's turn, and then for the run.
type requester struct {
	site    *Site // without fences, which ask the requester
	spec    Spec  // of the job
	hold    *disruption.Hold
	node    lifecycle.Node
	subject disruption.Subject

	hasGroup     bool
	health       nodeHealth
	probedAt     time.Time // for health
	stalledSince time.Time // zero while the wait can end by itself
}

func newRequester(site *Site, spec Spec, job string) *requester {
	subject := disruption.Subject{Job: job, Op: string(spec.Op), Since: site.currentTime().Truncate(time.Second)}
	return &requester{site: site, spec: spec, hold: disruption.NewHold(site.Kube), subject: subject}
}

func (c *requester) setNode(node lifecycle.Node) {
	c.node, c.subject.Node, c.subject.Role = node, node.Name, node.Role
}

// try makes one attempt. The node is only probed if it has to wait: one that is down needs no
// capacity, and one that is degraded only waits for work in progress.
func (c *requester) try(ctx context.Context, need disruption.Need, unavailable []string) (disruption.Verdict, error) {
	req, err := c.newRequest(ctx, need)
	if err != nil {
		return disruption.Verdict{}, err
	}
	req.Unavailable = unavailable
	req.Degraded = c.health == nodeDegraded && c.probeHealth(ctx) == nodeDegraded
	v, err := c.hold.Try(ctx, req)
	if err != nil {
		return v, err
	}
	waitsForOtherNodes := need == disruption.Capacity && v.Reason != "" && v.Holder == nil
	if !waitsForOtherNodes || req.Degraded {
		return v, nil
	}

	if c.health == nodeUnknown { // the API is back, and a refusal may follow
		c.probedAt = time.Time{}
	}
	switch c.probeHealth(ctx) {
	case nodeDown:
		req.Need = disruption.Repair
	case nodeDegraded:
		req.Degraded = true
	default:
		return v, nil
	}
	return c.hold.Try(ctx, req)
}

func (c *requester) newRequest(ctx context.Context, need disruption.Need) (_ disruption.Request, err error) {
	if !c.hasGroup {
		c.subject.Zone, err = c.site.readGroup(ctx, c.node)
		c.hasGroup = err == nil
	}
	limits := c.site.limitsOf(c.spec, c.subject.Zone)
	return disruption.Request{Subject: c.subject, Need: need, Erases: c.spec.Op.Erases(), Limits: limits}, err
}

// mayBypassTable reports whether the work may begin although the lock table has failed with err.
func (c *requester) mayBypassTable(ctx context.Context, need disruption.Need, err error) bool {
	return !errors.Is(err, disruption.ErrNewerFormat) && c.worksWithoutLock(ctx, need)
}

// worksWithoutLock reports whether the work may begin although the lock table cannot be used.
// Kubernetes may need the node in order to respond.
func (c *requester) worksWithoutLock(ctx context.Context, need disruption.Need) bool {
	switch need {
	case disruption.Capacity:
		return c.probeHealth(ctx) == nodeDown
	case disruption.Repair:
		return true
	}
	return !c.spec.Op.has(returnsToService)
}

// mayUncordonUnclaimed reports whether an uncordon may continue although the lock table can only be
// read, as when a webhook for ConfigMaps needs the node. A run writes its lock before each change,
// so a node that the lock table shows as unchanged is safe to return.
func (c *requester) mayUncordonUnclaimed(ctx context.Context) bool {
	if !c.spec.Op.isOneOf(OpUncordon, OpUnlock) || c.spec.Force != "" {
		return false
	}
	table, err := disruption.Read(ctx, c.site.Kube)
	if err != nil {
		return false
	}
	lock, holder := table.Lock(c.node.Name), table.Holder(c.node.Name)
	isIntact := lock == nil || lock.IsIntact()
	isFree := holder == nil || holder.Job == c.subject.Job || disruption.SeemsDead(holder.Renewed)
	return isIntact && isFree
}

// hasStalled reports whether a wait that may never end has lasted too long. A program that
// restarts, or the next operation of a rebuild, needs a moment to take its node again.
func (c *requester) hasStalled() bool { return c.hasStalledFor(24 * c.site.pollInterval()) }

func (c *requester) hasStalledFor(limit time.Duration) bool {
	c.stalledSince = cmp.Or(c.stalledSince, time.Now())
	return time.Since(c.stalledSince) >= limit
}

// checkMayWait refuses to wait for locks that nobody runs.
func (c *requester) checkMayWait(v disruption.Verdict) error {
	hasFailed := func(e disruption.Lock) bool { return e.End == disruption.Failed || e.End == disruption.Skipped }
	switch {
	case v.Stuck == nil:
		c.stalledSince = time.Time{}
	case slices.ContainsFunc(v.Stuck, hasFailed), c.hasStalled():
		return newDisruptionLimitError(v)
	}
	return nil
}

// nodeHealth tells how much the cluster would lose by taking a node out.
type nodeHealth int

const (
	nodeInService nodeHealth = iota
	nodeUnknown              // Kubernetes or Ceph cannot be asked, so the node is treated as in service
	nodeDegraded             // down for Kubernetes or Ceph, but reachable, so it may still run containers
	nodeDown                 // verified to serve nothing
)

// probeHealth caches a result that waives a limit for one polling interval, and the other results
// for some minutes.
func (c *requester) probeHealth(ctx context.Context) nodeHealth {
	lifetime := c.site.pollInterval()
	if c.health == nodeInService || c.health == nodeUnknown {
		lifetime *= 60
	}
	if time.Since(c.probedAt) >= lifetime {
		c.health = newFencedSite(c.site).readNodeHealth(ctx, c.node)
		c.probedAt = time.Now()
	}
	return c.health
}

// readNodeHealth asks the node, its BMC and the cluster. An unreachable node may still be serving.
func (s *Site) readNodeHealth(ctx context.Context, node lifecycle.Node) nodeHealth {
	now := prober{site: s, node: node, sources: fromBMC, isBrief: true}.probe(ctx).state()
	if now.isWiped() || now.isOff() {
		return nodeDown
	}
	switch isUp, err := s.isUpInCluster(ctx, node); {
	case err != nil:
		return nodeUnknown
	case isUp:
		return nodeInService
	case now.isUnreachable():
		return nodeDown
	}
	return nodeDegraded
}

// isUpInCluster reports whether Kubernetes or Ceph lists the node as up.
func (s *Site) isUpInCluster(ctx context.Context, node lifecycle.Node) (isUp bool, err error) {
	err = callWithTimeout(ctx, func(ctx context.Context) error {
		if node.Role == lifecycle.Storage {
			status, err := s.newCephClient().HostStatus(ctx, node.Name)
			isUp = status.Up
			return err
		}
		known, err := s.Kube.Node(ctx, node.Name)
		if errors.Is(err, lifecycle.NotFound) {
			return nil
		}
		isUp, _ = known.Ready()
		return err
	})
	return isUp, err
}
