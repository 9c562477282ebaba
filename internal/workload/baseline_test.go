package workload_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
)

func TestResidentPodsThatCount(t *testing.T) {
	newPod := func(node, ready string) kube.Pod {
		return kube.Pod{
			Meta: kube.Meta{Namespace: "n", Name: "p"}, Node: node, Phase: kube.Running,
			Conditions: []kube.Condition{{Type: "Ready", Status: ready}},
		}
	}
	static := func(ready string) []kube.Pod {
		p := newPod("a", ready)
		p.Annotations = map[string]string{"kubernetes.io/config.mirror": "1"}
		return []kube.Pod{p}
	}
	daemons := func(here, elsewhere string) []kube.Pod {
		pods := []kube.Pod{newPod("a", here), newPod("b", elsewhere)}
		for i := range pods {
			pods[i].Owners = []kube.Owner{{APIVersion: "apps/v1", Kind: "DaemonSet", Name: "d", Controller: true}}
		}
		return pods
	}
	worked := workload.Baseline{IsComplete: true, StaticPods: []string{"n/p"}}
	wasBroken := workload.Baseline{IsComplete: true}
	unknown := workload.Baseline{}

	tests := map[string]struct {
		before workload.Baseline
		pods   []kube.Pod
		isBack bool
	}{
		"static pod is back":             {before: worked, pods: static("True"), isBack: true},
		"static pod crashes":             {before: worked, pods: static("False")},
		"static pod is missing":          {before: worked},
		"static pod crashed before":      {before: wasBroken, pods: static("False"), isBack: true},
		"unseen static pod crashes":      {before: unknown, pods: static("False")},
		"unseen daemon works":            {before: unknown, pods: daemons("True", "True"), isBack: true},
		"unseen daemon crashes":          {before: unknown, pods: daemons("False", "True")},
		"unseen daemon works on no node": {before: unknown, pods: daemons("False", "False"), isBack: true},
		"daemon crashed before":          {before: wasBroken, pods: daemons("False", "True"), isBack: true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			api := staticCluster{pods: tt.pods}

			err := errors.Join(
				tt.before.CheckStaticPods(t.Context(), api, "a", new(workload.Stability)),
				tt.before.CheckDaemonSets(t.Context(), api, "a", new(workload.Stability)),
			)

			if tt.isBack {
				require.NoError(t, err)
			} else {
				require.ErrorIs(t, err, lifecycle.Precondition)
			}
		})
	}
}

func TestPackedBaselineIsRestored(t *testing.T) {
	require.Nil(t, workload.Baseline{}.Pack())
	busy := workload.Baseline{
		Workloads:  []workload.Workload{{Kind: "StatefulSet", Name: "db", Labels: map[string]string{"app": "db"}}},
		StaticPods: []string{"kube-system/etcd"}, PodsCannotMove: true,
	}

	for name, want := range map[string]workload.Baseline{"unknown": {}, "idle": {IsComplete: true}, "busy": busy} {
		t.Run(name, func(t *testing.T) {
			got, err := workload.Unpack(want.Pack())
			require.NoError(t, err)
			require.Equal(t, want, got)
		})
	}

	for name, damaged := range map[string][]byte{"not packed": []byte("{}"), "truncated": busy.Pack()[:40]} {
		t.Run(name, func(t *testing.T) {
			_, err := workload.Unpack(damaged)
			require.Error(t, err)
		})
	}
}
