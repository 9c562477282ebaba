// Package crus performs rolling upgrades of compute nodes while the rest of the cluster keeps
// running jobs. A session drains nodes in the workload manager, reboots them into the image of a
// boot template, and returns each node to service once its boot is verified.
//
//	err := crus.Run(ctx, crus.Session{
//		Spec: crus.Spec{Partition: "batch", UpgradeTemplateID: "rocky-9.6", UpgradeStepSize: 30,
//			Order: crus.OrderAsFree},
//		WLM: slurm.New(…), Boot: direct.New(…), Journal: j,
//	})
//
// [Run] returns when the session has ended. For sessions that must outlive the program that
// requested them, register [Kind] with a [job.Service].
//
// See ExampleRun, ExampleKind and ExampleSelection, and the guide in docs/guides/slurm.md.
//
// # Safety
//
// A reboot is requested only when the workload manager has just reported the node as drained and
// idle. A node that fails after it was changed stays out of service. The session halts when
// MaxFailed nodes have failed. [Run] lists all guarantees and their limits, and [Kind] describes
// crash recovery, pausing and canceling.
//
// # Clients
//
// [Groups], [Boot] and [WLM] are small interfaces. Packages crus/hsm, crus/bos and crus/slurm
// implement them for the Hardware State Manager, the Boot Orchestration Service (version 2) and
// Slurm. Package crus/direct boots nodes with site commands or through their BMCs. Package crustest
// has conformance tests for other implementations, and package fakes has in-memory ones.
package crus
