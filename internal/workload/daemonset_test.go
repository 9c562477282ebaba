package workload_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
)

// daemonCluster has the DaemonSet csi, whose status omits the tainted node.
type daemonCluster struct {
	stillCluster
	podSpec string
	taint   kube.Taint
}

func (c daemonCluster) Node(_ context.Context, name string) (kube.Node, error) {
	return kube.Node{
		Meta:       kube.Meta{Name: name, Labels: map[string]string{"gpus": "4"}},
		Taints:     []kube.Taint{{Key: "lifecycle.ncnkit.io/unverified", Effect: "NoSchedule"}, c.taint},
		Conditions: []kube.Condition{{Type: "Ready", Status: "True"}},
	}, nil
}

func (c daemonCluster) Objects(context.Context, kube.ObjectQuery) ([]kube.Object, error) {
	text := `{"status":{"desiredNumberScheduled":1,"numberReady":1},"spec":{"template":{"spec":{` + c.podSpec + `}}}}`
	return []kube.Object{{Meta: kube.Meta{Namespace: "shop", Name: "csi", UID: "csi"}, JSON: []byte(text)}}, nil
}

func TestOnlyTheTemplateExcusesAMissingDaemonPod(t *testing.T) {
	affinity := func(terms string) string {
		return `"affinity":{"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":` +
			`{"nodeSelectorTerms":[` + terms + `]}}}`
	}
	gpus := func(operator, value string) string {
		return `{"matchExpressions":[{"key":"gpus","operator":"` + operator + `","values":["` + value + `"]}]}`
	}
	none, site := kube.Taint{}, kube.Taint{Key: "site", Value: "x", Effect: "NoSchedule"}
	for _, tt := range []struct {
		podSpec  string
		taint    kube.Taint
		isWanted bool
	}{
		{"", none, true},
		{`"nodeSelector":{"gpus":"4"}`, none, true},
		{`"nodeSelector":{"gpus":"8"}`, none, false},
		{affinity(gpus("In", "8")), none, false},
		{affinity(gpus("In", "8") + "," + gpus("Gt", "3")), none, true},
		{affinity(gpus("Gt", "4") + "," + gpus("Lt", "4") + ",{}"), none, false},
		{affinity(gpus("Lt", "10")), none, true},
		{affinity(gpus("Newer", "8")), none, true},
		{affinity(`{"matchFields":[{"key":"metadata.name","operator":"In","values":["a"]}]}`), none, true},
		{affinity(`{"matchFields":[{"key":"metadata.name","operator":"In","values":["b"]}]}`), none, false},
		{"", kube.Taint{Key: "node.kubernetes.io/not-ready", Effect: "NoSchedule"}, true},
		{"", kube.Taint{Key: "site", Effect: "PreferNoSchedule"}, true},
		{"", site, false},
		{`"tolerations":[{"operator":"Exists"}]`, site, true},
		{`"tolerations":[{"key":"site","value":"x"}]`, site, true},
		{`"tolerations":[{"key":"site","value":"y"},{"key":"other","operator":"Exists"}]`, site, false},
		{`"tolerations":[{"operator":"Exists","effect":"NoExecute"}]`, site, false},
	} {
		seen, err := readWorkloads(t.Context(), stillCluster{pods: podsOf("DaemonSet/csi@a")}, "a")
		require.NoError(t, err)
		now := daemonCluster{stillCluster{pods: podsOf("DaemonSet/csi@b")}, tt.podSpec, tt.taint}
		underTaint, err := workload.Read(t.Context(), now, "a", 0)
		require.NoError(t, err)
		for _, before := range []workload.Baseline{{Workloads: seen, IsComplete: true}, {}, underTaint} {
			if err := before.CheckDaemonSets(t.Context(), now, "a", new(workload.Stability)); tt.isWanted {
				require.ErrorIs(t, err, lifecycle.Precondition, "%v", tt)
			} else {
				require.NoError(t, err, "%v", tt)
			}
		}
	}
}
