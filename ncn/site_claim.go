package ncn

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/outage"
)

// claimant claims one node of a request in the record of outages: first for the job, which waits
// for the node's turn, and then for the run.
type claimant struct {
	site    *Site // without fences, which ask the claimant
	spec    Spec  // of the job
	hold    *outage.Hold
	node    lifecycle.Node
	subject outage.Subject

	hasGroup     bool
	isDown       bool
	lookedAt     time.Time // for isDown
	stalledSince time.Time // zero while the wait can end by itself
}

func newClaimant(site *Site, spec Spec, job string) *claimant {
	subject := outage.Subject{Job: job, Op: string(spec.Op), Since: site.currentTime().Truncate(time.Second)}
	return &claimant{site: site, spec: spec, hold: outage.NewHold(site.Kube), subject: subject}
}

func (c *claimant) setNode(node lifecycle.Node) {
	c.node, c.subject.Node, c.subject.Role = node, node.Name, node.Role
}

// try makes one attempt. A node that is down needs no capacity.
func (c *claimant) try(ctx context.Context, need outage.Need, unavailable []string) (outage.Verdict, error) {
	req, err := c.newRequest(ctx, need)
	if err != nil {
		return outage.Verdict{}, err
	}
	req.Unavailable = unavailable
	v, err := c.hold.Try(ctx, req)
	if err == nil && v.Reason != "" && v.Holder == nil && need == outage.Capacity && c.lookWhetherDown(ctx) {
		req.Need = outage.Repair
		return c.hold.Try(ctx, req)
	}
	return v, err
}

func (c *claimant) newRequest(ctx context.Context, need outage.Need) (_ outage.Request, err error) {
	if !c.hasGroup {
		c.subject.Zone, err = c.site.readGroup(ctx, c.node)
		c.hasGroup = err == nil
	}
	limits := c.site.limitsOf(c.spec, c.subject.Zone)
	return outage.Request{Subject: c.subject, Need: need, Erases: c.spec.Op.Erases(), Limits: limits}, err
}

// worksWithoutRecord reports whether the work may begin although the record cannot be used.
// Kubernetes may need the node in order to answer.
func (c *claimant) worksWithoutRecord(ctx context.Context, need outage.Need) bool {
	switch need {
	case outage.Capacity:
		return c.lookWhetherDown(ctx)
	case outage.Repair:
		return true
	}
	return !c.spec.Op.has(returnsToService)
}

// hasStalled reports whether a wait that may never end has lasted too long. A program that
// restarts, or the next verb of a rebuild, needs a moment to take its node again.
func (c *claimant) hasStalled() bool {
	c.stalledSince = cmp.Or(c.stalledSince, time.Now())
	return time.Since(c.stalledSince) >= 24*c.site.pollInterval()
}

// checkMayWait refuses to wait for entries that nobody drives.
func (c *claimant) checkMayWait(v outage.Verdict) error {
	hasFailed := func(e outage.Entry) bool { return e.End == outage.Failed || e.End == outage.Skipped }
	switch {
	case v.Stuck == nil:
		c.stalledSince = time.Time{}
	case slices.ContainsFunc(v.Stuck, hasFailed), c.hasStalled():
		return newOutageLimitError(v)
	}
	return nil
}

// lookWhetherDown keeps a no for some minutes, and a yes only for the steps of one moment.
func (c *claimant) lookWhetherDown(ctx context.Context) bool {
	lifetime := 60 * c.site.pollInterval()
	if c.isDown {
		lifetime = c.site.pollInterval()
	}
	if time.Since(c.lookedAt) >= lifetime {
		c.isDown = newFencedSite(c.site).isNodeDown(ctx, c.node)
		c.lookedAt = time.Now()
	}
	return c.isDown
}

// isNodeDown reports whether the node is proven to serve nothing. Silence alone is no proof.
func (s *Site) isNodeDown(ctx context.Context, node lifecycle.Node) bool {
	now := lookout{site: s, node: node, sources: askBMC, isBrief: true}.look(ctx).state()
	if now.isWiped() || now.isOff() {
		return true
	}
	mayRunEtcdOrCeph := node.Role != lifecycle.Worker && !now.isUnreachable()
	return !mayRunEtcdOrCeph && s.isMissedByCluster(ctx, node)
}

// isMissedByCluster reports whether Kubernetes or Ceph has the node as down. No answer is a no.
func (s *Site) isMissedByCluster(ctx context.Context, node lifecycle.Node) bool {
	var isUp bool
	err := callWithTimeout(ctx, func(ctx context.Context) error {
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
	return err == nil && !isUp
}
