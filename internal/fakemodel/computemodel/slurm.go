package computemodel

import (
	"fmt"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/fakes/memcompute"
)

// slurmNode is slurmctld's record of a node.
type slurmNode struct {
	job           string
	queue         []time.Duration // lengths of the jobs that follow without a break
	unknown       bool            // slurmctld was restarted, and the node has not registered since
	down          bool            // for longer than SlurmdTimeout
	notResponding bool            // NOT_RESPONDING
	drained       string          // "DRAIN" or "FAIL"
	reason        string          // with its author and time
	booted        time.Time       // BootTime
	power         string          // "POWERED_DOWN" or "POWERING_UP"
	rebootIssued  bool            // REBOOT_ISSUED
	invalid       bool            // INVALID_REG
	hungJob       string          // the job of this ID stays COMPLETING
	pings         int             // incremented at each contact with the node, to invalidate pending timers

	// The last change of drained and reason, which a killed slurmctld may lose.
	changed                         time.Time
	previousDrained, previousReason string
}

func (s *slurmNode) isCompleting() bool { return s.job != "" && s.job == s.hungJob }

// formatState returns the State in `scontrol show node`.
func (s *slurmNode) formatState() string {
	state := "IDLE"
	switch {
	case s.unknown:
		state = "UNKNOWN"
	case s.down:
		state = "DOWN"
	case s.isCompleting():
		state = "IDLE+COMPLETING"
	case s.job != "":
		state = "ALLOCATED"
	}

	if s.drained == "DRAIN" { // the order is that of node_state_flags in slurm_protocol_defs.c
		state += "+DRAIN"
	}
	if s.invalid {
		state += "+INVALID_REG"
	}
	if s.drained == "FAIL" {
		state += "+FAIL"
	}
	if s.power != "" {
		state += "+" + s.power
	}
	if s.rebootIssued {
		state += "+REBOOT_ISSUED"
	}
	if s.notResponding {
		state += "+NOT_RESPONDING"
	}
	return state
}

// scheduleNotResponding schedules slurmctld's reaction to a node that stops responding.
func (n *computeNode) scheduleNotResponding() {
	generation, pings := n.generation, n.slurm.pings
	ifStillUnreachable := func(f func()) func() {
		return func() {
			if n.generation == generation && n.slurm.pings == pings && n.slurm.power == "" {
				f()
			}
		}
	}

	n.cluster.schedulePaced(slurmNoResponseDelay, ifStillUnreachable(func() { n.slurm.notResponding = true }))
	n.cluster.schedulePaced(slurmTimeout, ifStillUnreachable(func() {
		n.slurm.notResponding = true
		n.slurm.down = true
		n.slurm.job = "" // set_node_down_ptr in src/slurmctld/node_mgr.c
		if n.slurm.reason == "" {
			n.slurm.reason = n.cluster.reasonWithUserAndTime("Not responding")
		}
	}))
}

// registerWithSlurm registers the node with slurmctld. BootTime is computed from the uptime, and
// may differ by a second.
func (n *computeNode) registerWithSlurm() {
	s := &n.slurm
	s.pings++
	s.booted = n.since.Add(time.Duration(s.pings%2) * time.Second)
	s.unknown, s.notResponding = false, false
	n.startNextJob()
}

// registerAfterBoot sets the node down unless Slurm has booted it, as slurmctld does with its
// default ReturnToService=0. A node that was asleep loses its reason (validate_node_specs in
// src/slurmctld/node_mgr.c).
func (n *computeNode) registerAfterBoot() {
	s := &n.slurm
	if s.power == poweredDown {
		n.setDrainState(s.drained, "")
	}

	s.invalid = n.fault == memcompute.LowMemory
	switch {
	case s.invalid:
		n.rejectRegistration("Low RealMemory (reported:500 < 100.00% of configured:1000)")
	case s.rebootIssued:
		s.down = false
	case s.power == poweringUp:
	case s.reason == "" || strings.HasPrefix(s.reason, "Not responding"):
		s.down = true
		s.reason = n.cluster.reasonWithUserAndTime("Node unexpectedly rebooted")
	default:
		s.down = true
	}

	s.power = ""
	s.rebootIssued = s.rebootIssued && s.invalid
	n.registerWithSlurm()
}

// rejectRegistration follows validate_node_specs in src/slurmctld/node_mgr.c.
func (n *computeNode) rejectRegistration(reason string) {
	switch s := &n.slurm; {
	case !s.down && s.drained == "":
		n.setDrainState("DRAIN", n.cluster.reasonWithUserAndTime(reason))
	case n.cluster.slurmConfig.ReplacesReason:
		n.setDrainState(s.drained, n.cluster.reasonWithUserAndTime(reason))
	}
}

// startNextJob starts the next job if there is one and the node is available.
func (n *computeNode) startNextJob() {
	c, s := n.cluster, &n.slurm
	hasWork := c.jobLength != 0 || len(s.queue) > 0
	isAvailable := n.up && s.formatState() == "IDLE" && s.job == ""
	if !hasWork || !isAvailable {
		s.queue = nil
		return
	}

	s.pings++
	job, length := fmt.Sprintf("%s-%d", n.name, s.pings), c.jobLength
	if len(s.queue) > 0 {
		length, s.queue = s.queue[0], s.queue[1:]
	}

	s.job = job
	n.cluster.env.ScheduleAfter(length, func() {
		if s.job == job && n.up {
			s.job = ""
			n.startNextJob()
		}
	})
}

func (c *Cluster) reasonWithUserAndTime(reason string) string {
	return fmt.Sprintf("%s [root@%s]", reason, c.env.EventTime().UTC().Format(bosTimeFormat))
}

// setDrainState changes the drain state and reason of a node.
func (n *computeNode) setDrainState(drained, reason string) {
	s, c := &n.slurm, n.cluster
	if s.isDrainedForUpgrade() {
		c.unavailable--
	}

	s.changed = n.cluster.env.Now()
	s.previousDrained, s.previousReason = s.drained, s.reason
	s.drained, s.reason = drained, reason
	if s.isDrainedForUpgrade() {
		c.unavailable++
	}

	c.maxUnavailable = max(c.maxUnavailable, c.unavailable)
}

// isDrainedForUpgrade reports whether the node is drained for an upgrade.
func (s *slurmNode) isDrainedForUpgrade() bool {
	return s.drained == "DRAIN" && strings.HasPrefix(s.reason, "rolling-upgrade")
}

// applyScontrolUpdate simulates `scontrol update` for one node, and returns the text of Slurm's
// error, or "".
func (n *computeNode) applyScontrolUpdate(state, reason string) string {
	s := &n.slurm
	returnsToService := state == "RESUME" || state == "UNDRAIN"
	if s.invalid && returnsToService { // _valid_node_state_change in node_mgr.c
		return invalidStateText
	}

	switch state {
	case "DRAIN", "FAIL", "DOWN":
		if reason == "" {
			return "You must specify a reason when DOWNING or DRAINING a node. Request denied"
		}
		if state == "DOWN" {
			s.down = true
			s.reason = n.cluster.reasonWithUserAndTime(reason)
			s.job = ""
			return ""
		}
		if s.drained != state || strings.Split(s.reason, " [")[0] != reason { // an unchanged reason keeps its time
			n.setDrainState(state, n.cluster.reasonWithUserAndTime(reason))
		}
		return ""
	case "POWER_UP":
		n.powerUpBySlurm()
		return ""
	case "UNDRAIN": // update_node in src/slurmctld/node_mgr.c
		switch {
		case s.drained != "DRAIN":
		case s.down:
			n.setDrainState("", s.reason)
		default:
			n.setDrainState("", "")
			n.startNextJob()
		}
		return ""
	case "RESUME":
		if s.drained == "" && !s.down {
			return invalidStateText
		}
		n.resume()
		return ""
	}
	return invalidStateText
}

const invalidStateText = "slurm_update error: Invalid node state specified"

// resume returns the node to service. It counts as not responding until it has registered again.
func (n *computeNode) resume() {
	s := &n.slurm
	n.setDrainState("", "")
	s.down = false
	s.notResponding = true
	s.booted = time.Time{}
	s.rebootIssued = false
	s.pings++

	if !n.up {
		n.scheduleNotResponding()
		return
	}
	pings := s.pings
	n.cluster.schedulePaced(slurmPingDelay, func() {
		if s.pings == pings && n.up && n.fault != memcompute.NeverRegisters {
			n.registerWithSlurm()
		}
	})
}
