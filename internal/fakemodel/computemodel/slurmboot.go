package computemodel

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
)

func (c *Cluster) resumeTimeout() time.Duration {
	return cmp.Or(c.slurmConfig.ResumeTimeout, time.Minute)
}

// SlurmConfig holds Slurm settings. The zero SlurmConfig has Slurm's defaults, and a user who is
// its administrator.
type SlurmConfig struct {
	HasRebootProgram bool
	ResumeTimeout    time.Duration // default: 60 s
	IsUnprivileged   bool          // the user of scontrol may not change nodes
	// ReplacesReason makes an invalid registration replace the reason of a drained node, as Slurm
	// 24.11 does. Slurm 22.05 only logs the cause (validate_node_specs in node_mgr.c).
	ReplacesReason bool
}

// ConfigureSlurm replaces the Slurm settings.
func (a *Admin) ConfigureSlurm(cfg SlurmConfig) {
	a.withLockedCluster(func(c *Cluster) { c.slurmConfig = cfg })
}

// Suspend implements [memcompute.Admin].
func (a *Admin) Suspend(xname string) {
	a.withNode(xname, func(n *computeNode) {
		s := &n.slurm
		if s.job != "" || s.power != "" || s.rebootIssued {
			return
		}

		n.booting = false
		n.shutDownAndKillJob()
		s.power = poweredDown
		s.notResponding = false
		s.pings++ // slurmctld does not ping the node
	})
}

// The flags of Slurm's power saving.
const (
	poweredDown = "POWERED_DOWN"
	poweringUp  = "POWERING_UP"
)

// powerUpBySlurm runs the ResumeProgram. Slurm drops the reason at once, and the drain at
// ResumeTimeout (_do_power_work in src/slurmctld/power_save.c).
func (n *computeNode) powerUpBySlurm() {
	s := &n.slurm
	if s.power != poweredDown {
		return
	}

	s.power = poweringUp
	s.notResponding = true
	n.setDrainState(s.drained, "")
	if !n.booting {
		n.powerOn()
	}

	generation := n.generation
	n.cluster.env.ScheduleAfter(n.cluster.resumeTimeout(), func() {
		if n.generation == generation && s.power == poweringUp {
			s.power = poweredDown
			s.down = true
			reason := n.cluster.reasonWithUserAndTime("ResumeTimeout reached")
			n.setDrainState(strings.TrimPrefix(s.drained, "DRAIN"), reason)
		}
	})
}

// ScontrolReboot simulates `scontrol reboot NODE` for an idle node, and has the type of
// direct.Config.Command. The image is ignored. Without a RebootProgram the command fails. Slurm
// skips a sleeping node without an error (_slurm_rpc_reboot_nodes in src/slurmctld/proc_req.c),
// and clears the drain of a node that has not returned by ResumeTimeout (check_reboot_nodes in
// node_mgr.c).
func (a *Admin) ScontrolReboot(ctx context.Context, xname, _ string) error {
	return slurmClient{a.cluster}.forEachNode(ctx, OpSlurmUpdate, []string{xname}, func(n *computeNode) string {
		s := &n.slurm
		switch {
		case !n.cluster.slurmConfig.HasRebootProgram:
			return "scontrol: error: RebootProgram isn't defined"
		case s.job != "":
			return "the fake scontrol reboots only idle nodes"
		case s.power != "" || s.rebootIssued:
			return ""
		}

		s.down = true
		s.rebootIssued = true
		n.appendRebootNote("reboot issued")
		if n.up && n.fault != memcompute.IgnoresReboot {
			n.shutDownAndKillJob()
			n.powerOn()
		}

		generation := n.generation
		n.cluster.env.ScheduleAfter(n.cluster.resumeTimeout(), func() {
			if n.generation == generation && s.rebootIssued {
				s.rebootIssued = false
				n.appendRebootNote("reboot timed out")
				n.setDrainState(strings.TrimPrefix(s.drained, "DRAIN"), s.reason)
			}
		})
		return ""
	})
}

// appendRebootNote adds a note to the reason, or replaces a reason that has the note already
// (set_node_reboot_reason in src/slurmctld/node_mgr.c).
func (n *computeNode) appendRebootNote(note string) {
	if reason, _, _ := strings.Cut(n.slurm.reason, " [root@"); reason != "" && !strings.Contains(reason, note) {
		note = reason + " : " + note
	}
	n.setDrainState(n.slurm.drained, n.cluster.reasonWithUserAndTime(note))
}

// deniedText is scontrol's response to a change by an ordinary user, for any node
// (_slurm_rpc_update_node in src/slurmctld/proc_req.c).
const deniedText = "slurm_update error: Invalid user id"

func deniedError() error {
	return lifecycle.Denied.Errorf("%s", deniedText)
}
