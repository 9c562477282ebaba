// Package scheduler runs a rollout: a plan on each of many hosts, under a policy.
//
// The rollout is a run of its own in the journal. A rollout that was killed continues when it is
// run again with the same ID. [Decide] makes all decisions, as a pure function. [Control] pauses,
// resumes or cancels a rollout, and holds or skips its hosts. Programs use the scheduler through
// package job.
package scheduler
