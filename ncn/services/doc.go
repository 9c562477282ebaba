// Package services checks the cluster's services before and after a worker is rebuilt. Before the rebuild, the services must be
// able to do without the worker; afterwards, they must run on it again.
//
//	before   the other workers hold Nexus's images     [NexusImages], [PullImages]
//	         every etcd in pods is complete            [EtcdPods]
//	         every Postgres has a leader, little lag   [Postgres]
//	         no Postgres leader runs on the worker     [MovePostgresLeaders]
//	         nobody configures the worker              [Configured]
//	         does it project content?                  [RememberProjections]
//	after    it projects content again, if it did      [Project]
//	         it was configured since its boot          [Reconfigured]
//	         its key pods have started                 [KeyPods]
//
// A check waits until its condition holds. At its deadline, the error names the missing parts. The functions that end in Now
// check once, without waiting. Package ncn makes these checks part of its plans.
package services
