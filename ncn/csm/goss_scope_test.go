package csm_test

import (
	"cmp"
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

const workerSuite = "ncn-upgrade-tests-worker"

// runSuite returns the tests by title.
func runSuite(t *testing.T, site *ncn.Site, name, suite string) map[string]ncn.Test {
	t.Helper()
	node, err := site.Inventory.Node(t.Context(), name)
	require.NoError(t, err)
	list, err := site.Platform.Tests.Run(t.Context(), ncn.Task{Node: node, Host: site.Host(name)}, suite)
	require.NoError(t, err)

	tests := map[string]ncn.Test{}
	for _, test := range list {
		tests[test.Title] = test
	}
	return tests
}

func TestGossScopes(t *testing.T) {
	inCluster := map[string]ncn.TestScope{
		"nexus-can-pull": ncn.OfNodeInCluster,
		"bgp-neighbor":   ncn.OfNodeInCluster,
		"static-routes":  ncn.OfNodeInCluster,
	}
	ofNode := []string{ // in the upgrade suites
		"nexus-can-pull", "etcd-members", "etcd-service", "etcd-endpoint", "mounts-etcdlvm", "etcdlvm-drive", "taints",
		"mounts-worker", "dedicated-drive", "bgp-neighbor", "static-routes", "clock-skew",
	}

	for _, release := range []fakes.Release{fakes.CSM12, fakes.CSM14, fakes.CSM16, fakes.CSM17} {
		onRelease(t, string(release), release, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
			for role, node := range map[string]string{"master": "ncn-m002", "worker": "ncn-w002"} {
				for title, test := range runSuite(t, site, node, "ncn-upgrade-tests-"+role) {
					want := ncn.OfCluster
					if slices.Contains(ofNode, title) {
						want = ncn.OfNode
					}
					require.Equal(t, cmp.Or(inCluster[title], want), test.Scope, title)
					require.True(t, test.Passed, title)
				}

				cluster.FailGossTest(node, "unknown")
				require.Equal(t, ncn.OfServingNode, runSuite(t, site, node, "ncn-upgrade-tests-"+role)["unknown"].Scope)

				health := runSuite(t, site, node, "ncn-healthcheck-"+role)
				if release == fakes.CSM12 {
					require.Equal(t, ncn.OfCluster, health["etcd-cluster-balance"].Scope)
					continue
				}
				for title, test := range health {
					require.Equal(t, inCluster[title], test.Scope, title)
				}
			}
		})
	}
}

// countingKube counts the requests that list nodes or pods. Listing pods fails.
type countingKube struct {
	kube.API
	lists int
}

func (k *countingKube) Nodes(ctx context.Context) ([]kube.Node, error) {
	k.lists++
	return k.API.Nodes(ctx)
}

func (k *countingKube) Pods(context.Context, kube.PodQuery) (kube.PodList, error) {
	k.lists++
	return kube.PodList{}, lifecycle.Unavailable.Errorf("no response")
}

// A failed cluster-wide test is skipped only if other nodes that are out of service explain it.
func TestGossExcusesOnlyForOtherNodesThatAreOut(t *testing.T) {
	const self, other, third = "ncn-w001", "ncn-w002", "ncn-w003"
	const nodes, pods = "nodes-ready", "service-etcd-health"
	tests := map[string]struct {
		title       string // the Goss test that fails
		cordoned    []string
		crashing    []string // the nodes whose etcd pod is not ready
		removed     string   // the node that is deleted from Kubernetes
		stopped     string   // the node whose kubelet is stopped
		unscheduled string   // the node whose etcd pod is now Pending
		injected    bool     // the test fails regardless of the cluster's state
		noPodList   bool

		excused bool
	}{
		"another cordon":          {title: nodes, cordoned: []string{other}, excused: true},
		"another node not ready":  {title: nodes, stopped: other, excused: true},
		"own cordon too":          {title: nodes, cordoned: []string{self, other}},
		"this node not ready":     {title: nodes, cordoned: []string{other}, stopped: self},
		"no node out":             {title: nodes, injected: true},
		"test of the node":        {title: "clock-skew", cordoned: []string{other}, injected: true},
		"all pods healthy":        {title: pods, cordoned: []string{other}, injected: true},
		"pod waits for a worker":  {title: pods, cordoned: []string{other}, unscheduled: other, excused: true},
		"pod waits for a rebuild": {title: pods, removed: other, unscheduled: other, excused: true},
		"pod on a cordoned node":  {title: pods, cordoned: []string{other}, crashing: []string{other}, excused: true},
		"cordoned master":         {title: pods, cordoned: []string{"ncn-m002"}, unscheduled: other},
		"crash on a healthy node": {title: pods, cordoned: []string{other}, crashing: []string{other, third}},
		"no list of pods":         {title: pods, cordoned: []string{other}, unscheduled: other, noPodList: true},
		"no ready pod": {
			title: pods, cordoned: []string{other, third}, crashing: []string{other, third}, unscheduled: self,
		},
	}

	for name, tt := range tests {
		onRelease(t, name, fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
			k := cluster.Kubernetes()
			k.AddWorkload(memkube.Workload{
				Kind: "StatefulSet", Namespace: "services", Name: "cray-fas-bitnami-etcd", Replicas: 3,
				AntiAffinity: true, Labels: map[string]string{"app": "fas"},
			})

			for _, node := range tt.cordoned {
				k.Cordon(node, "alice")
			}
			for _, pod := range k.Pods() {
				switch {
				case pod.Labels["app"] != "fas":
				case pod.Node == tt.unscheduled:
					k.ChangePod(pod.Ref(), func(p *kube.Pod) { p.Node, p.Phase, p.Conditions = "", kube.Pending, nil })
				case slices.Contains(tt.crashing, pod.Node):
					k.ChangePod(pod.Ref(), func(p *kube.Pod) { p.Conditions = nil })
				}
			}
			if tt.removed != "" {
				k.RemoveNode(tt.removed)
			}
			if tt.stopped != "" {
				k.StopKubelet(tt.stopped)
				time.Sleep(time.Minute) // until the Node is NotReady
			}
			if tt.injected {
				cluster.FailGossTest(self, tt.title)
			}
			if tt.noPodList {
				site.Kube = &countingKube{API: site.Kube}
			}

			test := runSuite(t, site, self, workerSuite)[tt.title]

			require.NotEmpty(t, test.Message)
			require.Equal(t, tt.excused, test.Skipped, test.Message)
			if tt.excused {
				require.Equal(t, "other nodes are out of service: "+other, test.Message)
			}
		})
	}
}

func TestGossListsNothingWithoutAFailureOrUnderTheNodesCordon(t *testing.T) {
	onRelease(t, "1.6", fakes.CSM16, func(t *testing.T, cluster *fakes.Cluster, site *ncn.Site) {
		api := &countingKube{API: site.Kube}
		site.Kube = api

		require.True(t, runSuite(t, site, "ncn-w001", workerSuite)["nodes-ready"].Passed)

		cluster.Kubernetes().Cordon("ncn-w001", "alice")
		require.True(t, runSuite(t, site, "ncn-w001", workerSuite)["nodes-ready"].Failed())
		require.Zero(t, api.lists)
	})
}
