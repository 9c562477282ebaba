package computemodel

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
)

func (c *Cluster) resumeTimeout() time.Duration {
	return cmp.Or(c.slurmConfig.ResumeTimeout, time.Minute)
}

// ConfigureSlurm implements [memcompute.Admin].
func (a *Admin) ConfigureSlurm(cfg memcompute.SlurmConfig) {
	a.withLockedCluster(func(all *Cluster) { all.slurmConfig = cfg })
}

// printSlurmConfig prints the lines of `scontrol show config` that the fake has settings for.
func (c *Cluster) printSlurmConfig(stdout io.Writer) {
	program := "(null)"
	if c.slurmConfig.HasRebootProgram {
		program = "/sbin/reboot"
	}
	fmt.Fprintf(stdout, "RebootProgram           = %s\n", program)
	fmt.Fprintf(stdout, "ResumeTimeout           = %.0f sec\n", c.resumeTimeout().Seconds())
	fmt.Fprintln(stdout, "ReturnToService         = 0")
}

// Settings implements [crus.WLM].
func (c slurmClient) Settings(ctx context.Context) (s crus.WLMSettings, err error) {
	err = c.forEachNode(ctx, OpSlurmRead, nil, nil)
	c.c.Admin().withLockedCluster(func(all *Cluster) {
		cfg := all.slurmConfig
		s = crus.WLMSettings{
			MayChangeNodes: !cfg.IsUnprivileged, CanReboot: cfg.HasRebootProgram, RebootTimeout: all.resumeTimeout(),
		}
	})
	return s, err
}

// Wake implements [crus.WLM].
func (c slurmClient) Wake(ctx context.Context, xnames []string) error {
	return c.forEachNode(ctx, OpSlurmUpdate, xnames, func(n *computeNode) string {
		return n.applyScontrolUpdate("POWER_UP", "")
	})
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
		s.power, s.notResponding = poweredDown, false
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
	s.power, s.notResponding = poweringUp, true
	n.setDrainState(s.drained, "")
	if !n.booting {
		n.powerOn()
	}
	life := n.life
	n.c.env.ScheduleAfter(n.c.resumeTimeout(), func() {
		if n.life == life && s.power == poweringUp {
			s.power, s.down = poweredDown, true
			n.setDrainState(strings.TrimPrefix(s.drained, "DRAIN"), n.c.reasonWithUserAndTime("ResumeTimeout reached"))
		}
	})
}

// ScontrolReboot implements [memcompute.Admin].
func (a *Admin) ScontrolReboot(ctx context.Context, xname, _ string) error {
	return slurmClient{a.c}.forEachNode(ctx, OpSlurmUpdate, []string{xname}, func(n *computeNode) string {
		s := &n.slurm
		switch {
		case !n.c.slurmConfig.HasRebootProgram:
			return "scontrol: error: RebootProgram isn't defined"
		case s.job != "":
			return "the fake scontrol reboots only idle nodes"
		case s.power != "" || s.rebootIssued:
			return ""
		}
		s.down, s.rebootIssued = true, true
		n.appendRebootNote("reboot issued")
		if n.up && n.fault != memcompute.IgnoresReboot {
			n.shutDownAndKillJob()
			n.powerOn()
		}
		life := n.life
		n.c.env.ScheduleAfter(n.c.resumeTimeout(), func() {
			if n.life == life && s.rebootIssued {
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
	n.setDrainState(n.slurm.drained, n.c.reasonWithUserAndTime(note))
}

// deniedText is scontrol's response to a change by an ordinary user, for any node
// (_slurm_rpc_update_node in src/slurmctld/proc_req.c).
const deniedText = "slurm_update error: Invalid user id"

func deniedError() error {
	return lifecycle.Denied.Errorf("%s", deniedText)
}
