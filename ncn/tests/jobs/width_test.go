package jobs_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/ncn"
)

func numberedHosts(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, i+1))
	}
	return names
}

func TestJobIsRefusedOnlyIfItWouldRunTooManyNodes(t *testing.T) {
	count := func(n int) rollout.IntOrPercent { return rollout.IntOrPercent{Count: n} }
	closed := []rollout.Window{{Start: "22:00", End: "23:00"}}
	tests := map[string]struct {
		op        ncn.Op
		hosts     int
		policy    rollout.Policy
		isRefused bool
	}{
		"81 at once":           {ncn.OpReboot, 82, rollout.Policy{MaxConcurrent: 81}, true},
		"81 after the canary":  {ncn.OpReboot, 82, rollout.Policy{MaxConcurrent: 500, Canary: 1}, true},
		"81 in a later window": {ncn.OpReboot, 81, rollout.Policy{MaxConcurrent: 500, Windows: closed}, true},
		"80 at once":           {ncn.OpReboot, 82, rollout.Policy{MaxConcurrent: 80}, false},
		"80 hosts":             {ncn.OpReboot, 80, rollout.Policy{MaxConcurrent: 500}, false},
		"80 unavailable": {
			ncn.OpReboot,
			82,
			rollout.Policy{MaxConcurrent: 500, MaxUnavailable: count(80)},
			false,
		},
		"waves of 50": {
			ncn.OpReboot, 82, rollout.Policy{MaxConcurrent: 500, Waves: rollout.Waves{Size: count(50)}}, false,
		},
		"no locks": {ncn.OpValidate, 82, rollout.Policy{MaxConcurrent: 500}, false},
	}

	for name, test := range tests {
		rig.Subtest(t, name, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 83}, func(t *testing.T, f *rig.Fixture) {
			spec := ncn.Spec{Op: test.op, Hosts: numberedHosts("worker", test.hosts), Policy: test.policy}

			_, err := f.Jobs().Submit(t.Context(), spec)

			if !test.isRefused {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, lifecycle.Invalid)
			require.ErrorContains(t, err, "Policy.MaxConcurrent to at most 80")
		})
	}
}

func TestLockFileDoesNotLimitTheWidth(t *testing.T) {
	rig.Run(t, fakes.Layout{Standalone: 81, NoBMC: true}, func(t *testing.T, f *rig.Fixture) {
		spec := ncn.Spec{
			Op:     ncn.OpReboot,
			Hosts:  numberedHosts("host", 81),
			Policy: rollout.Policy{MaxConcurrent: 81},
		}

		_, err := f.Jobs().Submit(t.Context(), spec)

		require.NoError(t, err)
	})
}

// This is the load that TestLockTableLoad in internal/test/itest measures.
func TestEightyNodesWithThirtyPodsMayRunAtOnce(t *testing.T) {
	rig.Run(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 81}, func(t *testing.T, f *rig.Fixture) {
		hosts := numberedHosts("worker", 80)
		for i := range 240 {
			f.Kubernetes().AddWorkload(memkube.Workload{
				Kind:      "Deployment",
				Namespace: "shop",
				Name:      fmt.Sprint("app-", i),
				Replicas:  10,
				On:        hosts[i%8*10:][:10],
			})
		}
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: hosts, Policy: rollout.Policy{MaxConcurrent: 80}}

		_, err := f.Jobs().Submit(t.Context(), spec)

		require.NoError(t, err)
	})
}

func TestNodesWithManyWorkloadsLowerTheWidth(t *testing.T) {
	rig.Run(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 71}, func(t *testing.T, f *rig.Fixture) {
		spec := ncn.Spec{
			Op:     ncn.OpReboot,
			Hosts:  numberedHosts("worker", 70),
			Policy: rollout.Policy{MaxConcurrent: 70},
		}
		for i := range 100 {
			f.Kubernetes().AddWorkload(memkube.Workload{
				Kind: "Deployment", Namespace: "shop", Name: fmt.Sprint("app-", i), Replicas: 70, On: spec.Hosts,
			})
		}

		_, err := f.Jobs().Submit(t.Context(), spec)

		require.ErrorContains(t, err, "would run 70 nodes at once")
	})
}

// addLargeAction returns an action whose parameters take 300 kB of each lock.
func addLargeAction(f *rig.Fixture, phase ncn.Phase) []ncn.Use {
	f.AddAction("large", phase, func(context.Context, ncn.Task) error { return nil })
	return []ncn.Use{{Name: "large", Params: map[string]any{"text": strings.Repeat("x", 300_000)}}}
}

func TestJobThatWouldOverflowTheLockTableIsRefused(t *testing.T) {
	tests := map[string]func(context.Context, *rig.Fixture, ncn.Spec) error{
		"a run": func(ctx context.Context, f *rig.Fixture, spec ncn.Spec) error { return f.Jobs().Run(ctx, spec) },
		"a preview": func(ctx context.Context, f *rig.Fixture, spec ncn.Spec) error {
			_, err := f.Jobs().Preview(ctx, spec)
			return err
		},
		"a timer": func(ctx context.Context, f *rig.Fixture, spec ncn.Spec) error {
			_, err := ncn.Timer{Site: f.Site, Spec: spec}.Run(ctx)
			return err
		},
	}

	for name, call := range tests {
		rig.Subtest(t, name, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 6}, func(t *testing.T, f *rig.Fixture) {
			for _, host := range numberedHosts("worker", 4) {
				require.NoError(t, f.Machine(host).PutFile("/run/reboot-required", fakes.File{}))
			}
			spec := ncn.Spec{
				Op: ncn.OpReboot, Hosts: numberedHosts("worker", 4), Policy: rollout.Policy{MaxConcurrent: 4},
				Actions: addLargeAction(f, ncn.Booted),
			}

			err := call(t.Context(), f, spec)

			require.ErrorContains(t, err, "Policy.MaxConcurrent to at most 3")
			require.False(t, f.IsCordoned("worker1"))
		})
	}
}

func TestLocksThatOutlastTheirRunsMustFitTheTable(t *testing.T) {
	rig.Run(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 6}, func(t *testing.T, f *rig.Fixture) {
		spec := ncn.Spec{
			Op: ncn.OpPowerOff, Hosts: numberedHosts("worker", 4), Actions: addLargeAction(f, ncn.Returned),
			Policy: rollout.Policy{MaxUnavailable: rollout.IntOrPercent{Count: 4}},
		}

		_, err := f.Jobs().Submit(t.Context(), spec)

		require.ErrorContains(t, err, "would leave 4 nodes locked")
	})
}

func TestStoredWideJobContinues(t *testing.T) {
	rig.Run(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 81}, func(t *testing.T, f *rig.Fixture) {
		older := ncn.Definition(f.Site)
		resolve := older.Resolve
		older.Resolve = func(ctx context.Context, spec *ncn.Spec) (ncn.JobFacts, error) {
			facts, err := resolve(ctx, spec)
			spec.Policy.MaxConcurrent = 81
			return facts, err
		}
		spec := ncn.Spec{Op: ncn.OpUncordon, Hosts: numberedHosts("worker", 81)}
		id, err := job.New(f.Site.Journal, job.Define(older)).Submit(t.Context(), spec)
		require.NoError(t, err)

		require.NoError(t, f.Jobs().Execute(t.Context(), id))
	})
}

func TestLocksOfOtherJobsCountTowardTheOverflow(t *testing.T) {
	rig.Run(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 31}, func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, f.Reboot("worker31")) // creates the table
		f.ReplaceLockTable(`{"version": 1, "locks": [{"node": "worker31", "role": "worker", "unfinished": "` +
			strings.Repeat("x", 1_040_000) + `"}]}`)
		spec := ncn.Spec{
			Op:     ncn.OpReboot,
			Hosts:  numberedHosts("worker", 30),
			Policy: rollout.Policy{MaxConcurrent: 30},
		}

		_, err := f.Jobs().Submit(t.Context(), spec)

		require.ErrorContains(t, err, "would run 30 nodes at once")
	})
}

func TestWideJobWhileKubernetesIsDown(t *testing.T) {
	submit := func(t *testing.T, f *rig.Fixture, op ncn.Op) error {
		f.Kubernetes().StopAPIServer(time.Hour)
		spec := ncn.Spec{Op: op, Hosts: numberedHosts("worker", 21), Policy: rollout.Policy{MaxConcurrent: 21}}
		_, err := f.Jobs().Submit(t.Context(), spec)
		return err
	}
	layout := fakes.Layout{Kubeadm: true, Masters: 1, Workers: 21}

	rig.Subtest(t, "a cold start needs no lock table", layout, func(t *testing.T, f *rig.Fixture) {
		require.NoError(t, submit(t, f, ncn.OpPowerOn))
	})
	rig.Subtest(t, "a reboot names the width that needs no estimate", layout, func(t *testing.T, f *rig.Fixture) {
		err := submit(t, f, ncn.OpReboot)

		require.ErrorIs(t, err, lifecycle.Unavailable)
		require.ErrorContains(t, err, "Policy.MaxConcurrent to at most 20")
	})
}
