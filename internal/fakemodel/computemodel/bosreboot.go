package computemodel

import (
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/fakes/memcompute"
)

// startSession selects the nodes of a pending session, and schedules their reboots.
func (c *Cluster) startSession(session *bosSession) {
	if c.sessions[session.Name] != session { // deleted while pending
		return
	}

	xnames := c.assignNodes(session)
	if len(xnames) == 0 {
		why := "No nodes were found to act upon."
		session.Status.Error = &why
		c.completeSession(session)
		return
	}

	session.Components = strings.Join(xnames, ",")
	session.Status.Status = "running"
	for _, n := range session.nodes {
		c.schedulePaced(bosPollInterval, bosReboot{node: n, session: session}.shutDown)
	}
	c.schedulePaced(bosPollInterval, func() { c.pollSession(session) })
}

// assignNodes assigns to the session those nodes of its template that match its limit and are
// enabled in HSM. It returns their xnames.
func (c *Cluster) assignNodes(session *bosSession) (xnames []string) {
	inLimit := map[string]bool{}
	for xnameOrGroup := range strings.SplitSeq(session.Limit, ",") {
		inLimit[xnameOrGroup] = true
		for _, xname := range c.groups[xnameOrGroup] {
			inLimit[xname] = true
		}
	}

	for _, label := range c.templates[session.Template] {
		for _, xname := range c.groups[label] {
			n := c.byXName[xname]
			matchesLimit := session.Limit == "" || inLimit[xname]
			if n == nil || !matchesLimit || n.fault == disabledInHSM || n.bos.Session == session.Name {
				continue
			}

			n.bos = BOSComponent{ID: xname, Enabled: true, Session: session.Name}
			n.bos.Status.Status = "stable" // until the reboot starts
			session.nodes = append(session.nodes, n)
			xnames = append(xnames, xname)
		}
	}
	return xnames
}

// pollSession completes the session once BOS has finished all its nodes.
func (c *Cluster) pollSession(session *bosSession) {
	if slices.ContainsFunc(session.nodes, session.isWorkingOn) {
		c.schedulePaced(bosPollInterval, func() { c.pollSession(session) })
		return
	}
	c.completeSession(session)
}

func (c *Cluster) completeSession(session *bosSession) {
	end := c.env.Now().UTC().Format(bosTimeFormat)
	session.Status.Status = "complete"
	session.Status.End = &end
}

// isWorkingOn is false once the node is finished, canceled, or taken over by another session.
func (s *bosSession) isWorkingOn(n *computeNode) bool {
	return n.bos.Session == s.Name && n.bos.Enabled
}

// bosReboot is a session's reboot of one node. Each of its stages schedules the next: shutDown,
// powerOn, configure.
type bosReboot struct {
	node    *computeNode
	session *bosSession
}

func (r bosReboot) shutDown() {
	n, c := r.node, r.node.cluster
	if !r.session.isWorkingOn(n) {
		return
	}

	r.setStatus("powering_off", "power_off_gracefully_called")
	if n.fault == memcompute.IgnoresReboot {
		c.env.ScheduleAfter(c.cfg.POST+n.bootTime, func() { r.finish("stable", "") })
		return
	}

	c.schedulePaced(computeShutdown, func() {
		n.shutDownAndKillJob() // a shutdown cannot be canceled
		r.powerOn()
	})
}

func (r bosReboot) powerOn() {
	n, c := r.node, r.node.cluster
	if !r.session.isWorkingOn(n) {
		return
	}

	r.setStatus("powering_on", "power_on_called")
	if n.fault == memcompute.NeverBoots {
		const why = "The retry limit has been hit for this component, but no services have reported specific errors"
		c.schedulePaced(bosRetryLimit, func() { r.finish("failed", why) })
		return
	}

	generation := n.generation
	c.env.ScheduleAfter(c.cfg.POST, func() {
		kernelStart := c.env.EventTime()
		c.env.ScheduleAfter(n.bootTime, func() {
			if n.generation != generation {
				return
			}
			n.image = r.session.Template
			n.finishBoot(kernelStart)
			r.configure()
		})
	})
}

func (r bosReboot) configure() {
	r.setStatus("configuring", "configuring")
	r.node.cluster.schedulePaced(computeConfigureTime, func() {
		if r.node.fault == memcompute.NotConfigured {
			r.finish("failed", "cfs configuration failed")
			return
		}
		r.finish("stable", "")
	})
}

// finish records the result, unless the session has stopped working on the node.
func (r bosReboot) finish(status, failure string) {
	if !r.session.isWorkingOn(r.node) {
		return
	}
	r.node.bos.Enabled = false
	r.node.bos.Error = failure
	r.setStatus("", status)
}

func (r bosReboot) setStatus(phase, status string) {
	r.node.bos.Status.Phase = phase
	r.node.bos.Status.Status = status
}
