package fakes_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// uncordonAs removes any cordon from ncn-w001, in a run of the given kind that has no journal.
func uncordonAs(t *testing.T, cluster *fakes.Cluster, kind string) {
	require.NoError(t, engine.Run(t.Context(), &lifecycle.Plan{
		ID: "intruder", Kind: kind, Target: "ncn-w001", Steps: []lifecycle.Step{{
			ID: "do", Effect: lifecycle.Idempotent,
			Do: func(ctx context.Context) error {
				return kube.Uncordon(ctx, cluster.Kube(), "ncn-w001", kube.AnyOwner())
			},
		}},
	}))
}

func TestRebootMustKeepTheCordonOfADrain(t *testing.T) {
	violationsByKind := map[string][]string{"ncn.reboot": {"I8"}, "ncn.uncordon": nil}
	for kind, want := range violationsByKind {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.New(fakes.Layout{Workers: 3})
				require.NoError(t, ncn.Drain(t.Context(), cluster.Site().Host("ncn-w001")))

				uncordonAs(t, cluster, kind)

				require.Equal(t, want, violatedInvariants(cluster), kind)
			})
		})
	}
}

func TestRunMustKeepTheCordonOfALiveOwner(t *testing.T) {
	tests := []struct {
		name       string
		hasJournal bool
		intrudeAt  fakes.Op
	}{
		{name: "with a journal", hasJournal: true, intrudeAt: fakes.KubeEvict},
		{name: "without a journal", hasJournal: false, intrudeAt: fakes.PowerSet},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.New(fakes.Layout{Workers: 3})
				site := cluster.Site()
				if !tt.hasJournal {
					site.Journal = nil
				}

				var hasIntruded atomic.Bool
				cluster.OnCall(func(call fakes.Call) error {
					if call.Op == tt.intrudeAt && call.Writes && !hasIntruded.Swap(true) {
						uncordonAs(t, cluster, "ncn.uncordon")
					}
					return nil
				}, nil)
				cluster.Kubernetes().AddWorkload(memkube.Workload{
					Kind: "StatefulSet", Namespace: "default", Name: "db", Replicas: 1, On: []string{"ncn-w001"},
				})

				_ = ncn.Reboot(t.Context(), site.Host("ncn-w001"))

				require.Contains(t, violatedInvariants(cluster), "I8")
			})
		})
	}
}

func TestCheckInAVerificationMustNotPatchItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.New(fakes.Layout{Workers: 3})
		site := cluster.Site()
		site.Checks = []ncn.Check{{Name: "writes", Run: func(ctx context.Context, task ncn.Task) error {
			return kube.AddTaint(ctx, cluster.Kube(), task.Node.Name, kube.Taint{Key: "a", Effect: "PreferNoSchedule"})
		}}}

		require.NoError(t, ncn.Reboot(t.Context(), site.Host("ncn-w001")))

		require.Equal(t, []string{"I14", "I14"}, violatedInvariants(cluster), "the check writes, and so does its step")
		require.Contains(t, cluster.Check()[1].Detail, "does more than keep ncn-w001 cordoned")
	})
}

// Injected faults apply to the lock table, although its updates are not recorded as writes.
func TestFaultsReachWritesOfTheLockTable(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 1}, func(t *testing.T, cluster *fakes.Cluster) {
		addLock := func(node string) (attempts int) {
			_, err := disruption.Update(t.Context(), cluster.Kube(), node, func(table *disruption.Table) error {
				attempts++
				table.SetLock(node, &disruption.Lock{Subject: disruption.Subject{Node: node}})
				return nil
			})
			require.NoError(t, err)
			return attempts
		}
		requireLocks := func(count int) {
			table, err := disruption.Read(t.Context(), cluster.Kube())
			require.NoError(t, err)
			require.Len(t, table.Locks, count)
		}
		addLock("a")

		cluster.LoseReply(fakes.KubeUpdateObject.On(""))
		require.Equal(t, 2, addLock("b"), "the update is retried")

		cluster.DelayEffect(fakes.KubeUpdateObject.On(""), time.Second)
		addLock("c")
		requireLocks(2)
		time.Sleep(time.Minute) // the delayed update takes effect
		requireLocks(3)
	})
}
