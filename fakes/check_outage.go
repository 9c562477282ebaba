package fakes

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/etcd"
	"github.com/ncnkit/lifecycle/internal/fakemodel/cmdline"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/kube"
)

// outageTracker records which run has taken a machine down, for I17.
type outageTracker struct {
	actor   string    // the last run whose command may take the machine down
	actedAt time.Time // of that command
	downBy  string    // the run that took the machine down, until the machine works again
}

// checkNoEvictablePods checks that a run takes no machine down under evictable pods (I15).
func (c *Cluster) checkNoEvictablePods(m *Machine, run, what string) {
	records, err := c.watchedJournal.Records(context.Background(), run)
	if err != nil || len(records) == 0 || records[0].Plan == nil || !c.kube.IsKubeletRunning(m.node.Name) {
		return
	}
	var args struct {
		Force string
		Drain kube.Policy
	}
	_ = json.Unmarshal(records[0].Plan.Args, &args) // other plans permit nothing
	for _, p := range c.kube.ActivePods(m.node.Name) {
		rule, named := args.Drain.Namespaces[p.Namespace]
		if !named {
			rule = args.Drain.Default
		}
		owner := p.ControlledBy()
		stays := p.IsMirror() || p.ToleratesCordon || owner != nil && owner.Kind == "DaemonSet" ||
			rule.Action == kube.Skip
		if !stays && !p.IsFinished() && args.Force == "" {
			c.addViolation("I15", "%s %s while the pod %s runs on it", m.node.Name, what, p.Ref())
			return
		}
	}
}

// endsBoot reports whether a call is a script of package ncn that shuts the system down.
func endsBoot(call Call) bool {
	return call.Op == Exec && (call.Name == "ncn.reboot" || call.Name == "ncn.poweroff")
}

// recordRestartCommand records a command of a run after which the machine may go down.
func (m *Machine) recordRestartCommand(call Call) {
	mayRestart := call.Op == PowerSet || endsBoot(call) || (call.Op == Exec && !strings.HasPrefix(call.Name, "ncn."))
	if mayRestart && call.Writes && call.By.Run != "" {
		m.outage.actor, m.outage.actedAt = call.By.Run, m.c.clock.Now()
	}
}

// attributeOutageToRun attributes the end of a boot to the run whose command came right before it.
func (m *Machine) attributeOutageToRun() {
	if m.c.clock.EventTime().Sub(m.outage.actedAt) <= 2*m.c.layout.PowerDelay {
		m.outage.downBy = m.outage.actor
	}
}

// clearOutage records that a machine works again.
func (m *Machine) clearOutage() {
	m.checkOutageRunStillOpen()
	m.outage.downBy = ""
}

// checkOutageRunStillOpen checks that the run which took the machine down has not reported it as
// back (I17).
func (m *Machine) checkOutageRunStillOpen() {
	if m.outage.downBy == "" {
		return
	}
	s, err := journal.ReadStatus(context.Background(), m.c.watchedJournal, m.outage.downBy)
	returns := slices.ContainsFunc(s.Steps, func(s journal.StepStatus) bool { return s.ID == stepid.WaitHealthy })
	if err == nil && s.State == lifecycle.StateDone && returns {
		m.c.addViolation("I17", "run %s is done, but %s is still down", s.Run, m.node.Name)
	}
}

// checkUpBeforeUncordon checks that a run uncordons no node that is still down by that run's action
// (I17).
func (c *Cluster) checkUpBeforeUncordon(node, run string) {
	if m := c.machines[node]; m != nil && m.outage.downBy == run {
		c.addViolation("I17", "run %s uncordons %s, which is still down", run, node)
	}
}

// checkMasterMayStop checks that a run may take a master out of service.
func (c *Cluster) checkMasterMayStop(m *Machine, what string) {
	if m.node.Role != lifecycle.Master {
		return
	}
	// Only a new installation runs cloud-init, and so creates a new cluster (docs-csm,
	// Reboot_NCNs.md).
	params, _ := c.bss.KernelCommandLine(m.node.XName)
	installs := what == "is erased" || cmdline.NoWipeValue(params) != "1"
	if global, ok := c.bss.BootData(bss.Global); ok && installs &&
		global.CloudInit.MetaData["first-master-hostname"] == m.node.Name {
		c.addViolation("I1", "%s %s, which is the first master", m.node.Name, what)
	}
	var out []string
	members, votes := c.etcd.PeekMembers(), false
	for i, member := range members {
		switch {
		case member.Name == m.node.Name:
			votes, members[i].Healthy = member.Healthy, false
		case !member.Healthy:
			out = append(out, member.Name)
		}
	}
	if votes && len(members) > 1 && etcd.FaultTolerance(members) < 0 {
		c.addViolation("I1", "the master %s %s, and etcd loses its quorum: %s is out", m.node.Name, what,
			strings.Join(out, ", "))
	}
	if votes && what == "is erased" {
		c.addViolation("I1", "the master %s is erased while it is a member of etcd", m.node.Name)
	}
}
