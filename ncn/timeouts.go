package ncn

import (
	"cmp"
	"time"

	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

// Timeouts limit the waits of a site. Values of 0 or less select the default. A limit in a [Spec]
// overrides the site's limit. A resumed run has the limits of the site that resumes it.
type Timeouts struct {
	// Boot limits each wait for a node that boots: until it has fetched its boot script, is up, and
	// is back. Default: 30 minutes.
	Boot time.Duration
	// Install limits an installation that no wipe precedes, from its start to its end, or to the
	// first boot if the installer reports no end. Default: 1 hour.
	Install time.Duration
	// Drain limits the eviction of a node's pods. Default: 15 minutes.
	Drain time.Duration
	// Capacity limits the wait for another worker that can take the pods. Default: 1 hour.
	Capacity time.Duration
	// Services limits each wait for Postgres, etcd pods, the platform's services, Ceph, DaemonSets
	// and workloads. Default: 15 minutes, and 20 for the last three.
	Services time.Duration
	// Configuration limits each wait for the platform's configuration management, such as CFS.
	// Default: 4 hours.
	Configuration time.Duration
	// Validation is the time in which failed tests are retried. Default: 1 hour.
	Validation time.Duration
	// Outage limits the wait for a service, such as Kubernetes or the backup store, that stops
	// answering after a node was erased. The run then stops, and stays open. Default: 24 hours.
	Outage time.Duration
}

func (t Timeouts) bootTimeout() time.Duration { return cmp.Or(max(t.Boot, 0), step.BootTimeout) }

func (t Timeouts) installTimeout() time.Duration { return cmp.Or(max(t.Install, 0), time.Hour) }

func (t Timeouts) outageTimeout() time.Duration { return cmp.Or(max(t.Outage, 0), 24*time.Hour) }

func (t Timeouts) stepTimeouts() step.Timeouts {
	return step.Timeouts{Capacity: t.Capacity, Services: t.Services}
}
