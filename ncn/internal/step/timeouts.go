package step

import (
	"cmp"
	"time"
)

// Timeouts are a site's limits of waits. Values of 0 or less select the default.
type Timeouts struct{ Capacity, Services time.Duration }

// ForCapacity limits the wait for another worker.
func (t Timeouts) ForCapacity() time.Duration { return cmp.Or(max(t.Capacity, 0), CapacityTimeout) }

// ForServices limits the wait for a service of the cluster.
func (t Timeouts) ForServices() time.Duration { return cmp.Or(max(t.Services, 0), SettleTimeout) }
