// Package job admits, runs and shows requests for work on hosts. A request is data, a [Spec]. The
// [Service] records it in a journal as a job, which outlives the program that submitted it.
//
//	jobs := job.New(journal, ncn.Kind(site), crus.Kind(compute), maintenance.Kind(config))
//	id, err := jobs.Submit(ctx, spec) // returns at once; any process that calls Serve drives the job
//	err = jobs.Run(ctx, spec)         // or: submit the job, and drive it here
//
// A [Kind] turns a Spec into a [rollout.Rollout], which runs one plan for each host. [Define] makes
// a kind of your own. All kinds have the same [Status] and the same controls.
//
// # Admission
//
// Every job has claims: its hosts, and other names that its kind adds, such as groups of nodes.
//
//   - A spec that equals the spec of an open job joins that job. A client can safely repeat a request.
//   - A claim that an open job has too is refused: [lifecycle.Conflict], with a [lifecycle.LockedError]
//     that names the job. A host with an open run is refused in the same way.
//   - The claim on a host ends when the job has finished with that host, or holds it back. A canceled
//     job keeps only the hosts that it has begun.
//   - A job with a start time claims from that time on. Submit refuses it only for a rival with the
//     same start. If a rival has one of its claims when that time comes, the job halts.
//   - A job that only reads claims nothing, and is always admitted.
//
// The rule applies to [Service.Submit], to controls that take hosts up again, and to single runs
// ([RunPlan]), in all processes that share the journal. The driver applies the rule once more right
// before the first change, when its own record is durable. So two rivals never both go ahead.
package job
