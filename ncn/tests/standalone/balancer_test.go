package standalone_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// balancer is a load balancer whose members leave and rejoin through a site's actions.
type balancer struct {
	mu     sync.Mutex
	out    map[string]bool
	maxOut int
	leaves int

	unhealthy string // the member that fails the Return check "http"
	busy      string // the member that fails the Shutdown check "connections"
	isDown    bool   // nobody can rejoin
}

// addBalancer gives the site the actions "leave" and "rejoin", and the balancer's two checks.
func addBalancer(site *ncn.Site) *balancer {
	b := &balancer{out: map[string]bool{}}
	failOn := func(name *string) func(context.Context, ncn.Task) error {
		return func(_ context.Context, task ncn.Task) error {
			if task.Node.Name == *name {
				return errors.New("not yet")
			}
			return nil
		}
	}

	site.Actions = append(site.Actions,
		ncn.Action{Name: "leave", Phase: ncn.BeforeDisruption, Applies: ncn.Always, Do: ncn.Func(b.leave)},
		ncn.Action{Name: "rejoin", Phase: ncn.Returned, Applies: ncn.Always, Do: ncn.Func(b.rejoin)},
	)
	site.Checks = append(site.Checks,
		ncn.Check{Name: "http", Timeout: time.Minute, Run: failOn(&b.unhealthy)},
		ncn.Check{Name: "connections", Before: ncn.Shutdown, Timeout: time.Minute, Run: failOn(&b.busy)},
	)
	return b
}

func (b *balancer) leave(_ context.Context, task ncn.Task) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.out[task.Node.Name] = true
	b.maxOut = max(b.maxOut, len(b.out))
	b.leaves++
	return nil
}

func (b *balancer) rejoin(_ context.Context, task ncn.Task) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isDown {
		return errors.New("the balancer is down")
	}
	delete(b.out, task.Node.Name)
	return nil
}

// sshOnly returns a layout with standalone hosts that have no BMC.
func sshOnly(hosts int) fakes.Layout { return fakes.Layout{Standalone: hosts, NoBMC: true} }

// runRollout starts or continues the job "rollout".
func runRollout(ctx context.Context, site *ncn.Site, hosts ...string) error {
	return rig.NewJobService(site).Run(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: hosts}, job.WithID("rollout"))
}

// listRebooted returns the hosts that were told to reboot, in order. It ignores a command that a
// resumed run repeats before the machine has gone down.
func listRebooted(f *rig.Fixture) (hosts []string) {
	const powerDelay = 3 * time.Second
	last := map[string]time.Time{}
	for _, call := range f.Calls() {
		if call.Name == "ncn.reboot" && call.Time.Sub(last[call.Host]) > powerDelay {
			last[call.Host] = call.Time
			hosts = append(hosts, call.Host)
		}
	}
	return hosts
}

// requireAllInService asserts that no node is locked or out of the balancer.
func requireAllInService(t *testing.T, f *rig.Fixture, b *balancer) {
	t.Helper()
	require.Empty(t, b.out)
	require.Empty(t, f.MaintenanceLocks())
}

// collectWarnings returns the list to which the site's runs add their warnings.
func collectWarnings(site *ncn.Site) *[]string {
	var warnings []string
	site.Observer = func(e lifecycle.Event) {
		if e.Warning {
			warnings = append(warnings, e.Detail)
		}
	}
	return &warnings
}
