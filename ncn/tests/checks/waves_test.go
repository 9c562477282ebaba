package checks_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/clock"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestPodThatWasBrokenBeforeStopsNothing(t *testing.T) {
	rig.Run(t, rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		f.AddStaticPod("haproxy", "worker1")
		f.SetPodsReady("haproxy", "worker1", "False")
		f.SetPodsReady("flannel", "worker1", "False")
		f.Spec.Policy.Canary = 1

		require.NoError(t, f.Run(ncn.OpMaintain, "worker1", "worker2"))
	})
}

// Neither a slow check nor a large wave makes the checks between waves time out.
func TestHealthyWavePasses(t *testing.T) {
	tests := []struct {
		wave  int
		check time.Duration
	}{
		{wave: 1, check: 25 * time.Second},
		{wave: 1, check: 35 * time.Second},
		{wave: 50, check: 8 * time.Second},
		{wave: 1, check: 90 * time.Minute},
	}

	for _, tt := range tests {
		name := fmt.Sprintf("%d nodes, check of %v", tt.wave, tt.check)
		layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: tt.wave + 1}
		rig.Subtest(t, name, layout, func(t *testing.T, f *rig.Fixture) {
			f.PollLessOften()
			slow := func(ctx context.Context, _ ncn.Task) error { return clock.Sleep(ctx, tt.check) }
			f.Site.Checks = []ncn.Check{
				{Name: "diagnostics", Timeout: 2 * tt.check, Run: slow},
				{Name: "early", Before: ncn.Planning, Timeout: 2 * tt.check, Run: slow},
			}
			f.Spec.Policy = rollout.Policy{MaxConcurrent: 5}
			f.Spec.Policy.Waves.Size.Count = tt.wave
			var hosts []string
			for i := range layout.Workers {
				hosts = append(hosts, fmt.Sprint("worker", i+1))
			}

			require.NoError(t, f.Run(ncn.OpReboot, hosts...))
		})
	}
}

func TestChecksBetweenWaves(t *testing.T) {
	// maintainInTwoWaves calls check only between the waves, for the two nodes of the first.
	maintainInTwoWaves := func(f *rig.Fixture, check func(context.Context, ncn.Task) error) error {
		f.Site.Checks = []ncn.Check{{Name: "diagnostics", Run: func(ctx context.Context, task ncn.Task) error {
			if task.InRun {
				return nil
			}
			return check(ctx, task)
		}}}
		f.Spec.Policy.Canary = 2
		return f.Run(ncn.OpMaintain, "worker1", "worker2", "worker3")
	}

	rig.Subtest(t, "only a check that hung is repeated", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		runs := map[string]*atomic.Int32{"worker1": {}, "worker2": {}}

		err := maintainInTwoWaves(f, func(ctx context.Context, task ncn.Task) error {
			if runs[task.Node.Name].Add(1) < 3 && task.Node.Name == "worker2" {
				<-ctx.Done()
			}
			return ctx.Err()
		})

		require.NoError(t, err)
		require.EqualValues(t, 1, runs["worker1"].Load())
		require.EqualValues(t, 3, runs["worker2"].Load())
	})

	rig.Subtest(t, "a cancel ends a slow check", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		var timedOut atomic.Bool

		err := maintainInTwoWaves(f, func(ctx context.Context, task ncn.Task) error {
			_ = f.Jobs().Cancel(ctx, task.Job, "enough")
			<-ctx.Done()
			timedOut.Store(errors.Is(ctx.Err(), context.DeadlineExceeded))
			return ctx.Err()
		})

		require.Equal(t, lifecycle.StateCanceled, lifecycle.StateOf(err))
		require.False(t, timedOut.Load())
	})

	rig.Subtest(t, "a DaemonSet breaks during the wave", rig.KubeadmLayout(), func(t *testing.T, f *rig.Fixture) {
		f.PollLessOften()
		f.After("settle-healthy", func() { f.SetPodsReady("flannel", "worker1", "False") })

		err := maintainInTwoWaves(f, func(context.Context, ncn.Task) error { return nil })

		require.ErrorContains(t, err, "flannel")
	})
}
