package computemodel

import (
	"slices"
	"time"

	"github.com/ncnkit/lifecycle/fakes/memcompute"
)

// withLockedCluster calls f with the lock held.
func (a *Admin) withLockedCluster(f func(*Cluster)) {
	a.cluster.env.Lock()
	defer a.cluster.env.Unlock()
	a.cluster.env.RunDueTimers()
	f(a.cluster)
}

// withNode calls f with the node of that xname; fakes.Cluster.Check reports an unknown xname.
func (a *Admin) withNode(xname string, f func(*computeNode)) {
	a.withLockedCluster(func(c *Cluster) {
		n := c.byXName[xname]
		if n == nil {
			a.cluster.env.AddViolation("the test", "there is no compute node %s", xname)
			return
		}
		f(n)
	})
}

// Nodes implements [memcompute.Admin].
func (a *Admin) Nodes() (xnames []string) {
	a.withLockedCluster(func(c *Cluster) { xnames = c.XNames() })
	return xnames
}

// LastBootedImage implements [memcompute.Admin].
func (a *Admin) LastBootedImage(xname string) (image string) {
	a.withNode(xname, func(n *computeNode) { image = n.image })
	return image
}

// BootCount implements [memcompute.Admin].
func (a *Admin) BootCount(xname string) (boots int) {
	a.withNode(xname, func(n *computeNode) { boots = n.boots })
	return boots
}

// SetBootFault implements [memcompute.Admin].
func (a *Admin) SetBootFault(xname, how string) {
	a.withNode(xname, func(n *computeNode) { n.fault = how })
}

// SetBootTime implements [memcompute.Admin].
func (a *Admin) SetBootTime(xname string, d time.Duration) {
	a.withNode(xname, func(n *computeNode) { n.bootTime = d })
}

// DisableInHSM implements [memcompute.Admin].
func (a *Admin) DisableInHSM(xname string) { a.SetBootFault(xname, disabledInHSM) }

// PowerOff implements [memcompute.Admin].
func (a *Admin) PowerOff(xname string) {
	a.withNode(xname, func(n *computeNode) { n.turnOff() })
}

// CreateGroup implements [memcompute.Admin].
func (a *Admin) CreateGroup(label string, xnames ...string) {
	a.withLockedCluster(func(c *Cluster) { c.groups[label] = slices.Clone(xnames) })
}

// GroupMembers implements [memcompute.Admin].
func (a *Admin) GroupMembers(label string) (xnames []string) {
	a.withLockedCluster(func(c *Cluster) { xnames = slices.Sorted(slices.Values(c.groups[label])) })
	return xnames
}

// CreateBOSTemplate implements [memcompute.Admin].
func (a *Admin) CreateBOSTemplate(name string, groups ...string) {
	a.withLockedCluster(func(c *Cluster) { c.templates[name] = groups })
}

// MarkTemplateInvalid implements [memcompute.Admin].
func (a *Admin) MarkTemplateInvalid(name, why string) {
	a.withLockedCluster(func(c *Cluster) { c.templateErrors[name] = why })
}

// StallBOS implements [memcompute.Admin].
func (a *Admin) StallBOS(d time.Duration) {
	a.withLockedCluster(func(c *Cluster) { c.bosStalledUntil = a.cluster.env.Now().Add(d) })
}

// BootSessionCount returns the number of sessions in BOS.
func (a *Admin) BootSessionCount() (count int) {
	a.withLockedCluster(func(c *Cluster) { count = len(c.sessions) })
	return count
}

// KilledJobs implements [memcompute.Admin].
func (a *Admin) KilledJobs() (jobs []string) {
	a.withLockedCluster(func(c *Cluster) { jobs = slices.Clone(c.killedJobs) })
	return jobs
}

// PeakDrainedNodes implements [memcompute.Admin].
func (a *Admin) PeakDrainedNodes() (most int) {
	a.withLockedCluster(func(c *Cluster) { most = c.maxUnavailable })
	return most
}

// KeepAllNodesBusy implements [memcompute.Admin].
func (a *Admin) KeepAllNodesBusy(length time.Duration) {
	a.withLockedCluster(func(c *Cluster) {
		c.jobLength = length
		for _, n := range c.nodes {
			n.startNextJob()
		}
	})
}

// RunJobs implements [memcompute.Admin].
func (a *Admin) RunJobs(xname string, lengths ...time.Duration) {
	a.withNode(xname, func(n *computeNode) {
		n.slurm.queue = lengths
		n.startNextJob()
	})
}

// HangJob implements [memcompute.Admin].
func (a *Admin) HangJob(xname, id string) {
	a.withNode(xname, func(n *computeNode) { n.slurm.job, n.slurm.hungJob = id, id })
}

// SetDownInSlurm implements [memcompute.Admin].
func (a *Admin) SetDownInSlurm(xname, reason string) {
	a.withNode(xname, func(n *computeNode) { n.applyScontrolUpdate("DOWN", reason) })
}

// Drain implements [memcompute.Admin].
func (a *Admin) Drain(xname, reason string) {
	a.withNode(xname, func(n *computeNode) { n.applyScontrolUpdate("DRAIN", reason) })
}

// SlurmState implements [memcompute.Admin].
func (a *Admin) SlurmState(xname string) (state, reason string) {
	a.withNode(xname, func(n *computeNode) { state, reason = n.slurm.formatState(), n.slurm.reason })
	return state, reason
}

// KillAndRestartSlurmctld kills slurmctld, which restarts after the duration away. Drains of
// the last 5 seconds are lost, and nodes are unknown until they register again. Jobs continue.
func (a *Admin) KillAndRestartSlurmctld(away time.Duration) {
	a.withLockedCluster(func(c *Cluster) {
		now := a.cluster.env.Now()
		c.slurmDownUntil = now.Add(away)
		for _, n := range c.nodes {
			s := &n.slurm
			if now.Sub(s.changed) < slurmSaveDelay {
				n.setDrainState(s.previousDrained, s.previousReason)
			}

			s.unknown = true
			s.pings++
			pings := s.pings
			a.cluster.env.ScheduleAfter(away+3*time.Second, func() {
				switch {
				case s.pings != pings:
				case n.up && n.fault != memcompute.NeverRegisters:
					n.registerWithSlurm()
				default: // slurmctld 22.05.8 shows BootTime=None until a node has registered again
					s.unknown = false
					s.booted = time.Time{}
					n.scheduleNotResponding()
				}
			})
		}
	})
}
