package step

import (
	"cmp"
	"time"
)

// Timeouts are a site's limits on how long steps wait. Zero or negative values select the default.
type Timeouts struct{ Capacity, Services time.Duration }

// ForCapacity returns how long to wait for another worker.
func (t Timeouts) ForCapacity() time.Duration { return cmp.Or(max(t.Capacity, 0), CapacityTimeout) }

// ForServices returns how long to wait for a cluster service.
func (t Timeouts) ForServices() time.Duration { return cmp.Or(max(t.Services, 0), SettleTimeout) }
