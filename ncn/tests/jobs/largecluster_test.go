package jobs_test

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

type countedKube struct {
	kube.API
	nodeLists, pods atomic.Int64
}

func (c *countedKube) Nodes(ctx context.Context) ([]kube.Node, error) {
	c.nodeLists.Add(1)
	return c.API.Nodes(ctx)
}

func (c *countedKube) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, err := c.API.Pods(ctx, q)
	c.pods.Add(int64(len(list.Pods)))
	return list, err
}

// countLists returns the lists that do makes, in a cluster with a Deployment for each worker.
func countLists(t *testing.T, workers, replicas int, do func(context.Context, *ncn.Site, []string) error) *countedKube {
	api := &countedKube{}
	synctest.Test(t, func(t *testing.T) {
		cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: workers})
		all, err := cluster.Nodes(t.Context())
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
			cluster.Kubernetes().AddWorkload(app)
		}
		time.Sleep(time.Minute)
		api.API = cluster.Kube()
		site := &ncn.Site{
			Inventory: kube.Inventory{API: api, Overrides: withBMCs},
			Exec:      cluster.Exec(), Kube: api, Power: cluster.Power(), Journal: cluster.Journal(),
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
	few, many := countLists(t, 20, 10, reboot), countLists(t, 200, 10, reboot)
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
			api := countLists(t, 100, replicas, preview)
			require.LessOrEqual(t, api.nodeLists.Load(), int64(2), "lists of all Nodes for 100 hosts")
		})
	}
}

// No host can start during a soak, whatever Kubernetes says.
func TestSoakDoesNotListAllNodes(t *testing.T) {
	api := countLists(t, 10, 10, func(ctx context.Context, site *ncn.Site, names []string) error {
		spec := ncn.Spec{Op: ncn.OpReboot, Hosts: names[:2]}
		spec.Policy.Canary = 1
		spec.Policy.Waves.Soak = lifecycle.Duration(time.Hour)
		return job.New(site.Journal, ncn.Kind(site)).Run(ctx, spec)
	})
	require.LessOrEqual(t, api.nodeLists.Load(), int64(2), "lists of all Nodes for two hosts")
}
