// Package journal stores the records of maintenance runs, so that an interrupted run can be resumed
// and every change has an audit record. [Dir] stores them in a directory, for all processes of one
// machine; [Memory] stores them in memory, for tests. Package etcdjournal stores them in etcd, for
// several machines. Most programs only choose one of them:
//
//	j := journal.NewDir("/var/lib/lifecycle/journal")
//	jobs := job.New(j, ncn.Kind(site))
//
// To read a run, call [ReadStatus]. To use another store, implement [Journal], with the help of
// [Query] and [SummaryOf], and test it with package journaltest.
//
// ExampleNewDir is a complete program.
package journal
