package gate

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Uptime tracks how long a run has seen its node up on the boot that the run started, so that the
// run does not wait for Cluster.MinUptime twice. It is kept in memory and uses only this process's
// monotonic clock. If nothing was recorded, counting starts when the wait does.
type Uptime struct {
	mu   sync.Mutex
	boot bootWatch

	checkedBoot string // the boot on which the run's checks were made; "" if unknown
}

func (u *Uptime) setCheckedBoot(id string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.checkedBoot = id
}

// CheckedBoot returns the ID of the boot on which the run's checks were made, or "".
func (u *Uptime) CheckedBoot() string {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.checkedBoot
}

func (u *Uptime) isCheckedBoot(id string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.checkedBoot = cmp.Or(u.checkedBoot, id)
	return u.checkedBoot == id
}

// StartAfter wraps the last step of a boot so that it also starts the count.
func (u *Uptime) StartAfter(s lifecycle.Step, o Disruption) lifecycle.Step {
	do := s.Do
	s.Do = func(ctx context.Context) error {
		if err := do(ctx); err != nil {
			return err
		}
		var boot bootWatch
		_, _ = boot.observeBoot(ctx, o.Cluster, o.Node) // a failure leaves boot empty
		u.mu.Lock()
		defer u.mu.Unlock()
		u.boot = boot
		return nil
	}
	return s
}

// RestartAfter wraps the steps of one action so that they restart the count. A read-only action
// cannot restart the node, so it is returned unchanged.
func (u *Uptime) RestartAfter(action []lifecycle.Step) []lifecycle.Step {
	if !slices.ContainsFunc(action, func(s lifecycle.Step) bool { return s.Effect != lifecycle.Read }) {
		return action
	}
	action = slices.Clone(action)
	for i, s := range action {
		if s.Do != nil {
			action[i].Do = func(ctx context.Context) error {
				defer u.restart()
				return s.Do(ctx)
			}
		}
		if s.Done != nil {
			action[i].Done = func(ctx context.Context) (bool, error) {
				defer u.restart()
				return s.Done(ctx)
			}
		}
	}
	return action
}

func (u *Uptime) restart() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.boot.since = time.Now()
}

// take returns the recorded boot and clears it. For a resumed run it returns the zero value,
// because an operator or another process may have acted on the node in the meantime.
func (u *Uptime) take(ctx context.Context) bootWatch {
	u.mu.Lock()
	defer u.mu.Unlock()
	boot := u.boot
	u.boot = bootWatch{}
	if e, _ := lifecycle.ExecutionFrom(ctx); e.Resumed {
		return bootWatch{}
	}
	return boot
}
