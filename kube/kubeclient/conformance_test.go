package kubeclient_test

import (
	"context"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/kubelease"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
	"github.com/ncnkit/lifecycle/kube/kubetest"
	"github.com/ncnkit/lifecycle/ncn"
)

func runConformanceSuite(t *testing.T, cluster *fakes.Cluster, api kube.API, object kube.ObjectQuery) {
	t.Helper()
	kubernetes := cluster.Kubernetes()
	kubetest.Run(t, kubetest.Harness{
		API:       api,
		Node:      "ncn-w001",
		Object:    object,
		Compact:   fakeaccess.ClusterOf(cluster).KubeAdmin().CompactWatchHistory,
		AddPod:    func(_ context.Context, p kube.Pod) error { kubernetes.AddPod(p); return nil },
		AddBudget: func(_ context.Context, b kube.PodDisruptionBudget) error { kubernetes.AddBudget(b); return nil },
	})
}

func TestConformance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster, _, api := newTestCluster(t, fakes.Layout{Masters: 1, Workers: 2})

		runConformanceSuite(t, cluster, api, kube.ObjectQuery{
			Version: "v1", Resource: "configmaps", Namespace: "nexus", Name: "cray-precache-images",
		})
	})
}

// formatPermission formats one RBAC permission, such as "list policy/poddisruptionbudgets".
func formatPermission(verb, group, resource string) string {
	return verb + " " + group + "/" + resource
}

// The positions of the roles in clusterrole.yaml.
const (
	clusterWideRole = 0
	postgresRole    = 1
	locksRole       = 2
	probeRole       = 4
)

// rolePermissions returns the permissions of the nth role in clusterrole.yaml.
func rolePermissions(t *testing.T, n int) (all []string) {
	t.Helper()
	var role rbacv1.ClusterRole
	require.NoError(t, yaml.Unmarshal([]byte(strings.Split(kubeclient.ClusterRoleYAML(), "---")[n]), &role))
	wantKind := "Role"
	if role.Namespace == "" {
		wantKind = "ClusterRole"
	}
	require.Equal(t, wantKind, role.Kind)
	require.Equal(t, rbacv1.SchemeGroupVersion.String(), role.APIVersion)

	for _, rule := range role.Rules {
		for _, group := range rule.APIGroups {
			for _, resource := range rule.Resources {
				for _, verb := range rule.Verbs {
					all = append(all, formatPermission(verb, group, resource))
				}
			}
		}
	}
	slices.Sort(all)
	return all
}

// Package kube works with exactly the permissions of the cluster role, and uses each of them.
func TestClusterRole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		granted := rolePermissions(t, clusterWideRole)
		grantedForLocks := rolePermissions(t, locksRole)
		var mu sync.Mutex
		used, missing := map[string]bool{}, map[string]bool{}
		cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1, Workers: 3})
		allow := func(verb, group, resource, subresource, namespace string) bool {
			mu.Lock()
			defer mu.Unlock()

			resource = path.Join(resource, subresource)
			permission := formatPermission(verb, group, resource)
			isSuiteResource := resource == "configmaps" || permission == "create /pods"
			isForSuite := namespace == "kubetest" && isSuiteResource
			isForLocks := namespace == "kube-system" && slices.Contains(grantedForLocks, permission)
			if isForSuite || isForLocks {
				return true
			}

			if !slices.Contains(granted, permission) {
				missing[permission] = true
				return false
			}
			used[permission] = true
			return true
		}
		api := startAPIServer(t, fakekube.Config{Cluster: cluster, Allow: allow}).newClient(t)

		runConformanceSuite(t, cluster, api, kube.ObjectQuery{})
		runRebuildChecks(t, cluster, api)
		site := cluster.Site()
		site.Kube = api
		require.NoError(t, ncn.CheckPrerequisites(t.Context(), site.Host("ncn-w001")))
		readNodeState(t, cluster, api)
		require.NoError(t, workload.Check(t.Context(), api, "ncn-w001", []workload.Workload{
			{Namespace: "gone", APIVersion: "apps/v1", Kind: "DaemonSet", Name: "a", Ready: 1},
			{Namespace: "gone", APIVersion: "apps/v1", Kind: "ReplicaSet", Name: "a", Ready: 1},
			{Namespace: "gone", APIVersion: "apps/v1", Kind: "StatefulSet", Name: "a", Ready: 1},
		}, new(workload.Stability)))
		predictJobsAndOutages(t, cluster, api)
		drainAndRemoveNode(t, cluster, api)

		mu.Lock()
		defer mu.Unlock()
		require.Empty(t, missing, "the role is missing these permissions")
		all := slices.Sorted(maps.Keys(used))
		require.Empty(t, cmp.Diff(granted, all), "the role has permissions that nothing uses (-)")
	})
}

// runRebuildChecks makes the reads of the checks before a rebuild.
func runRebuildChecks(t *testing.T, cluster *fakes.Cluster, api kube.API) {
	t.Helper()
	ctx := t.Context()
	site := cluster.Site()
	site.Kube = api
	require.NoError(t, ncn.PreRebuild(ctx, site.Host("ncn-w001"), ncn.Worker))
	_, err := api.Nodes(ctx)
	require.NoError(t, err)

	require.NoError(t, cluster.Kubernetes().SetObject(kube.Object{JSON: []byte(`{"apiVersion": "v1",
		"kind": "PersistentVolume", "metadata": {"name": "a"}, "spec": {"csi": {"driver": "driver.longhorn.io"}}}`)}))
	require.NoError(t, cluster.Kubernetes().SetObject(kube.Object{JSON: []byte(`{"apiVersion": "longhorn.io/v1beta2",
		"kind": "Replica", "metadata": {"namespace": "longhorn-system", "name": "a"}}`)}))
	spec := ncn.Spec{Op: ncn.OpRebuild, Role: ncn.Worker, Hosts: []string{"ncn-w003"}}
	spec.Drain = &ncn.DrainArgs{Namespaces: map[string]kube.Rule{"monitoring": {Action: kube.Skip}}}
	preview, _ := job.New(site.Journal, ncn.Kind(site)).Preview(ctx, spec, job.SkipSteps())
	require.NoError(t, preview.Err())
}

// drainAndRemoveNode drains and removes a node, with a pod that a budget blocks and that is
// therefore deleted.
func drainAndRemoveNode(t *testing.T, cluster *fakes.Cluster, api kube.API) {
	t.Helper()
	ctx := t.Context()
	kubernetes := cluster.Kubernetes()
	kubernetes.AddWorkload(newWorkload("web", 2, "ncn-w002", "ncn-w003"))
	kubernetes.AddBudget(kube.PodDisruptionBudget{Meta: kube.Meta{Name: "web"}, MinAvailable: "2",
		Selector: &kube.Selector{MatchLabels: map[string]string{"app": "web"}}})
	kubernetes.AllowBudgetOverride("default")

	p, err := kube.PredictDrain(ctx, api, "ncn-w002")
	require.NoError(t, err)
	require.True(t, slices.ContainsFunc(p.BlockedPods(), func(f kube.PodPrediction) bool {
		return strings.HasPrefix(f.Pod.Name, "web-")
	}))

	snapshot, err := kube.SnapshotNode(ctx, api, "ncn-w002")
	require.NoError(t, err)
	require.NoError(t, kube.Drain(ctx, api, "ncn-w002", kube.WithTimeout(time.Minute),
		kube.WithPollInterval(100*time.Millisecond),
		kube.WithPolicy(kube.Policy{
			EmptyDir: true, Default: kube.Rule{Action: kube.Skip},
			Namespaces: map[string]kube.Rule{"default": {Action: kube.Delete, Reason: "a test"}},
		})))
	require.Empty(t, podsToEvict(cluster, "ncn-w002", "default"))

	off := func(context.Context) (bool, error) { return true, nil }
	require.NoError(t, kube.RemoveNode(ctx, api, snapshot, kube.WithPowerOffCheck(off)))
	_, err = api.Node(ctx, "ncn-w002")
	require.ErrorIs(t, err, lifecycle.NotFound)
}

// readNodeState reads a node's attached volumes and its kubelet's lease.
func readNodeState(t *testing.T, cluster *fakes.Cluster, api kube.API) {
	t.Helper()
	want := []string{"kubernetes.io/csi/rbd^1"}
	cluster.Kubernetes().ChangeNode("ncn-w001", func(n *kube.Node) { n.Volumes = want })
	volumes, err := kube.AttachedVolumes(t.Context(), api, "ncn-w001")
	require.NoError(t, err)
	require.Equal(t, want, volumes)

	beat, err := kubelease.LastHeartbeat(t.Context(), api, "ncn-w001")
	require.NoError(t, err)
	require.WithinDuration(t, time.Now(), beat, time.Minute)
}

func TestNamespacedRoles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		everywhere := rolePermissions(t, clusterWideRole)
		local := map[string][]string{
			"services":    rolePermissions(t, postgresRole),
			"kube-system": rolePermissions(t, locksRole),
		}
		require.Equal(t, []string{"create /configmaps", "update /configmaps"}, local["kube-system"])
		cluster := fakes.NewCluster(t, fakes.Layout{Workers: 3, Pace: 100})
		allow := func(verb, group, resource, subresource, namespace string) bool {
			permission := formatPermission(verb, group, path.Join(resource, subresource))
			return slices.Contains(everywhere, permission) || slices.Contains(local[namespace], permission)
		}
		api := startAPIServer(t, fakekube.Config{Cluster: cluster, Allow: allow}).newClient(t)
		leaderNode := func() string {
			list, err := api.Pods(t.Context(), kube.PodQuery{Labels: "spilo-role=master"})
			require.NoError(t, err)
			return list.Pods[0].Node
		}

		for range 2 { // the second switchover replaces the key of the first
			from := leaderNode()
			site := cluster.Site()
			site.Kube = api
			require.NoError(t, ncn.Reboot(t.Context(), site.Host(from)))
			require.NotEqual(t, from, leaderNode())
		}

		requests := slices.DeleteFunc(cluster.Calls(), func(call fakes.Call) bool {
			return call.Op != fakes.KubeCreateObject || !strings.HasPrefix(call.Detail, "services/")
		})
		require.Len(t, requests, 2)
	})
}

func TestProbeNeedsItsRole(t *testing.T) {
	tests := map[string]struct {
		permissions []string // in the probe's namespace
		wantErr     error
		wantPod     bool
	}{
		"bound":     {permissions: rolePermissions(t, probeRole), wantPod: true},
		"not bound": {wantErr: lifecycle.Denied},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				everywhere := rolePermissions(t, clusterWideRole)
				local := map[string][]string{
					"kube-system":     rolePermissions(t, locksRole),
					"lifecycle-probe": tt.permissions,
				}
				allow := func(verb, group, resource, subresource, namespace string) bool {
					permission := formatPermission(verb, group, path.Join(resource, subresource))
					return slices.Contains(everywhere, permission) || slices.Contains(local[namespace], permission)
				}
				cluster := fakes.NewCluster(t, fakes.Layout{Kubeadm: true, NoBMC: true, Masters: 1, Workers: 2})
				site := cluster.Site()
				site.Kube = startAPIServer(t, fakekube.Config{Cluster: cluster, Allow: allow}).newClient(t)
				spec := ncn.Spec{Checks: []ncn.Use{{Name: "new-pods"}}}

				err := ncn.CheckProbePermissions(t.Context(), site.Host("worker1"))
				rebootErr := ncn.Reboot(t.Context(), site.Host("worker1"), spec)

				require.ErrorIs(t, err, tt.wantErr)
				require.Equal(t, tt.wantPod, rebootErr == nil, "a requested probe must run: %v", rebootErr)
				isCreation := func(call fakes.Call) bool { return call.Op == fakes.KubeCreatePod }
				require.Equal(t, tt.wantPod, slices.ContainsFunc(cluster.Calls(), isCreation))
			})
		})
	}
}
