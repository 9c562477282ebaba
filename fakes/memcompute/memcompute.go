// Package memcompute controls the compute nodes of a fakes.Cluster. Tests get an [Admin] from
// fakes.Cluster.Compute.
//
// The nodes are diskless, run jobs under Slurm, are booted by the boot orchestration service (BOS),
// and are in groups of the hardware state manager (HSM). A job killed by a reboot violates the
// invariant I8. A job uses a whole node, and there is no queue. BOS templates select nodes only by
// group.
package memcompute

import (
	"time"

	"github.com/ncnkit/lifecycle/power"
)

// Admin controls the compute nodes of a cluster: it performs administrator actions and injects
// faults. The methods are safe for concurrent use.
//
// Only package fakes implements Admin, and later versions may add methods.
type Admin interface {
	// Nodes returns the xnames of all compute nodes.
	Nodes() (xnames []string)

	// LastBootedImage returns the template of the node's last boot.
	LastBootedImage(xname string) (image string)

	// BootCount returns how many times the node was booted.
	BootCount(xname string) (boots int)

	// SetBootFault sets a fault for a node's subsequent boots: [NeverBoots], [NotConfigured],
	// [NeverRegisters], [LowMemory] or [IgnoresReboot]. An empty fault repairs the node.
	SetBootFault(xname, how string)

	// SetBootTime sets how long a node takes from the boot script until the node is up. Default:
	// fakes.Layout.Boot.
	SetBootTime(xname string, d time.Duration)

	// DisableInHSM marks the node as disabled in HSM, so that BOS leaves it out.
	DisableInHSM(xname string)

	// PowerOff turns a node off, even during a job. Slurm shows the job until it sets the node
	// down.
	PowerOff(xname string)

	// CreateGroup creates a group in HSM, or replaces its members.
	CreateGroup(label string, xnames ...string)

	// GroupMembers returns the members of a group, sorted.
	GroupMembers(label string) (xnames []string)

	// CreateBOSTemplate creates a session template in BOS for the nodes of these groups.
	CreateBOSTemplate(name string, groups ...string)

	// MarkTemplateInvalid makes BOS report a template as invalid with the message why, and refuse
	// sessions with it.
	MarkTemplateInvalid(name, why string)

	// StallBOS stops the BOS operators for a time: new sessions stay pending.
	StallBOS(d time.Duration)

	// KilledJobs returns the IDs of the jobs that a reboot has killed.
	KilledJobs() (jobs []string)

	// PeakDrainedNodes returns the maximum number of nodes that were drained for upgrades at the
	// same time.
	PeakDrainedNodes() (most int)

	// BMC returns the address of a compute node's BMC, for sites that boot compute nodes without
	// BOS.
	BMC(xname string) power.BMC

	// Power returns the BMCs of the compute nodes. After power-on, a node fetches its boot script,
	// and boots the kernel in its BSS entry.
	Power() power.Controller

	// KeepAllNodesBusy keeps all available nodes busy with jobs of that length, one after the
	// other. A length of 0 starts no more jobs.
	KeepAllNodesBusy(length time.Duration)

	// RunJobs starts jobs of these lengths on a free node, one after the other, as long as the node
	// is available.
	RunJobs(xname string, lengths ...time.Duration)

	// HangJob leaves a job in the state COMPLETING on a free node, until the node is set down
	// ("Jobs and nodes are stuck in COMPLETING state" in Slurm's troubleshooting guide).
	HangJob(xname, id string)

	// SetDownInSlurm sets an idle node down on behalf of an administrator.
	SetDownInSlurm(xname, reason string)

	// Drain drains a node on behalf of an administrator.
	Drain(xname, reason string)

	// SlurmState returns the node's state and reason in `scontrol show node`.
	SlurmState(xname string) (state, reason string)

	// Suspend turns a node off as Slurm's power saving does after SuspendTime, even if the node is
	// drained, or is being booted by others. Like Slurm, Suspend skips a node that has a job, or
	// that Slurm is booting (_do_power_work in src/slurmctld/power_save.c). No job wakes the node.
	Suspend(xname string)
}

// Faults for [Admin.SetBootFault].
const (
	NeverBoots     = "never boots"
	NotConfigured  = "is not configured"  // the node boots, but BOS reports a failure
	NeverRegisters = "never registers"    // the node boots, but does not register with Slurm
	LowMemory      = "has low memory"     // the node registers with Slurm as INVALID_REG
	IgnoresReboot  = "ignores the reboot" // BOS reports success, but the node did not reboot
)
