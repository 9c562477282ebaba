// Package job admits, runs and reports work on hosts. A [Spec] describes the work. The [Service]
// records the spec in a journal as a job, which outlives the program that submitted it.
//
//	jobs := job.New(journal, ncn.Kind(site), crus.Kind(compute), maintenance.Kind(config))
//	id, err := jobs.Submit(ctx, spec) // returns at once; any process that calls Serve drives the job
//	err = jobs.Run(ctx, spec)         // or: submit the job, and drive it here
//
// A [Kind] turns a Spec into a [rollout.Rollout], which runs one plan for each host. Use [Define]
// to add a kind of your own. All kinds have the same [Status] and the same controls. To drive a job
// means to execute it: a job has at most one driver, which is a process.
//
// [Service.Preview] returns the schedule, the steps and the consequences of a spec, and changes
// nothing.
//
// # Done, failed or deferred
//
// A host that cannot go now, and that the job has left as it was, is [HostDeferred]. Such a host
// uses no failure budget, and the job goes on. The job then ends in [lifecycle.StateDeferred], with
// an error of the kind [lifecycle.Deferred]. [Service.Continue] tries the deferred hosts again, and
// a retry treats the job as one that has failed. The kind decides: see [rollout.Blame].
//
// # Retries
//
// Give each request an ID with [WithID]. [Service.Submit] and [Service.Run] then treat an equal,
// earlier request as follows:
//
//	the earlier job   the call has its ID   the call has no ID
//	is open           joins it              joins it (1)
//	has failed        continues it          continues it if the request erases (2); else a new job
//	is done           returns its result    a new job
//	was canceled      returns that error    a new job
//
// (1) A reboot that has begun under a live driver is a [lifecycle.Conflict]; see [JoinLate].
// (2) Unless a later job has changed one of its hosts, or the request is [Confirmed].
//
// A call that continues a job sends [lifecycle.EventRetry]. The job keeps its spec and facts, so a
// retry never renews consent. A retry ends no pause and no hold either, and returns the stored
// error of a job that has failed with [lifecycle.ErrNeedsPerson].
//
// The same ID with another spec is a Conflict, and a new ID is always a new job. The first spec of
// a job still counts as equal after [Service.Update].
//
// An ID is remembered as long as the journal has its job: forever, unless [Service.Retention] or
// [journal.Prune] removes the job. Keep jobs for longer than any caller retries.
//
// # Admission
//
// Every job claims its hosts, and any other names that its kind adds, such as groups of nodes.
//
//   - If an open job has one of the claims, the request is refused: [lifecycle.Conflict], with a
//     [lifecycle.LockedError] that names the job. A host with an open run is refused in the same
//     way.
//   - The claim on a host ends when the job has finished with the host, or holds it. A canceled job
//     keeps only the hosts that it has begun.
//   - The claims of a scheduled job begin at its start time. Submit refuses such a job only if a
//     competing job has the same start. If another job has one of the claims at the start time, the
//     scheduled job halts.
//   - A read-only job claims nothing, and is always admitted.
//
// These rules apply to [Service.Submit] and to controls that claim hosts again, across all
// processes that share the journal. The driver checks the rules once more right before the first
// change, when its own record is durable. So two competing jobs never both proceed.
package job
