package kube_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

func newReplica(name, hash string, more ...func(*kube.Pod)) kube.Pod {
	p := newTestPod("shop/"+name, "ReplicaSet/api-"+hash, more...)
	p.Labels["pod-template-hash"] = hash
	return p
}

func TestPredictInterruptions(t *testing.T) {
	type pods = []kube.Pod
	elsewhere := moveToOtherNode
	addClaim := func(p *kube.Pod) { p.Claims = []string{"data"} }
	addHostPath := func(p *kube.Pod) { p.HostPaths = []string{"/data"} }
	withPeer := func(more ...func(*kube.Pod)) pods {
		return pods{
			newTestPod("shop/db-0", "StatefulSet/db", more...),
			newTestPod("shop/db-1", "StatefulSet/db", elsewhere),
		}
	}
	single, pair := pods{newReplica("api-0", "a")}, pods{newReplica("api-0", "a"), newReplica("api-1", "a")}
	const outage = "outage Deployment/api"

	tests := map[string]struct {
		pods   pods
		budget budgetCounts
		want   string
	}{
		"a single replica":    {pods: single, want: outage},
		"all replicas":        {pods: pair, want: outage},
		"a replica elsewhere": {pods: append(single, newReplica("api-1", "a", elsewhere))},
		"during a rollout":    {pods: append(single, newReplica("api-1", "b", elsewhere))},
		"the other is unready": {
			pods: append(single, newReplica("api-1", "a", elsewhere, markNotReady)),
			want: outage,
		},
		"the other is terminating": {
			pods: append(single, newReplica("api-1", "a", elsewhere, markDeleting)),
			want: outage,
		},
		"already down": {pods: pods{newReplica("api-0", "a", markNotReady)}},
		"a DaemonSet": {
			pods: pods{newTestPod("shop/agent", "DaemonSet/agent", annotate(doNotDisrupt, "true"))},
		},

		"a budget keeps one of two":   {pods: pair, budget: budgetCounts{1, 2, 1, 2}},
		"a budget keeps the only one": {pods: single, budget: budgetCounts{0, 1, 1, 1}},
		"a budget lets it go":         {pods: single, budget: budgetCounts{1, 1, 0, 1}, want: outage},
		"a budget lets it go later":   {pods: single, budget: budgetCounts{0, 2, 2, 3}, want: outage},

		"a running Job":   {pods: pods{newJobPod("report-0"), newJobPod("report-1")}, want: "jobEvicted Job/report"},
		"a finished Job":  {pods: pods{newJobPod("report-0", markSucceeded)}},
		"a marked Job":    {pods: pods{newJobPod("report-0", annotate(doNotDisrupt, "true"))}, want: "wait Job/report"},
		"a marked server": {pods: withPeer(annotate(safeToEvict, "false")), want: "markIgnored StatefulSet/db"},
		"with data":       {pods: pods{newMarkedServer()}, want: "refusal StatefulSet/notebook"},

		"only an emptyDir": {pods: withPeer(addEmptyDirs), want: "dataLoss StatefulSet/db"},
		"also a claim":     {pods: withPeer(addEmptyDirs, addClaim)},
		"also a hostPath":  {pods: withPeer(addEmptyDirs, addHostPath)},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			api := newStubAPI(testNode, "ncn-w002").addPods(tt.pods...)
			if tt.budget.expected > 0 {
				api.budgets = []kube.PodDisruptionBudget{newTestBudget("api", "api", tt.budget)}
			}

			p, err := kube.PredictDrain(t.Context(), api, testNode, allowEmptyDir(kube.Rule{}))

			require.NoError(t, err)
			got := ""
			for _, i := range p.Interruptions {
				got += string(i.Effect) + " " + i.Workload
			}
			require.Equal(t, tt.want, got)
		})
	}
}

func TestPredictWhetherStartFirstPreventsAnOutage(t *testing.T) {
	const rolling = `{"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%"}}`
	tests := map[string]struct {
		strategy   string
		startFirst time.Duration
		readErr    error
		want       kube.Interruption
	}{
		"off": {strategy: rolling, want: kube.Interruption{Effect: kube.EffectOutage, Avoidable: true}},
		"on": {
			strategy:   rolling,
			startFirst: time.Minute,
			want:       kube.Interruption{Effect: kube.EffectStartFirst},
		},
		"Recreate": {strategy: `{"type": "Recreate"}`, want: kube.Interruption{Effect: kube.EffectOutage}},
		"denied": {
			strategy: rolling,
			readErr:  lifecycle.Denied,
			want:     kube.Interruption{Effect: kube.EffectOutage},
		},
		"no response": {
			strategy: rolling,
			readErr:  lifecycle.Unavailable,
			want:     kube.Interruption{Effect: kube.EffectOutage},
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			runInSynctest(t, func(t *testing.T) {
				owner := kube.Owner{
					APIVersion: "apps/v1",
					Kind:       "Deployment",
					Name:       "api",
					UID:        "uid-api",
					Controller: true,
				}
				api := &objectsAPI{stubAPI: newStubAPI().addPods(newReplica("api-0", "a")), err: tt.readErr}
				api.objects = map[string]kube.Object{
					"deployments/api": {JSON: []byte(`{"spec": {"strategy": ` + tt.strategy + `}}`)},
					"replicasets/api-a": {Meta: kube.Meta{Owners: []kube.Owner{owner}}, JSON: []byte(`{"spec": {
						"selector": {"matchLabels": {"app": "api"}},
						"template": {"spec": {"containers": [{"readinessProbe": {}}]}}}}`)},
				}
				policy := kube.Policy{StartFirst: lifecycle.Duration(tt.startFirst)}

				p, err := kube.PredictDrain(t.Context(), api, testNode, kube.WithPolicy(policy))

				require.NoError(t, err)
				tt.want.Namespace, tt.want.Workload = "shop", "Deployment/api"
				require.Equal(t, []kube.Interruption{tt.want}, p.Interruptions)
			})
		})
	}
}
