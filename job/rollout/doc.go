// Package rollout describes the same maintenance on many hosts. A [Policy] limits how many hosts
// are out of service at once, orders them in canaries and waves, restricts starts to time windows,
// and halts the job when too many hosts fail.
//
//	spec := ncn.Spec{Op: ncn.OpReboot, Hosts: hosts, Policy: rollout.Policy{MaxConcurrent: 5, Canary: 1}}
//
// A custom job kind returns a [Rollout], which has a plan for each host. A host is any name that
// has a plan: a node, a group of nodes that boot together, or an action between two groups. Package
// job runs rollouts.
package rollout
