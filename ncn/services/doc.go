// Package services checks the cluster's services before and after a worker is rebuilt. Before the
// rebuild, the services must be able to do without the worker:
//
//   - [NexusImages], [PullImages]: the other workers have the images of Nexus.
//   - [WaitForEtcdPods]: every etcd cluster that runs in pods is complete.
//   - [WaitForPostgres]: every Postgres cluster has a leader, and little replication lag.
//   - [MovePostgresLeaders]: no Postgres leader runs on the worker.
//   - [WaitUntilCFSIdle]: CFS is not configuring the worker.
//   - [ReadProjections]: records whether the worker projects content.
//
// After the rebuild, the services must run on the worker again:
//
//   - [RestoreProjector]: the worker projects content again, if it did before.
//   - [WaitUntilReconfigured]: CFS has configured the worker since its boot.
//   - [WaitForKeyPods]: the worker's etcd and speaker pods have started.
//
// These functions wait until their condition holds. At the deadline, the error names the missing
// parts. The functions that begin with Check test a condition once, without waiting. Package ncn
// makes these checks part of its plans.
package services
