// Package computemodel simulates the diskless compute nodes of a fakes.Cluster, with their BMCs,
// Slurm, the boot orchestration service (BOS) and the groups of the hardware state manager (HSM).
// Tests use an [Admin], and HTTP servers a [Store]. Package memcompute describes the limits.
package computemodel
