// Package lifecycle takes the nodes of a cluster through maintenance: back up, drain, wipe, reboot,
// restore. The operations are in package ncn; begin there. This package has the types that all
// packages share.
//
//	site := fakes.New(fakes.Layout{Workers: 2, Fast: true}).Site() // a cluster in memory
//	err := ncn.Reboot(ctx, site.Host("ncn-w001"))
//	fmt.Println(lifecycle.StateOf(err)) // done
//
// Example_reboot is a whole program; see also ExampleError and ExampleStep. Each package has its
// Examples on pkg.go.dev, and in its files example*_test.go. docs/embedding.md connects to a real
// cluster.
//
// # Packages
//
//	ncn          reboots, rebuilds and upgrades masters, workers and storage nodes
//	crus         upgrades compute nodes under Slurm
//	maintenance  runs OpenStack Fenix's maintenance sessions
//	bootsrv      serves files to booting nodes
//	job          previews, runs and controls requests
//	journal      stores their progress
//	fakes        simulates a cluster for your tests
//
// Packages power, kube, etcd, bss and backup each handle one system, and also work alone.
// docs/architecture.md lists all packages and terms.
//
// # Types
//
//   - An [Error] has a [Kind], by which programs decide.
//   - A [Node] is a machine of an [Inventory], with a [Role]. A [Runner] runs a [Command] on it.
//   - A [Secret] never prints itself. [Credentials] looks secrets up by name.
//   - A [Step] is one change or check. A [Plan] lists the steps for one target, usually a node.
//   - A run is one execution of a plan, and ends in a [State]. Its owner is the process that
//     executes it. A target has at most one owner.
//   - A job has a run for each host, and reports each [Event] to an [Observer].
//
// # Guarantees
//
//   - The journal records a step's intent before the change, and its result afterwards.
//   - After a lost response, the run checks whether the effect happened, and never repeats it
//     blindly.
//   - Finally steps undo temporary changes, however the run ends.
//   - The cluster is the source of truth. The journal stores only intents, results, blockers, and
//     facts that can no longer be read from the cluster.
//
// # Compatibility
//
// Before v1, a minor release may break the API, and CHANGELOG.md says how. Two kinds of change are
// to be expected.
//
// First, the interfaces to external systems may gain methods:
//
//   - [Runner], journal.Journal, backup.Store, power.Controller, etcd.Cluster and bss.API
//   - kube.API and its subsets: Nodes, Pods, Objects, ObjectWriter and DryRunner
//   - ncn.Installer, ncn.BootService and ncn.Tester
//   - csm.Configuration, csm.Hardware, csm.Images and csm.Projection
//   - crus.WLM, crus.Boot and crus.Groups
//
// If you implement one of them, embed an implementation from this module, or expect to add a method
// when you upgrade. Run its conformance suite, such as journaltest.Run, in your tests; the packages
// whose names end in "test" have the suites.
//
// The interfaces of the fakes and the suites may grow too. Use the
// values that this module provides, and pass a [testing.TB] as a TB. All other interfaces are
// fixed, such as [Inventory], [Credentials], job.Spec, ncn.Work and those of package bootsrv.
//
// Second, the API for custom job kinds is unstable, and may change or be removed: job.Define,
// job.Definition, ncn.Definition, rollout.Rollout, [Plan], [Planner], [Reservation], and the names
// that only they use. For custom work on nodes, prefer ncn.Action.
package lifecycle
