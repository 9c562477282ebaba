package computemodel

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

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

	const format = "NodeName=%s Arch=x86_64 CoresPerSocket=2  CPUAlloc=%d CPUEfctv=2 CPUTot=2 CPULoad=0.01 " +
		"AvailableFeatures=(null) ActiveFeatures=(null) Gres=(null) NodeAddr=%s NodeHostName=%s Version=22.05.8 " +
		"OS=Linux 5.14.21-150400.24.46_12.0.72-cray_shasta_c #1 SMP " +
		"RealMemory=1000 AllocMem=0 FreeMem=900 Sockets=1 Boards=1 State=%s ThreadsPerCore=1 TmpDisk=0 Weight=1 " +
		"Owner=N/A MCS_label=N/A Partitions=batch  BootTime=%s SlurmdStartTime=%s LastBusyTime=%s " +
		"CfgTRES=cpu=2,mem=1000M,billing=2 AllocTRES=%s CapWatts=n/a " +
		"CurrentWatts=0 AveWatts=0 ExtSensorsJoules=n/s ExtSensorsWatts=0 ExtSensorsTemp=n/s"
	text := fmt.Sprintf(format, n.name, alloc, n.name, n.name, s.formatState(),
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
	isNodes := len(args) >= 3 && len(args) <= 4 && slices.Equal(args[:3], []string{"-o", "show", "node"})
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
		return c.showNodes(args[3], stdout)
	default:
		return c.updateNodes(strings.TrimPrefix(args[1], "NodeName="), args[2:], stderr)
	}
}

// showNodes simulates `scontrol -o show node` for a comma-separated list of names.
func (c *Cluster) showNodes(list string, stdout io.Writer) (status int) {
	for name := range strings.SplitSeq(list, ",") {
		if n := c.byName[name]; n != nil {
			fmt.Fprintln(stdout, n.formatScontrolLine())
		} else {
			fmt.Fprintf(stdout, "Node %s not found\n", name)
			status = 1
		}
	}
	return status
}

// updateNodes simulates `scontrol update` for a comma-separated list of names.
func (c *Cluster) updateNodes(list string, args []string, stderr io.Writer) (status int) {
	var state, reason string
	for _, arg := range args {
		switch name, value, _ := strings.Cut(arg, "="); name {
		case "State":
			state = value
		case "Reason":
			reason = value
		}
	}

	failure := ""
	for name := range strings.SplitSeq(list, ",") {
		if n := c.byName[name]; n == nil {
			failure = "slurm_update error: Invalid node name specified"
		} else if text := n.applyScontrolUpdate(state, reason); text != "" {
			failure = text // the other nodes are still changed
		}
	}

	if failure != "" {
		fmt.Fprintln(stderr, failure)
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
