// Package journal stores the records of maintenance runs, so that an interrupted run can be resumed
// and every change has an audit record. [Dir] stores them in a directory, for all processes of one
// machine; [Memory] stores them in memory, for tests. Both implement [lifecycle.Journal]. Package
// etcdjournal stores them in etcd, for several machines.
//
//	j := journal.NewDir("/var/lib/lifecycle/journal")
//	err := lifecycle.Run(ctx, plan, lifecycle.WithJournal(j))
package journal
