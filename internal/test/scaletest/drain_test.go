package scaletest_test

import (
	"cmp"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// countKubeCalls returns the number of Kubernetes requests that f makes.
func countKubeCalls(cluster *fakes.Cluster, f func()) int {
	var calls atomic.Int64
	cluster.OnCall(func(call fakes.Call) error {
		if strings.HasPrefix(string(call.Op), "kube.") {
			calls.Add(1)
		}
		return nil
	}, nil)
	defer cluster.OnCall(nil, nil)

	f()
	return int(calls.Load())
}

// addJobWithRetries adds a Job of one pod, in a namespace of its own.
func addJobWithRetries(t *testing.T, k memkube.Admin, name, node string) {
	require.NoError(t, k.SetObject(kube.Object{
		Meta: kube.Meta{Namespace: name, Name: name},
		JSON: []byte(`{"apiVersion": "batch/v1", "kind": "Job", "spec": {"backoffLimit": 6}, "status": {"active": 1}}`),
	}))
	owner := kube.Owner{APIVersion: "batch/v1", Kind: "Job", Name: name, Controller: true}
	k.AddPod(kube.Pod{Meta: kube.Meta{Namespace: name, Name: name, Owners: []kube.Owner{owner}}, Node: node})
}

func TestProtectionAddsAtMostATenthToTheCallsOfADrain(t *testing.T) {
	const pods = 110
	const withoutProtection = pods + 6 // the evictions, two lists, a watch, two reads of the Node and the cordon

	for _, jobs := range []int{0, 8, 9, pods} {
		t.Run(fmt.Sprint(jobs, " Jobs"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 4})
				k := cluster.Kubernetes()
				const node = "worker4"
				require.NoError(t, kube.Drain(t.Context(), cluster.Kube(), node))
				k.Uncordon(node)
				for i := range pods {
					if name := fmt.Sprint("app-", i); i < jobs {
						addJobWithRetries(t, k, name, node)
					} else {
						k.AddWorkload(memkube.Workload{
							Kind: "Deployment", Namespace: name, Name: name, Replicas: 1, On: []string{node},
						})
					}
				}

				calls := countKubeCalls(
					cluster,
					func() { require.NoError(t, kube.Drain(t.Context(), cluster.Kube(), node)) },
				)

				t.Logf("%d calls", calls)
				assert.GreaterOrEqual(t, calls, withoutProtection)
				assert.LessOrEqual(t, calls, withoutProtection*11/10)
			})
		})
	}
}

// countDryRunReads previews the reboot of all workers. Besides the pods of addPods, each has a Job
// and a Deployment of one replica.
func countDryRunReads(t *testing.T, workers int) (callsPerNode, podsPerNode float64) {
	counted := newCountedSite(t, scenario{kubeadmSite, ncn.OpReboot}, workers)
	counted.addPods(t)
	for i, node := range counted.workers {
		k := counted.cluster.Kubernetes()
		addJobWithRetries(t, k, fmt.Sprint("job-", i), node)
		k.AddWorkload(memkube.Workload{
			Kind: "Deployment", Namespace: fmt.Sprintf("team-%03d", i/20), Name: fmt.Sprint("single-", i),
			Replicas: 1, On: []string{node},
		})
	}

	began := time.Now()
	calls := countKubeCalls(counted.cluster, func() {
		p, err := counted.jobs.Preview(t.Context(), counted.newSpec(counted.workers))
		require.NoError(t, cmp.Or(err, p.Err()))
	})
	pods := counted.api.pods.Load()

	t.Logf("%d nodes: %v, %d calls, %d pods listed", workers, time.Since(began).Round(time.Millisecond), calls, pods)
	return float64(calls) / float64(workers), float64(pods) / float64(workers)
}

func TestCostOfADryRunIsLinear(t *testing.T) {
	fewCalls, fewPods := countDryRunReads(t, 20)
	manyCalls, manyPods := countDryRunReads(t, level.Size(60, 200, 1000))

	assert.LessOrEqual(t, manyCalls, 1.5*fewCalls, "calls per node")
	assert.LessOrEqual(t, manyPods, 1.5*fewPods, "pods listed per node")
}
