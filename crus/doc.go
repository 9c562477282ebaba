// Package crus upgrades compute nodes a few at a time, while the others run jobs. A step drains its nodes in the workload
// manager, reboots them into the image of a boot template, and returns each to service once its reboot is proven.
//
//	s := crus.Session{
//		Spec: crus.Spec{StartingLabel: "to-upgrade", UpgradingLabel: "upgrading", FailedLabel: "failed",
//			UpgradeStepSize: 30, UpgradeTemplateID: "cos-2.5", WorkloadManagerType: "slurm"},
//		Groups: hsm.New(…), Boot: bos.New(…), WLM: slurm.New(…),
//	}
//	err := crus.Run(ctx, s, lifecycle.WithJournal(journal))
//
// [Run] returns when the session has ended. [Kind] and [Summarize] give the Compute Rolling Upgrade Service (CRUS): sessions
// that outlive the program that asked for them, with the original's states and messages.
//
// # What holds
//
//   - No job is ended: nodes are rebooted only when the workload manager says, right before, that they are drained and idle.
//   - At most UpgradeStepSize nodes are out of service at a time.
//   - A node is upgraded when the boot service says so and the workload manager has seen the node boot since.
//   - When a session has completed, each node of the starting group is upgraded or is in the failed group. A canceled or halted
//     session leaves the nodes alone that it had not begun.
//   - Nodes that an administrator drained are upgraded, and stay drained.
//   - The nodes are those of the starting group when the session was created; later changes of the group have no effect.
//
// A session can be canceled while jobs are waited for, and between steps; nodes that boot are waited for. To upgrade the nodes
// that failed, create a session that starts with the failed group.
//
// # Transports
//
// [Groups], [Boot] and [WLM] are small interfaces. Packages crus/hsm, crus/bos and crus/slurm implement them for the Hardware
// State Manager, the Boot Orchestration Service (version 2) and Slurm; package crus/direct boots nodes through their BMCs where there
// is no such service. Package crustest checks other implementations, and
// package fakes has them in memory.
package crus
