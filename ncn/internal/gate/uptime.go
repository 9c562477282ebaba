package gate

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ncnkit/lifecycle"
)

// Uptime remembers since when a run has seen its node on the boot that the run has started, so that
// Cluster.MinUptime need not be counted twice. Uptime lives in memory, and uses only the monotonic
// clock of this process. Without a memory, the count begins with the wait.
type Uptime struct {
	mu   sync.Mutex
	boot bootWatch

	checkedBoot string // the boot for which the run's checks count; "" if that is unknown
}

func (u *Uptime) setCheckedBoot(id string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.checkedBoot = id
}

func (u *Uptime) isCheckedBoot(id string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.checkedBoot = cmp.Or(u.checkedBoot, id)
	return u.checkedBoot == id
}

// StartAfter returns the last step of a boot, extended to note the boot.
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

// RestartAfter returns the steps of one action, extended to restart the count. An action that only
// reads cannot restart the node, and is returned unchanged.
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

// take returns the noted boot, and forgets it. A resumed run gets none, because an operator or
// another process may have acted on the node meanwhile.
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
