// Package memcompute simulates the diskless compute nodes of a fakes.Cluster, with their BMCs,
// Slurm, the boot orchestration service (BOS) and the groups of the hardware state manager (HSM).
// Tests get an [Admin] from fakes.Cluster.Compute, and HTTP servers get a [Store] from
// fakes.Cluster.ComputeStore. The documentation of package fakes describes the limits.
package memcompute
