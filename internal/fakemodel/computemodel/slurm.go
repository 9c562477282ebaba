package computemodel

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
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
	pings         int

	changed       time.Time // last change of drained and reason
	previousDrain [2]string // their values before that change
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
	life, pings := n.life, n.slurm.pings
	gone := func(f func()) func() {
		return func() {
			if n.life == life && n.slurm.pings == pings && n.slurm.power == "" {
				f()
			}
		}
	}
	n.c.env.ScheduleAfter(n.c.env.ScaleByPace(slurmNoResponseDelay), gone(func() { n.slurm.notResponding = true }))
	n.c.env.ScheduleAfter(n.c.env.ScaleByPace(slurmTimeout), gone(func() {
		n.slurm.notResponding, n.slurm.down = true, true
		n.slurm.job = "" // set_node_down_ptr in src/slurmctld/node_mgr.c
		if n.slurm.reason == "" {
			n.slurm.reason = n.c.reasonWithUserAndTime("Not responding")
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
		s.down, s.reason = true, n.c.reasonWithUserAndTime("Node unexpectedly rebooted")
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
		n.setDrainState("DRAIN", n.c.reasonWithUserAndTime(reason))
	case n.c.slurmConfig.ReplacesReason:
		n.setDrainState(s.drained, n.c.reasonWithUserAndTime(reason))
	}
}

// startNextJob starts the next job if there is one and the node is available.
func (n *computeNode) startNextJob() {
	w, s := n.c, &n.slurm
	if w.jobLength == 0 && len(s.queue) == 0 || !n.up || s.formatState() != "IDLE" || s.job != "" {
		s.queue = nil
		return
	}
	s.pings++
	job, length := fmt.Sprintf("%s-%d", n.name, s.pings), w.jobLength
	if len(s.queue) > 0 {
		length, s.queue = s.queue[0], s.queue[1:]
	}
	s.job = job
	n.c.env.ScheduleAfter(length, func() {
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
	s, w := &n.slurm, n.c
	if s.isDrainedForUpgrade() {
		w.unavailable--
	}
	s.previousDrain, s.changed = [2]string{s.drained, s.reason}, n.c.env.Now()
	s.drained, s.reason = drained, reason
	if s.isDrainedForUpgrade() {
		w.unavailable++
	}
	w.maxUnavailable = max(w.maxUnavailable, w.unavailable)
}

// isDrainedForUpgrade reports whether the node is drained for an upgrade.
func (s *slurmNode) isDrainedForUpgrade() bool {
	return s.drained == "DRAIN" && strings.HasPrefix(s.reason, "rolling-upgrade")
}

// applyScontrolUpdate simulates `scontrol update` for one node, and returns the text of Slurm's
// error, or "".
func (n *computeNode) applyScontrolUpdate(state, reason string) string {
	s := &n.slurm
	if s.invalid && (state == "RESUME" || state == "UNDRAIN") { // _valid_node_state_change in node_mgr.c
		return "slurm_update error: Invalid node state specified"
	}
	switch state {
	case "DRAIN", "FAIL", "DOWN":
		if reason == "" {
			return "You must specify a reason when DOWNING or DRAINING a node. Request denied"
		}
		if state == "DOWN" {
			s.down, s.reason = true, n.c.reasonWithUserAndTime(reason)
			s.job = ""
			return ""
		}
		if s.drained != state || strings.Split(s.reason, " [")[0] != reason { // an unchanged reason keeps its time
			n.setDrainState(state, n.c.reasonWithUserAndTime(reason))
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
			return "slurm_update error: Invalid node state specified"
		}
		n.setDrainState("", "")
		s.down, s.notResponding, s.booted = false, true, time.Time{}
		s.rebootIssued = false
		s.pings++
		if !n.up {
			n.scheduleNotResponding()
			return ""
		}
		pings := s.pings
		n.c.env.ScheduleAfter(n.c.env.ScaleByPace(slurmPingDelay), func() {
			if s.pings == pings && n.up && n.fault != memcompute.NeverRegisters {
				n.registerWithSlurm()
			}
		})
		return ""
	}
	return "slurm_update error: Invalid node state specified"
}

// formatScontrolLine returns a node in the form of `scontrol -o show node` of Slurm 22.05.
func (n *computeNode) formatScontrolLine() string {
	s := &n.slurm
	stamp := func(t time.Time) string {
		if t.IsZero() {
			return "None"
		}
		return t.UTC().Format("2006-01-02T15:04:05")
	}
	alloc, tres := 0, ""
	if s.job != "" {
		alloc, tres = 2, "cpu=2"
	}
	text := fmt.Sprintf("NodeName=%s Arch=x86_64 CoresPerSocket=2  CPUAlloc=%d CPUEfctv=2 CPUTot=2 CPULoad=0.01 "+
		"AvailableFeatures=(null) "+
		"ActiveFeatures=(null) Gres=(null) NodeAddr=%s NodeHostName=%s Version=22.05.8 OS=Linux "+
		"5.14.21-150400.24.46_12.0.72-cray_shasta_c #1 SMP "+
		"RealMemory=1000 AllocMem=0 FreeMem=900 Sockets=1 Boards=1 State=%s ThreadsPerCore=1 TmpDisk=0 Weight=1 "+
		"Owner=N/A MCS_label=N/A "+
		"Partitions=batch  BootTime=%s SlurmdStartTime=%s LastBusyTime=%s CfgTRES=cpu=2,mem=1000M,billing=2 "+
		"AllocTRES=%s CapWatts=n/a "+
		"CurrentWatts=0 AveWatts=0 ExtSensorsJoules=n/s ExtSensorsWatts=0 ExtSensorsTemp=n/s", n.name, alloc, n.name,
		n.name, s.formatState(),
		stamp(s.booted), stamp(n.since), stamp(n.since), tres)
	if s.reason != "" {
		text += " Reason=" + s.reason
	}
	return text
}

// RunScontrol simulates the command scontrol: see Scontrol in package fakes. The caller holds the
// lock.
func (c *Cluster) RunScontrol(args []string, stdout, stderr io.Writer) (status int) {
	if slices.Equal(args, []string{"--version"}) {
		fmt.Fprintln(stdout, "slurm-wlm 22.05.8")
		return 0
	}
	if len(args) > 0 && args[0] == "-a" { // no partition is hidden
		args = args[1:]
	}
	isConfig := slices.Equal(args, []string{"show", "config"})
	isNodes := (len(args) == 3 || len(args) == 4) && slices.Equal(args[:3], []string{"-o", "show", "node"})
	show := isConfig || isNodes
	update := len(args) >= 3 && args[0] == "update" && strings.HasPrefix(args[1], "NodeName=")
	switch {
	case !show && !update:
		fmt.Fprintf(stderr, "the fake scontrol does not support these arguments: %q\n", args)
		return 1
	case c.env.Now().Before(c.slurmDownUntil) && show:
		fmt.Fprintln(stderr, "slurm_load_node error: Unable to contact slurm controller (connect failure)")
		return 1
	case c.env.Now().Before(c.slurmDownUntil):
		fmt.Fprintln(stderr, "slurm_update error: Unable to contact slurm controller (connect failure)")
		return 1
	case update && c.slurmConfig.IsUnprivileged:
		fmt.Fprintln(stderr, deniedText)
		return 1
	case isConfig:
		c.printSlurmConfig(stdout)
		return 0
	case show && len(args) == 3:
		for _, n := range c.nodes {
			fmt.Fprintln(stdout, n.formatScontrolLine())
		}
		return 0
	case show:
		for name := range strings.SplitSeq(args[3], ",") {
			if n := c.byName[name]; n != nil {
				fmt.Fprintln(stdout, n.formatScontrolLine())
			} else {
				fmt.Fprintf(stdout, "Node %s not found\n", name)
				status = 1
			}
		}
		return status
	}
	var state, reason string
	for _, arg := range args[2:] {
		switch name, value, _ := strings.Cut(arg, "="); name {
		case "State":
			state = value
		case "Reason":
			reason = value
		}
	}
	said := ""
	for name := range strings.SplitSeq(strings.TrimPrefix(args[1], "NodeName="), ",") {
		if n := c.byName[name]; n == nil {
			said = "slurm_update error: Invalid node name specified"
		} else if text := n.applyScontrolUpdate(state, reason); text != "" {
			said = text // the other nodes are still changed
		}
	}
	if said != "" {
		fmt.Fprintln(stderr, said)
		return 1
	}
	return 0
}

// RunSqueue simulates the command squeue: see Squeue in package fakes. The caller holds the lock.
func (c *Cluster) RunSqueue(list string, stdout, stderr io.Writer) (status int) {
	if c.env.Now().Before(c.slurmDownUntil) {
		fmt.Fprintln(stderr, "slurm_load_jobs error: Unable to contact slurm controller (connect failure)")
		return 1
	}
	for name := range strings.SplitSeq(list, ",") {
		switch n := c.byName[name]; {
		case n == nil || n.slurm.job == "":
		case n.slurm.isCompleting():
			fmt.Fprintf(stdout, "%s/COMPLETING/%s\n", name, n.slurm.job)
		default:
			fmt.Fprintf(stdout, "%s/RUNNING/%s\n", name, n.slurm.job)
		}
	}
	return 0
}

// Slurm returns the client that fakes.Cluster.Slurm describes.
func (c *Cluster) Slurm() crus.WLM { return slurmClient{c} }

type slurmClient struct{ c *Cluster }

func (c slurmClient) forEachNode(
	ctx context.Context, op string, xnames []string, effect func(*computeNode) string,
) error {
	call := simenv.Call{Op: op, Writes: op == OpSlurmUpdate}
	if call.Writes {
		call.Detail = strings.Join(xnames, ",")
	}
	return c.c.env.RunCall(ctx, call, func(*simenv.Call) error {
		if c.c.env.Now().Before(c.c.slurmDownUntil) {
			return lifecycle.Unavailable.Errorf("Unable to contact slurm controller (connect failure)")
		}
		if call.Writes && c.c.slurmConfig.IsUnprivileged {
			return deniedError()
		}
		var err error
		for _, x := range xnames {
			n := c.c.byID[x]
			if n == nil && op == OpSlurmUpdate {
				err = c.c.unknownNodeError(x)
				continue
			}
			if n == nil {
				n = &computeNode{xname: x}
			}
			if said := effect(n); said != "" {
				err = lifecycle.Wrap(lifecycle.Internal.Errorf("%s", said), x)
			}
		}
		return err
	})
}

// PartitionNodes implements [crus.WLM]. All nodes are in the partition batch.
func (c slurmClient) PartitionNodes(ctx context.Context, name string) ([]string, error) {
	if err := c.forEachNode(ctx, OpSlurmRead, nil, nil); err != nil {
		return nil, err
	}
	if name != "batch" {
		return nil, lifecycle.NotFound.Errorf("no node is in the partition %q", name)
	}
	return c.c.Admin().Nodes(), nil
}

// NodeStates implements [crus.WLM].
func (c slurmClient) NodeStates(ctx context.Context, xnames []string) ([]crus.Node, error) {
	nodes := make([]crus.Node, 0, len(xnames))
	err := c.forEachNode(ctx, OpSlurmRead, xnames, func(n *computeNode) string {
		s := &n.slurm
		node := crus.Node{Name: n.xname}
		if n.name != "" {
			node = crus.Node{
				Name: n.xname, State: s.formatState(), Busy: s.job != "",
				Idle:       s.job == "" && !s.unknown && !s.rebootIssued,
				Responding: !s.unknown && !s.notResponding && !s.rebootIssued && s.power == "",
				Down:       s.down, Drained: s.drained != "", Booted: s.booted,
				Rebooting: s.rebootIssued, Asleep: s.power == poweredDown, Invalid: s.invalid,
			}
		}
		if s.isCompleting() {
			node.CompletingJobs = s.job
		}
		if reason, stamp, ok := strings.Cut(s.reason, " [root@"); ok {
			node.Reason = reason
			node.ReasonTime, _ = time.Parse(bosTimeFormat+"]", stamp)
		}
		nodes = append(nodes, node)
		return ""
	})
	return nodes, err
}

// Drain implements [crus.WLM].
func (c slurmClient) Drain(ctx context.Context, xnames []string, reason string) error {
	return c.forEachNode(ctx, OpSlurmUpdate, xnames, func(n *computeNode) string {
		return n.applyScontrolUpdate("DRAIN", reason)
	})
}

// Resume implements [crus.WLM].
func (c slurmClient) Resume(ctx context.Context, xnames []string) error {
	return c.forEachNode(ctx, OpSlurmUpdate, xnames, func(n *computeNode) string {
		if n.slurm.drained == "" && !n.slurm.down {
			return ""
		}
		return n.applyScontrolUpdate("RESUME", "")
	})
}

// Undrain implements [crus.WLM].
func (c slurmClient) Undrain(ctx context.Context, xnames []string) error {
	return c.forEachNode(ctx, OpSlurmUpdate, xnames, func(n *computeNode) string {
		return n.applyScontrolUpdate("UNDRAIN", "")
	})
}

// Fail implements [crus.WLM].
func (c slurmClient) Fail(ctx context.Context, xnames []string, reason string) error {
	return c.forEachNode(ctx, OpSlurmUpdate, xnames, func(n *computeNode) string {
		return n.applyScontrolUpdate("FAIL", reason)
	})
}

// KeepAllNodesBusy implements [memcompute.Admin].
func (a *Admin) KeepAllNodesBusy(length time.Duration) {
	a.withLockedCluster(func(all *Cluster) {
		all.jobLength = length
		for _, n := range all.nodes {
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

// KillAndRestartSlurmctld implements [memcompute.Admin].
func (a *Admin) KillAndRestartSlurmctld(away time.Duration) {
	a.withLockedCluster(func(all *Cluster) {
		now := a.c.env.Now()
		all.slurmDownUntil = now.Add(away)
		for _, n := range all.nodes {
			s := &n.slurm
			if now.Sub(s.changed) < slurmSaveDelay {
				n.setDrainState(s.previousDrain[0], s.previousDrain[1])
			}
			s.unknown = true
			s.pings++
			pings := s.pings
			a.c.env.ScheduleAfter(away+3*time.Second, func() {
				switch {
				case s.pings != pings:
				case n.up && n.fault != memcompute.NeverRegisters:
					n.registerWithSlurm()
				default: // slurmctld 22.05.8 shows BootTime=None until a node has registered again
					s.unknown, s.booted = false, time.Time{}
					n.scheduleNotResponding()
				}
			})
		}
	})
}
