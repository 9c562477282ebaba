// Package slurm implements crus.WLM: it drains Slurm nodes and returns them to service. The client
// runs scontrol, locally or on another machine, with one call for a whole list of nodes.
//
//	wlm := slurm.New(slurm.Config{Names: groups})                         // scontrol on this machine, nodes called nid000001
//	wlm := slurm.New(slurm.Config{Runner: site.Exec, Node: uan, Names: groups}) // scontrol on the node uan
//
// Slurm 22.05 or later is required, and no newer options are used. The user who runs scontrol and
// squeue must be a Slurm administrator.
//
// # How node state is read
//
// A node's boot time is its BootTime, not its SlurmdStartTime, which also changes when only the
// daemon restarts. Slurm computes BootTime from the node's uptime, so it varies by a second or two
// between registrations and is briefly unknown after the node is resumed.
//
// A node with a suspended job is reported as IDLE, so the client checks every idle node with
// squeue. The same call lists the jobs on COMPLETING nodes.
//
// If slurmctld is killed, a job that ends while it is down can remain "running", and an upgrade
// waits for that job. `scontrol reconfigure` ends such jobs in Slurm 22.05, but not in 26.05.
package slurm
