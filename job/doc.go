// Package job admits, runs and reports work on hosts. A [Spec] describes the work. The [Service]
// records the spec in a journal as a job, which outlives the program that submitted it.
//
//	jobs := job.New(journal, ncn.Kind(site), crus.Kind(compute), maintenance.Kind(config))
//	id, err := jobs.Submit(ctx, spec) // returns at once; any process that calls Serve runs the job
//	err = jobs.Run(ctx, spec)         // or: submit the job, and run it here
//
// A [Kind] turns a Spec into a [rollout.Rollout], which runs one plan for each host. Use [Define]
// to add a custom kind. All kinds have the same [Status] and the same controls. A job has at most
// one owner: the process that is running it.
//
// [Service.Preview] returns the schedule, the steps and the consequences of a spec, and changes
// nothing.
//
// Examples: ExampleService_Serve, ExampleService_Preview and ExampleDefine.
//
// # Done, failed or deferred
//
// A host that cannot be started now, and that the job has left unchanged, is [HostDeferred]. It
// does not count as a failure, and the job continues. The job then ends in
// [lifecycle.StateDeferred], with an error of the kind [lifecycle.Deferred]. [Service.Continue]
// retries the deferred hosts, and a repeated request treats the job like a failed one. The job's
// kind decides which hosts are deferred: see [rollout.Blame].
//
// # Retries and conflicts
//
// Give each request an ID with [WithID]. A repeated call then joins the open job, continues the
// failed job, or returns the result of the finished one. Without an ID, a call after a success does
// the work again.
//
// A job that changes hosts claims them: a competing request is rejected with [lifecycle.Conflict],
// in all processes that share the journal. [Service.Submit] describes the rules.
package job
