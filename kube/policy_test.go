package kube_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

func markBusy(p *kube.Pod) { p.Labels["busy"] = "yes" }

func withBusyPodsFirst() kube.Option {
	return kube.WithPolicy(kube.Policy{
		MustFinish: []string{"other", "busy=yes"},
		Namespaces: map[string]kube.Rule{"skipped": {Action: kube.Skip}},
	})
}

func TestPodThatMustFinishRefusesItsNode(t *testing.T) {
	for name, row := range map[string]struct {
		pod       kube.Pod
		silentFor time.Duration
		isRefused bool
	}{
		"job":               {newTestPod("shop/a", "Job/a", markBusy), 0, true},
		"daemon":            {newTestPod("shop/a", "DaemonSet/a", markBusy), 0, true},
		"skipped":           {newTestPod("skipped/a", "Job/a", markBusy), 0, true},
		"terminating":       {newTestPod("skipped/a", "Job/a", markBusy, markDeleting), 0, true},
		"finished":          {newTestPod("shop/a", "Job/a", markBusy, markSucceeded), 0, false},
		"other labels":      {newTestPod("shop/a", "Job/a"), 0, false},
		"a kubelet restart": {newTestPod("shop/a", "Job/a", markBusy), time.Minute, true},
		"a dead node":       {newTestPod("shop/a", "DaemonSet/a", markBusy), 5 * time.Minute, false},
	} {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				c := newStubAPI().addPods(row.pod)
				if row.silentFor > 0 {
					c.nodes[here].Conditions[0].Status = "Unknown"
					c.nodes[here].Conditions[0].Since = time.Now().Add(-row.silentFor)
				}
				p, err := kube.PredictDrain(t.Context(), c, here, withBusyPodsFirst())
				require.NoError(t, err)
				require.Equal(t, row.isRefused, p.RefusalError() != nil)
				err = kube.Drain(t.Context(), c, here, withBusyPodsFirst())
				if !row.isRefused {
					require.NoError(t, err)
					return
				}
				assertStuckError(t, err, lifecycle.Precondition)
				assertNoWrites(t, c)
			})
		})
	}
}

func TestPodThatMustFinishEndsARunningDrain(t *testing.T) {
	for name, row := range map[string]struct {
		pod    kube.Pod
		isDeaf bool
		takes  time.Duration
	}{
		"a new pod":       {newTestPod("shop/late", "Job/late", markBusy), false, time.Second},
		"a new label":     {newTestPod("shop/agent", "DaemonSet/agent", markBusy), false, time.Second},
		"without a watch": {newTestPod("shop/late", "Job/late", markBusy), true, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				c := newStubAPI().addPods(newWebPods(1)...).addPods(newTestPod("shop/agent", "DaemonSet/agent"))
				c.ends, c.deaf = 20*time.Second, row.isDeaf
				require.NoError(t, kube.Cordon(t.Context(), c, here))
				time.AfterFunc(time.Second, func() { c.addPods(row.pod) })
				began := time.Now()
				assertStuckError(t, kube.Drain(t.Context(), c, here, withBusyPodsFirst()), lifecycle.Precondition)
				require.Equal(t, row.takes, time.Since(began))
				require.Zero(t, c.countCalls("evict "+row.pod.Ref().String()))
				p, err := kube.PredictDrain(t.Context(), c, here, withBusyPodsFirst())
				require.NoError(t, err)
				require.Equal(t, row.pod.Ref(), p.RemainingPods()[0].Pod, "the node must not go down")
			})
		})
	}
}
