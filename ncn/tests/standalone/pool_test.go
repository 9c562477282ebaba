package standalone_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func listHosts(count int) (hosts []string) {
	for i := range count {
		hosts = append(hosts, fmt.Sprint("host", i+1))
	}
	return hosts
}

// slowNetwork delays every command, and never answers for the hosts in hung.
type slowNetwork struct {
	lifecycle.Runner
	latency time.Duration
	hung    []string
}

func (n slowNetwork) Run(ctx context.Context, node lifecycle.Node, cmd lifecycle.Command) (lifecycle.Result, error) {
	var arrived <-chan time.Time
	if !slices.Contains(n.hung, node.Name) {
		arrived = time.After(n.latency)
	}
	select {
	case <-arrived:
		return n.Runner.Run(ctx, node, cmd)
	case <-ctx.Done():
		return lifecycle.Result{}, lifecycle.Wrap(ctx.Err(), node.Name)
	}
}

func countCommands(f *rig.Fixture) *atomic.Int64 {
	var commands atomic.Int64
	f.OnCall(func(call fakes.Call) error {
		if call.Op == fakes.Exec {
			commands.Add(1)
		}
		return nil
	}, nil)
	return &commands
}

func TestCommandsPerHostDoNotGrowWithThePool(t *testing.T) {
	for _, size := range []int{20, 60, 200, 1000}[:level.Size(2, 3, 4)] {
		rig.Subtest(t, fmt.Sprint(size, " hosts"), sshOnly(size), func(t *testing.T, f *rig.Fixture) {
			commands := countCommands(f)

			require.NoError(t, runRollout(t.Context(), f.Site, listHosts(size)...))

			perHost := int(commands.Load()) / size
			t.Log(perHost, "commands per host")
			require.Less(t, perHost, 100)
		})
	}
}

// A host that the job is rebooting is unreachable too, but that is no reason to probe the pool.
func TestCommandsPerHostDoNotGrowWithParallelReboots(t *testing.T) {
	level.SkipUnlessFull(t, "reboots 200 hosts")

	const size = 200
	rig.Run(t, sshOnly(size), func(t *testing.T, f *rig.Fixture) {
		hosts := listHosts(size)
		patch := ncn.Func(func(_ context.Context, task ncn.Task) error { // so that the reboots are staggered
			time.Sleep(time.Duration(slices.Index(hosts, task.Node.Name)*37%120) * time.Second)
			return nil
		})
		f.Site.Actions = []ncn.Action{rig.AlwaysAction("patch", ncn.Drained, patch)}
		f.Site.Limits.MaxUnavailable = size / 10
		commands := countCommands(f)

		require.NoError(t, f.RebootWith(rollout.Policy{MaxConcurrent: size / 10}, hosts...))

		perHost := int(commands.Load()) / size
		t.Log(perHost, "commands per host")
		require.Less(t, perHost, 100)
	})
}

// A login through a jump host, followed by sudo with a directory lookup, can take two seconds.
func TestDeadHostUsesUpTheLimitOfALargeSlowPool(t *testing.T) {
	tests := map[string]struct {
		size    int
		latency time.Duration
		dead    string
	}{
		"the first host":   {400, 2 * time.Second, "host1"},
		"the last host":    {100, 10 * time.Second, "host100"},
		"very slow logins": {40, 25 * time.Second, "host1"},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, sshOnly(tt.size), func(t *testing.T, f *rig.Fixture) {
			f.Site.Limits.DisruptionDeadline = 20 * time.Minute
			submitRollout(f, listHosts(tt.size)...)
			f.Site.Exec = slowNetwork{Runner: f.Site.Exec, latency: tt.latency}
			f.Machine(tt.dead).PowerOff()
			f.Wait(time.Minute)

			err := runRollout(t.Context(), f.Site, listHosts(tt.size)...)

			require.ErrorContains(t, err, tt.dead)
			require.Empty(t, listRebooted(f))
		})
	}
}

// Probing 20 hung hosts takes longer than the scheduler allows for one call.
func TestHungHostsWithinTheLimitDoNotBlockThePool(t *testing.T) {
	rig.Run(t, sshOnly(22), func(t *testing.T, f *rig.Fixture) {
		hosts := listHosts(22)
		f.Site.Exec = slowNetwork{Runner: f.Site.Exec, hung: hosts[2:]}
		f.Site.Limits.DisruptionDeadline = time.Hour
		f.Spec.Policy.MaxUnavailable.Count = 21

		require.Error(t, f.Run(ncn.OpReboot, hosts...))

		require.Equal(t, []string{"host1", "host2"}, listRebooted(f))
	})
}

func TestLargePoolNoticesAHostThatDiesDuringTheJob(t *testing.T) {
	tests := map[string]struct {
		dead        string
		soak        time.Duration
		wantReboots int
	}{
		"one of the first hosts":            {dead: "host3", wantReboots: 1},
		"a host that has just had its turn": {dead: "host60", wantReboots: 3}, // each turn covers a third of the pool
		"before a long wait":                {dead: "host60", soak: 2 * time.Hour, wantReboots: 1},
	}

	for name, tt := range tests {
		rig.Subtest(t, name, sshOnly(60), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			f.Site.Limits.DisruptionDeadline = 10 * time.Minute
			f.After("reboot", f.Machine(tt.dead).PowerOff)
			policy := rollout.Policy{Canary: 1, Waves: rollout.Waves{Soak: lifecycle.Duration(tt.soak)}}

			require.ErrorContains(t, f.RebootWith(policy, listHosts(60)...), tt.dead)

			require.Len(t, listRebooted(f), tt.wantReboots)
		})
	}
}

// One round of probes sees only a third of the dead hosts, which is less than the limit.
func TestLargePoolCountsEveryHostOfAFailedRack(t *testing.T) {
	latencies := map[string]time.Duration{"fast logins": 0, "a round takes several calls": 24 * time.Second}

	for name, latency := range latencies {
		rig.Subtest(t, name, sshOnly(60), func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			f.Site.Exec = slowNetwork{Runner: f.Site.Exec, latency: latency}
			f.Site.Limits.DisruptionDeadline = 20 * time.Minute
			f.Site.Limits.MaxUnavailable = 10
			hosts := listHosts(60)
			f.After("reboot", func() {
				for _, host := range hosts[20:32] {
					f.Machine(host).Crash()
				}
			})

			require.Error(t, f.RebootWith(rollout.Policy{Canary: 1, MaxConcurrent: 10}, hosts...))

			require.Equal(t, []string{"host1"}, listRebooted(f))
		})
	}
}
