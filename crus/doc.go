// Package crus upgrades compute nodes while the others run jobs. A session drains nodes in the
// workload manager, reboots them into the image of a boot template, and returns each to service
// once its boot is verified.
//
//	err := crus.Run(ctx, crus.Session{
//		Spec: crus.Spec{Partition: "batch", UpgradeTemplateID: "rocky-9.6", UpgradeStepSize: 30,
//			Order: crus.AsFree, WorkloadManagerType: "slurm"},
//		WLM: slurm.New(…), Boot: direct.New(…), Journal: j,
//	})
//
// [Run] returns when the session has ended. For sessions that outlive the program that asked for
// them, register [Kind] with a [job.Service].
//
// Examples: ExampleRun, ExampleKind and ExampleSelection. docs/slurm.md is the guide.
//
// # Safety
//
// A reboot is requested only when the workload manager has just shown the node as drained, and
// without a job. A node that fails after it was changed stays out of service. The session halts
// when MaxFailed nodes have failed. [Run] lists all guarantees and their limits. [Kind] describes
// crashes, pausing and canceling.
//
// # Clients
//
// [Groups], [Boot] and [WLM] are small interfaces. Packages crus/hsm, crus/bos and crus/slurm
// implement them for the Hardware State Manager, the Boot Orchestration Service (version 2) and
// Slurm. Package crus/direct boots nodes by a site's commands or through their BMCs. Package
// crustest checks other implementations, and package fakes has them in memory.
package crus
