package jobs_test

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// countingKube counts the requests for all Nodes, and the pods that were read.
type countingKube struct {
	kube.API
	nodeLists, pods atomic.Int64
}

func (c *countingKube) Nodes(ctx context.Context) ([]kube.Node, error) {
	c.nodeLists.Add(1)
	return c.API.Nodes(ctx)
}

func (c *countingKube) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, err := c.API.Pods(ctx, q)
	c.pods.Add(int64(len(list.Pods)))
	return list, err
}

// countLists counts the reads of do, in a cluster with one Deployment for each worker.
func countLists(
	t *testing.T,
	workers, replicas int,
	do func(context.Context, *ncn.Site, []string) error,
) *countingKube {
	api := &countingKube{}
	rig.Run(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: workers}, func(t *testing.T, f *rig.Fixture) {
		all, err := f.Nodes(t.Context())
		require.NoError(t, err)
		var names []string
		withBMCs := map[string]lifecycle.Node{}
		for _, n := range all {
			withBMCs[n.Name] = n
			if n.Role == lifecycle.Worker {
				names = append(names, n.Name)
			}
		}

		for i := range names {
			app := memkube.Workload{
				Kind: "Deployment", Namespace: "prod", Name: fmt.Sprint("app-", i), Replicas: replicas,
			}
			for j := range app.Replicas {
				app.On = append(app.On, names[(i+j)%workers])
			}
			f.Kubernetes().AddWorkload(app)
		}
		time.Sleep(time.Minute) // until the pods are ready

		api.API = f.Kube()
		site := &ncn.Site{
			Inventory: kube.Inventory{API: api, Overrides: withBMCs},
			Exec:      rig.PlainSite(f.Cluster).Exec, Kube: api, Power: f.Power(), Journal: f.Journal(),
		}
		require.NoError(t, do(t.Context(), site, names))
	})
	return api
}

// The node has the same workloads in both clusters. Other workloads say nothing about its return.
func TestRebootReadsOnlyThePodsOfItsWorkloads(t *testing.T) {
	reboot := func(ctx context.Context, site *ncn.Site, names []string) error {
		return job.New(site.Journal, ncn.Kind(site)).Run(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: names[10:11]})
	}
	const replicas, smallCluster, largeCluster = 10, 20, 200

	few := countLists(t, smallCluster, replicas, reboot)
	many := countLists(t, largeCluster, replicas, reboot)

	require.LessOrEqual(t, many.pods.Load(), few.pods.Load()*3/2, "pods read for one reboot")
}

// A preview changes nothing, so its hosts can share what they know of the cluster.
func TestPreflightDoesNotListAllNodesForEachHost(t *testing.T) {
	preview := func(ctx context.Context, site *ncn.Site, names []string) error {
		p, err := job.New(site.Journal, ncn.Kind(site)).Preview(ctx, ncn.Spec{Op: ncn.OpReboot, Hosts: names})
		return cmp.Or(err, p.Err())
	}

	for _, replicas := range []int{1, 10} {
		t.Run(fmt.Sprintf("%d replicas", replicas), func(t *testing.T) {
			const workers = 100

			api := countLists(t, workers, replicas, preview)

			require.LessOrEqual(t, api.nodeLists.Load(), int64(2), "lists of all Nodes for 100 hosts")
		})
	}
}

// No host can start during a soak, whatever Kubernetes says.
func TestSoakDoesNotListAllNodes(t *testing.T) {
	const workers, replicas = 10, 10

	var atSubmission int64
	api := countLists(t, workers, replicas, func(ctx context.Context, site *ncn.Site, names []string) error {
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: names[:2]}
		spec.Policy.Canary = 1
		spec.Policy.Waves.Soak = lifecycle.Duration(time.Hour)
		jobs := job.New(site.Journal, ncn.Kind(site))
		id, err := jobs.Submit(ctx, spec)
		if err != nil {
			return err
		}
		atSubmission = site.Kube.(*countingKube).nodeLists.Swap(0)
		return jobs.Execute(ctx, id)
	})

	require.LessOrEqual(t, atSubmission, int64(1), "lists of all Nodes to find those that are down")
	require.LessOrEqual(t, api.nodeLists.Load(), int64(2), "lists of all Nodes for two hosts")
}
