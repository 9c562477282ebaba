package fakes

import (
	"io"

	"github.com/ncnkit/lifecycle/crus"
	"github.com/ncnkit/lifecycle/fakes/memcompute"
	"github.com/ncnkit/lifecycle/internal/fakemodel/computemodel"
)

// Operations on the boot orchestration service. Call.Host is empty, because each operation is for
// many nodes.
const (
	BOSRead   Op = computemodel.OpBOSRead
	BOSStart  Op = computemodel.OpBOSStart
	BOSChange Op = computemodel.OpBOSChange // deletes a session, or disables a component
)

// Operations on Slurm. Call.Host is empty, because each operation is for many nodes.
const (
	SlurmRead   Op = computemodel.OpSlurmRead
	SlurmUpdate Op = computemodel.OpSlurmUpdate
)

// Operations on the groups of the hardware state manager. Call.Name is the label.
const (
	GroupRead   Op = computemodel.OpGroupRead
	GroupChange Op = computemodel.OpGroupChange
)

// The names of the commands that run scontrol, by package crus/slurm.
const (
	scontrolShow   = "slurm.show"
	scontrolUpdate = "slurm.update"
	squeueJobs     = "slurm.jobs"
)

// Compute returns a handle for controlling the cluster's compute nodes: see [Layout].Compute.
func (c *Cluster) Compute() memcompute.Admin { return c.compute.Admin() }

// ComputeAdmin is like [Cluster.Compute], but also has the internal methods.
func (c clusterInternals) ComputeAdmin() *computemodel.Admin { return c.compute.Admin() }

// ComputeStore returns the records of BOS and the groups of HSM, for HTTP servers.
func (c clusterInternals) ComputeStore() computemodel.Store { return c.compute.Store() }

// BOS returns the cluster's boot orchestration service, which is safe for concurrent use. A reboot
// takes as long as [Layout] specifies, plus up to a minute until BOS notices that it has finished.
func (c *Cluster) BOS() crus.Boot { return c.compute.BOS() }

// Slurm returns the cluster's workload manager, which is safe for concurrent use.
//
// The fake reproduces the observed behavior of Slurm 22.05.8 with its defaults: a node is down
// after a reboot, and keeps its drain; a resumed node does not respond for a moment; an update of
// several nodes changes those that can be changed; a killed slurmctld loses the most recent
// changes.
func (c *Cluster) Slurm() crus.WLM { return c.compute.Slurm() }

// Groups returns the groups in HSM, which are safe for concurrent use. Like the real service, HSM
// changes one node at a time, so an error may leave some of several nodes changed.
func (c *Cluster) Groups() crus.Groups { return c.compute.Groups() }

// Scontrol simulates the command scontrol, version 22.05: `--version`, `show config`,
// `-a -o show node [LIST]` and `update NodeName=LIST State=… Reason=…`, where LIST has names
// separated by commas. SSH servers use Scontrol.
func (m machineInternals) Scontrol(args []string, stdout, stderr io.Writer) (status int) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	return m.cluster.compute.RunScontrol(args, stdout, stderr)
}

// Squeue simulates `squeue --format=%N/%T/%i --nodelist=LIST` for jobs in any state. SSH servers
// use Squeue.
func (m machineInternals) Squeue(list string, stdout, stderr io.Writer) (status int) {
	m.cluster.mu.Lock()
	defer m.cluster.mu.Unlock()
	m.cluster.clock.RunDueTimers()
	return m.cluster.compute.RunSqueue(list, stdout, stderr)
}

// initCompute creates the compute nodes.
func (c *Cluster) initCompute() {
	l := c.layout
	cfg := computemodel.Config{Nodes: l.Compute, POST: l.POST, Boot: l.Boot, PowerDelay: l.PowerDelay, BSS: c.bss}
	c.compute = computemodel.New(c.newModelEnv(), cfg)
}
