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
	staticCluster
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
	nodeName := func(name string) string {
		return `{"matchFields":[{"key":"metadata.name","operator":"In","values":["` + name + `"]}]}`
	}
	site := kube.Taint{Key: "site", Value: "x", Effect: "NoSchedule"}

	// The node is named a, and has the label gpus=4.
	tests := map[string]struct {
		podSpec  string
		taint    kube.Taint
		isWanted bool // the DaemonSet should have a pod on the node
	}{
		"no constraints":      {isWanted: true},
		"selector matches":    {podSpec: `"nodeSelector":{"gpus":"4"}`, isWanted: true},
		"selector differs":    {podSpec: `"nodeSelector":{"gpus":"8"}`},
		"affinity differs":    {podSpec: affinity(gpus("In", "8"))},
		"second term matches": {podSpec: affinity(gpus("In", "8") + "," + gpus("Gt", "3")), isWanted: true},
		"no term matches":     {podSpec: affinity(gpus("Gt", "4") + "," + gpus("Lt", "4") + ",{}")},
		"Lt compares numbers": {podSpec: affinity(gpus("Lt", "10")), isWanted: true},
		"unknown operator":    {podSpec: affinity(gpus("Newer", "8")), isWanted: true},
		"node name matches":   {podSpec: affinity(nodeName("a")), isWanted: true},
		"node name differs":   {podSpec: affinity(nodeName("b"))},
		"bound to the node":   {podSpec: `"nodeName":"a"`, isWanted: true},

		"transient taint": {
			taint: kube.Taint{Key: "node.kubernetes.io/not-ready", Effect: "NoSchedule"}, isWanted: true,
		},
		"PreferNoSchedule":     {taint: kube.Taint{Key: "site", Effect: "PreferNoSchedule"}, isWanted: true},
		"no toleration":        {taint: site},
		"tolerates all taints": {podSpec: `"tolerations":[{"operator":"Exists"}]`, taint: site, isWanted: true},
		"tolerates the taint":  {podSpec: `"tolerations":[{"key":"site","value":"x"}]`, taint: site, isWanted: true},
		"tolerates other taints": {
			podSpec: `"tolerations":[{"key":"site","value":"y"},{"key":"other","operator":"Exists"}]`, taint: site,
		},
		"tolerates another value": {
			podSpec: `"tolerations":[{"key":"site","operator":"Equal","value":"y"}]`, taint: site,
		},
		"tolerates the effect": {
			podSpec: `"tolerations":[{"operator":"Exists","effect":"NoSchedule"}]`, taint: site, isWanted: true,
		},
		"tolerates another effect": {
			podSpec: `"tolerations":[{"operator":"Exists","effect":"NoExecute"}]`, taint: site,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			seen, err := readWorkloads(t.Context(), staticCluster{pods: podsOf("DaemonSet/csi@a")}, "a")
			require.NoError(t, err)
			now := daemonCluster{staticCluster{pods: podsOf("DaemonSet/csi@b")}, tt.podSpec, tt.taint}
			underTaint, err := workload.Read(t.Context(), now, "a", 0)
			require.NoError(t, err)
			baselines := map[string]workload.Baseline{
				"with the pod": {Workloads: seen, IsComplete: true}, "unknown": {}, "under the taint": underTaint,
			}

			for kind, before := range baselines {
				err := before.CheckDaemonSets(t.Context(), now, "a", new(workload.Stability))

				if tt.isWanted {
					require.ErrorIs(t, err, lifecycle.Precondition, "baseline: %s", kind)
				} else {
					require.NoError(t, err, "baseline: %s", kind)
				}
			}
		})
	}
}
