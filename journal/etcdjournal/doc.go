// Package etcdjournal keeps a [journal.Journal] in etcd, so that several controllers share their
// jobs, and take over from one that dies. See docs/guides/server.md for how to operate
// it.
//
//	j := etcdjournal.New(etcdjournal.Config{Endpoints: endpoints, Credentials: secrets})
//	defer j.Close()
//	site.Journal = j
//	err := job.New(j, ncn.Kind(site)).Serve(ctx)
//
// The etcd cluster must not run on the managed nodes. Package ncn refuses to take one of its
// members down: see [Journal.Members].
//
// # Keys
//
// All keys begin with [Config.Prefix]. Values are JSON, or gzip of JSON above 64 KiB.
//
//	run/<run>/record/<rev>      a record
//	run/<run>/request/<nonce>   a request; etcd's create revision gives the order
//	run/<run>/head              the run's summary, written when the run opens or ends
//	by-target/<target>/<run>    a copy of head
//	by-kind/<kind>/<order>      a copy of head, for the kind, each prefix of it, and ""
//	live/open/<run>             the summary of an open run, written with each record
//	live/target/<target>        the owner's nonce, on the etcd lease of its process
//	live/run/<run>              the same nonce
//	target/<target>             the last run, owner and epoch; never removed
//	hostkey/<node>              SSH host keys, one per line, not as JSON
//
// # Fencing
//
// Each Append is one transaction, which requires that live/target/<target> still has the owner's
// nonce. As a result, a controller that was paused or cut off, and has lost its etcd lease, cannot
// write. Writes are safe to retry: the journal recognizes its own write after a lost response.
//
// # Errors
//
// Temporary failures are retried for [Config.Timeout], and are then [lifecycle.Unavailable] with a
// [journal.OutageError]. An Append or Signal that may have been applied is [lifecycle.Unknown].
// After such an Append, the lease only permits Release. An exceeded quota is
// [lifecycle.Unavailable] too, and is not retried. A record that is too large for etcd is
// [lifecycle.Invalid].
//
// Find reads only summaries, so only Records notices a record that was changed by hand.
package etcdjournal
