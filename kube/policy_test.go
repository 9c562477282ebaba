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
	tests := map[string]struct {
		pod       kube.Pod
		downFor   time.Duration
		isRefused bool
	}{
		"job":               {pod: newTestPod("shop/a", "Job/a", markBusy), isRefused: true},
		"daemon":            {pod: newTestPod("shop/a", "DaemonSet/a", markBusy), isRefused: true},
		"skipped":           {pod: newTestPod("skipped/a", "Job/a", markBusy), isRefused: true},
		"terminating":       {pod: newTestPod("skipped/a", "Job/a", markBusy, markDeleting), isRefused: true},
		"finished":          {pod: newTestPod("shop/a", "Job/a", markBusy, markSucceeded)},
		"other labels":      {pod: newTestPod("shop/a", "Job/a")},
		"a kubelet restart": {pod: newTestPod("shop/a", "Job/a", markBusy), downFor: time.Minute, isRefused: true},
		"a dead node":       {pod: newTestPod("shop/a", "DaemonSet/a", markBusy), downFor: 5 * time.Minute},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				api := newStubAPI().addPods(tt.pod)
				if tt.downFor > 0 {
					api.nodes[testNode].Conditions[0].Status = "Unknown"
					api.nodes[testNode].Conditions[0].Since = time.Now().Add(-tt.downFor)
				}

				prediction, err := kube.PredictDrain(t.Context(), api, testNode, withBusyPodsFirst())
				require.NoError(t, err)
				err = kube.Drain(t.Context(), api, testNode, withBusyPodsFirst())

				if !tt.isRefused {
					require.NoError(t, prediction.RefusalError())
					require.NoError(t, err)
					return
				}
				require.ErrorIs(t, prediction.RefusalError(), lifecycle.Precondition)
				assertStuckError(t, err, lifecycle.Precondition)
				assertNoWrites(t, api)
			})
		})
	}
}

func TestPodThatMustFinishEndsARunningDrain(t *testing.T) {
	tests := map[string]struct {
		pod         kube.Pod
		dropsEvents bool
		takes       time.Duration
	}{
		"a new pod":       {pod: newTestPod("shop/late", "Job/late", markBusy), takes: time.Second},
		"a new label":     {pod: newTestPod("shop/agent", "DaemonSet/agent", markBusy), takes: time.Second},
		"without a watch": {pod: newTestPod("shop/late", "Job/late", markBusy), dropsEvents: true, takes: time.Minute},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				api := newStubAPI().addPods(newWebPods(1)...).addPods(newTestPod("shop/agent", "DaemonSet/agent"))
				api.terminationTime = 20 * time.Second
				api.dropsEvents = tt.dropsEvents
				require.NoError(t, kube.Cordon(t.Context(), api, testNode))
				time.AfterFunc(time.Second, func() { api.addPods(tt.pod) })
				began := time.Now()

				err := kube.Drain(t.Context(), api, testNode, withBusyPodsFirst())

				assertStuckError(t, err, lifecycle.Precondition)
				require.Equal(t, tt.takes, time.Since(began))
				require.Zero(t, api.countCalls("evict "+tt.pod.Ref().String()))

				prediction, err := kube.PredictDrain(t.Context(), api, testNode, withBusyPodsFirst())
				require.NoError(t, err)
				require.Equal(t, tt.pod.Ref(), prediction.RemainingPods()[0].Pod, "the node must not go down")
			})
		})
	}
}
