package machine

import (
	"context"
	"slices"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/jobscope"
)

// hostNames holds the inventory names under which each standalone host has responded during a job.
// Other nodes are matched to their machines by Kubernetes or by their xnames.
type hostNames struct {
	mu       sync.Mutex
	bySystem map[runningSystem][]string
}

// runningSystem includes the hostname, because containers can share their host's boot ID.
type runningSystem struct{ boot, hostname string }

func (m Machine) recordName(ctx context.Context, id Identity) {
	if m.Node.Role != lifecycle.Standalone || !id.HasResponded() {
		return
	}

	seen := jobscope.SharedValue[hostNames](ctx)
	seen.mu.Lock()
	defer seen.mu.Unlock()
	if seen.bySystem == nil {
		seen.bySystem = map[runningSystem][]string{}
	}
	if key := (runningSystem{id.Boot, id.Hostname}); !slices.Contains(seen.bySystem[key], m.Node.Name) {
		seen.bySystem[key] = append(seen.bySystem[key], m.Node.Name)
	}
}

// CheckHasNoOtherName returns an error if Inspect has found the same running system under the name
// of another standalone host, within the [jobscope] of ctx. It does no I/O.
func (m Machine) CheckHasNoOtherName(ctx context.Context, id Identity) error {
	seen := jobscope.SharedValue[hostNames](ctx)
	seen.mu.Lock()
	defer seen.mu.Unlock()
	for _, name := range seen.bySystem[runningSystem{id.Boot, id.Hostname}] {
		if name != m.Node.Name {
			return lifecycle.Precondition.Errorf("the host is the same machine as %s, because both report the "+
				"boot ID %s; correct their addresses, or remove one from the inventory", name, id.Boot)
		}
	}
	return nil
}
