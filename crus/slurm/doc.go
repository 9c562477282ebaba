// Package slurm implements crus.WLM: it drains Slurm nodes and returns them to service. The client
// runs scontrol, on this machine or on another, with one call for a whole list of nodes.
//
//	wlm := slurm.New(slurm.Config{Names: groups})                         // scontrol on this machine, nodes called nid000001
//	wlm := slurm.New(slurm.Config{Runner: site.Exec, Node: uan, Names: groups}) // scontrol on the node uan
//
// Versions before 22.05 are refused; newer options are not used. The user who runs scontrol and
// squeue must be Slurm's administrator.
//
// # How it reads nodes
//
// A node's start is its BootTime and not its SlurmdStartTime, which moves also when only the daemon
// is restarted. Slurm computes BootTime from the node's uptime, so that it differs by a second or
// two from one registration to the next, and is unknown for a moment after a node was resumed.
//
// A node with a suspended job has the state IDLE, so the client asks squeue about every idle node.
// The same call names the jobs of the nodes that are COMPLETING.
//
// After a slurmctld was killed, a job that ended meanwhile can stay "running", and an upgrade waits
// for it. `scontrol reconfigure` ends such jobs in Slurm 22.05, but not in 26.05.
package slurm
