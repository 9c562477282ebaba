// Package rollout does the same maintenance on many hosts, by running a plan on each. A [Policy]
// limits how many hosts are out of service at once, orders them in canaries and waves, restricts
// starts to time windows, and halts the rollout when too many hosts fail.
//
//	r := &rollout.Rollout{Hosts: hosts, Policy: rollout.Policy{MaxConcurrent: 5, Canary: 1}, Plan: plan, Planner: planner}
//	err := r.Run(ctx, engine.WithJournal(journal))
//
// A host is any name with a plan: a node, a group of nodes that boot together, an action between
// two groups.
//
// The rollout is a run of its own in the journal. A rollout that was killed continues when it is
// run again with the same ID. [Control] pauses, resumes or cancels a rollout, and holds or skips
// its hosts. [Rollout.Preview] computes the schedule.
//
// Programs use this package through package job, which admits rollouts and lets them outlive a
// process.
package rollout
