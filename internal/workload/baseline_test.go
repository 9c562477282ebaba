package workload_test

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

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
	wasBroken, unknown := workload.Baseline{IsComplete: true}, workload.Baseline{}
	for name, tt := range map[string]struct {
		before workload.Baseline
		pods   []kube.Pod
		isBack bool
	}{
		"static pod is back":             {worked, static("True"), true},
		"static pod crashes":             {worked, static("False"), false},
		"static pod is missing":          {worked, nil, false},
		"static pod crashed before":      {wasBroken, static("False"), true},
		"unseen static pod crashes":      {unknown, static("False"), false},
		"unseen daemon works":            {unknown, daemons("True", "True"), true},
		"unseen daemon crashes":          {unknown, daemons("False", "True"), false},
		"unseen daemon works on no node": {unknown, daemons("False", "False"), true},
		"daemon crashed before":          {wasBroken, daemons("False", "True"), true},
	} {
		api := stillCluster{pods: tt.pods}
		err := errors.Join(
			tt.before.CheckStaticPods(t.Context(), api, "a", new(workload.Stability)),
			tt.before.CheckDaemonSets(t.Context(), api, "a", new(workload.Stability)),
		)
		require.Equal(t, tt.isBack, err == nil, "%s: %v", name, err)
	}
}

func TestPackedBaselineIsRestored(t *testing.T) {
	require.Nil(t, workload.Baseline{}.Pack())
	busy := workload.Baseline{
		Workloads:  []workload.Workload{{Kind: "StatefulSet", Name: "db", Labels: map[string]string{"app": "db"}}},
		StaticPods: []string{"kube-system/etcd"}, PodsCannotMove: true,
	}
	for _, want := range []workload.Baseline{{}, {IsComplete: true}, busy} {
		got, err := workload.Unpack(want.Pack())
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for _, damaged := range [][]byte{[]byte("{}"), busy.Pack()[:40]} {
		_, err := workload.Unpack(damaged)
		require.Error(t, err)
	}
}
