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

func listBrokenInvariants(w *fakes.Cluster) (ids []string) {
	for _, v := range w.Check() {
		ids = append(ids, v.Invariant)
	}
	return ids
}

// uncordonAs is a run without a journal that undoes any cordon of ncn-w001.
func uncordonAs(t *testing.T, w *fakes.Cluster, kind string) {
	require.NoError(t, engine.Run(t.Context(), &lifecycle.Plan{
		ID: "intruder", Kind: kind, Target: "ncn-w001", Steps: []lifecycle.Step{{
			ID: "do", Effect: lifecycle.Idempotent,
			Do: func(ctx context.Context) error { return kube.Uncordon(ctx, w.Kube(), "ncn-w001", kube.AnyOwner()) },
		}},
	}))
}

func TestRebootMustKeepTheCordonOfADrain(t *testing.T) {
	for kind, want := range map[string][]string{"ncn.reboot": {"I8"}, "ncn.uncordon": nil} {
		synctest.Test(t, func(t *testing.T) {
			w := fakes.New(fakes.Layout{Workers: 3})
			require.NoError(t, ncn.Drain(t.Context(), w.Site().Host("ncn-w001")))
			uncordonAs(t, w, kind)
			require.Equal(t, want, listBrokenInvariants(w), kind)
		})
	}
}

func TestRunMustKeepTheCordonOfALiveOwner(t *testing.T) {
	for _, hasJournal := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			w := fakes.New(fakes.Layout{Workers: 3})
			site, at := w.Site(), fakes.KubeEvict
			if !hasJournal {
				site.Journal, at = nil, fakes.PowerSet
			}
			var hasIntruded atomic.Bool
			w.OnCall(func(call fakes.Call) error {
				if call.Op == at && call.Writes && !hasIntruded.Swap(true) {
					uncordonAs(t, w, "ncn.uncordon")
				}
				return nil
			}, nil)
			w.Kubernetes().AddWorkload(memkube.Workload{
				Kind: "StatefulSet", Namespace: "default", Name: "db", Replicas: 1, On: []string{"ncn-w001"},
			})
			_ = ncn.Reboot(t.Context(), site.Host("ncn-w001"))
			require.Contains(t, listBrokenInvariants(w), "I8")
		})
	}
}

func TestCheckInAVerificationMustNotPatchItsNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := fakes.New(fakes.Layout{Workers: 3})
		site := w.Site()
		site.Checks = []ncn.Check{{Name: "writes", Run: func(ctx context.Context, task ncn.Task) error {
			return kube.AddTaint(ctx, w.Kube(), task.Node.Name, kube.Taint{Key: "a", Effect: "PreferNoSchedule"})
		}}}
		require.NoError(t, ncn.Reboot(t.Context(), site.Host("ncn-w001")))
		require.Equal(t, []string{"I14"}, listBrokenInvariants(w))
	})
}

func TestFaultsReachWritesOfTheRecord(t *testing.T) {
	runInBubble(t, fakes.Layout{Workers: 1}, func(t *testing.T, w *fakes.Cluster, _ memkube.Admin) {
		enter := func(node string) (attempts int) {
			_, err := disruption.Update(t.Context(), w.Kube(), node, func(r *disruption.Table) error {
				attempts++
				r.SetLock(node, &disruption.Lock{Subject: disruption.Subject{Node: node}})
				return nil
			})
			require.NoError(t, err)
			return attempts
		}
		requireEntries := func(count int) {
			r, err := disruption.Read(t.Context(), w.Kube())
			require.NoError(t, err)
			require.Len(t, r.Locks, count)
		}
		enter("a")
		w.LoseReply(fakes.KubeUpdateObject.On(""))
		require.Equal(t, 2, enter("b"))
		w.DelayEffect(fakes.KubeUpdateObject.On(""), time.Second)
		enter("c")
		requireEntries(2)
		time.Sleep(time.Minute)
		requireEntries(3)
	})
}
