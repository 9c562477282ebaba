package kubeclient_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
)

// predictJobsAndOutages predicts a drain with a single replica, and with few and then many Jobs.
func predictJobsAndOutages(t *testing.T, cluster *fakes.Cluster, api kube.API) {
	t.Helper()
	server := newWorkload("single", 1, "ncn-w001")
	server.ReadinessProbe = true
	cluster.Kubernetes().AddWorkload(server)
	for i := range 10 {
		cluster.Kubernetes().AddJob(memkube.Job{Name: fmt.Sprint("job-", i), On: []string{"ncn-w001"}})
		_, err := kube.PredictDrain(t.Context(), api, "ncn-w001")
		require.NoError(t, err)
	}
}

func TestRoleWithoutJobsAndDeploymentsHoldsOnlyANodeWithAJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 3})
		allow := func(_, _, resource, _, _ string) bool { return resource != "jobs" && resource != "deployments" }
		api := startAPIServer(t, fakekube.Config{Cluster: cluster, Allow: allow}).newClient(t)
		cluster.Kubernetes().AddWorkload(newWorkload("single", 1, "worker1"))
		cluster.Kubernetes().AddJob(memkube.Job{Name: "report", On: []string{"worker2"}})

		prediction, err := kube.PredictDrain(t.Context(), api, "worker1")
		withJob := kube.Drain(t.Context(), api, "worker2", kube.WithTimeout(time.Minute))
		withoutJob := kube.Drain(t.Context(), api, "worker1")

		require.NoError(t, err)
		outage := kube.Interruption{Effect: kube.EffectOutage, Namespace: "default", Workload: "Deployment/single"}
		require.Equal(t, []kube.Interruption{outage}, prediction.Interruptions)
		require.ErrorIs(t, withJob, lifecycle.Timeout)
		require.ErrorContains(t, withJob, "get and list jobs.batch")
		require.NoError(t, withoutJob)
	})
}

func TestPodHasItsStartTimeAndRestartPolicy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 1})
		api := startAPIServer(t, fakekube.Config{Cluster: cluster}).newClient(t)
		started := time.Now().Add(time.Minute).UTC()
		cluster.Kubernetes().AddPod(
			kube.Pod{Meta: kube.Meta{Namespace: "lab", Name: "a"}, Node: "worker1", Started: started},
		)
		cluster.Kubernetes().AddJob(memkube.Job{Namespace: "lab", Name: "b", On: []string{"worker1"}})

		list, err := api.Pods(t.Context(), kube.PodQuery{Namespace: "lab"})

		require.NoError(t, err)
		require.Equal(t, started, list.Pods[0].Started)
		require.True(t, list.Pods[0].RestartsAlways)
		require.False(t, list.Pods[1].RestartsAlways)
	})
}
