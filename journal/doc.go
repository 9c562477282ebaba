// Package journal stores the records of maintenance runs, so that an interrupted run can be resumed
// and every change has an audit record. [Dir] stores them in a directory, for all processes of one
// machine; [Memory] stores them in memory, for tests. Both implement [Journal]. Package
// etcdjournal stores them in etcd, for several machines.
//
//	j := NewDir("/var/lib/lifecycle/journal")
//	jobs := job.New(j, ncn.Kind(site))
package journal
