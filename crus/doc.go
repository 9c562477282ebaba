// Package crus upgrades compute nodes while the others run jobs. A session drains nodes in the
// workload manager, reboots them into the image of a boot template, and returns each to service
// once its boot is proven.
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
// # What holds
//
//   - A reboot is requested only when the workload manager says, right before, that the node is
//     drained and has no job. If somebody resumes the node afterwards, the session drains it again,
//     withdraws the reboot if a job has begun, and reports that. A boot service can be faster than
//     the withdrawal: see docs/slurm.md.
//   - At most UpgradeStepSize nodes boot at a time. See [Order] for the nodes that drain.
//   - A node is upgraded when the boot service says so, the node has registered with a new boot
//     time, [Session.Image] and [Session.Health] agree, and the node takes jobs. A drain that
//     somebody sets after the boot is a failure.
//   - The session halts when MaxFailed nodes have failed. Nodes that boot then go on.
//   - A node that fails after it was touched stays out of service, and its reboot is withdrawn. Any
//     other node that is not upgraded returns to its earlier state.
//   - A node that is dead before its turn is deferred. So is a sleeping node, unless the boot
//     service can turn it on. A node that runs the image already is skipped. These nodes use
//     neither a boot slot nor the failure budget. See [Selection].
//   - A node that runs the image, but fails [Session.Health] when it is selected, is upgraded
//     again, whoever has drained or resumed the node.
//   - A session succeeds only if no node has failed or is deferred.
//   - A node that was drained or down, and answers, is upgraded last. It stays drained with its
//     reason, unless the reason is exactly that of a failed upgrade. Its state at its turn counts.
//   - A node that another session has drained fails, and is not touched.
//   - An outage of a service of up to an hour fails no node, and counts towards no timeout.
//   - The nodes are those that were selected when the session was created.
//
// # The record of a node
//
// Each node is a host of the job, and has a run of its own. The results of its steps are durable:
// record (state and reason before the drain), drain (the same at its turn, and the last boot time),
// reboot (requested), boot (proven), verify, resume, cleanup. Another process continues from there
// after a crash. The record says whose drain a node has. Slurm's reason counts only when somebody
// has given a new one, because Slurm itself drops and replaces reasons.
//
// Pause and cancel take effect until a node's reboot begins: a node that drains returns to service,
// and a node that boots is finished. [job.Service.Continue] tries the failed and deferred nodes of
// a halted or deferred session again. After a session that is done, create a new one for them.
//
// # Transports
//
// [Groups], [Boot] and [WLM] are small interfaces. Packages crus/hsm, crus/bos and crus/slurm
// implement them for the Hardware State Manager, the Boot Orchestration Service (version 2) and
// Slurm. Package crus/direct boots nodes by a site's commands or through their BMCs. Package
// crustest checks other implementations, and package fakes has them in memory.
package crus
