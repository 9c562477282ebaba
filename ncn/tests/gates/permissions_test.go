package gates_test

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/test/level"
	"github.com/ncnkit/lifecycle/internal/test/rig"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// permissionOf names the RBAC permission that a call needs, or returns "" for other services.
func permissionOf(call fakes.Call) string {
	verb, isKube := strings.CutPrefix(string(call.Op), "kube.")
	switch {
	case !isKube:
		return ""
	case call.Op == fakes.KubeEvict, call.Op == fakes.KubeDeletePod:
		return verb
	case call.Op == fakes.KubeRead && call.Detail == "":
		return "list " + call.Name
	}
	return verb + " " + call.Name
}

// An erasure is a sequence of operations that erases a node and returns it to service.
type erasure struct {
	node       string
	operations []rig.Operation
	isDead     bool
	isUpgrade  bool // runs an upgrade job instead of operations
}

// prepare returns a cluster whose node is ready to be erased, and the options for its operations.
func (e erasure) prepare(t *testing.T) (*fakes.Cluster, *ncn.Site, []ncn.Option) {
	layout := fakes.Layout{Masters: 3, Workers: 3, Kubeadm: !strings.HasPrefix(e.node, "ncn-")}
	if !layout.Kubeadm {
		layout.Storage = 3
	}
	if e.isUpgrade {
		layout.Release = fakes.CSM12
	}

	cluster := fakes.NewCluster(t, layout)
	for _, kind := range []string{"DaemonSet", "StatefulSet", "ReplicaSet"} {
		cluster.Kubernetes().AddWorkload(memkube.Workload{
			Kind: kind, Namespace: "default", Name: strings.ToLower(kind), Replicas: 3,
		})
	}
	site := cluster.Site()
	site.PollInterval = 30 * time.Second
	time.Sleep(time.Hour) // so that no node or pod has just started

	opts := []ncn.Option{ncn.AnyRole}
	if e.isDead {
		require.NoError(t, ncn.Backup(t.Context(), site.Host(e.node), opts...))
		rig.CutPower(cluster, e.node)
		time.Sleep(10 * time.Minute) // until Kubernetes has noticed
		opts = append(opts, ncn.Unreachable())
	}
	if e.isDead && layout.Kubeadm {
		opts = append(opts, ncn.EraseDisks(rig.WWNOf(*cluster.Machine(e.node).BlockDevice("/dev/sda"))))
	}
	return cluster, site, opts
}

// run calls the operations until one fails. authorize is called for each request to Kubernetes.
func (e erasure) run(t *testing.T, authorize func(permission string, isErased bool) bool) (isErased bool, err error) {
	synctest.Test(t, func(t *testing.T) {
		cluster, site, opts := e.prepare(t)
		var mu sync.Mutex
		cluster.OnCall(func(call fakes.Call) error {
			mu.Lock()
			defer mu.Unlock()
			if call.Writes && slices.Contains([]string{"wipe", "admit", "remove"}, call.By.Step) {
				isErased = true
			}
			if p := permissionOf(call); p != "" && !authorize(p, isErased) {
				return lifecycle.Denied.Errorf("forbidden: %s", p)
			}
			return nil
		}, nil)

		if e.isUpgrade {
			err = rig.NewJobService(site).Run(t.Context(), rig.UpgradeSpec(e.node))
		}
		for _, operation := range e.operations {
			if err = operation(t.Context(), site.Host(e.node), opts...); err != nil {
				return
			}
		}
	})
	return isErased, err
}

// The test records the requests that follow the erase, so it also covers those of future steps.
func TestMissingPermissionIsFoundBeforeTheErase(t *testing.T) {
	rebuild := []rig.Operation{ncn.Rebuild}
	stepwise := []rig.Operation{ncn.Drain, ncn.Wipe, ncn.Reboot, ncn.Restore, ncn.PostRebuildKube}
	tests := map[string]erasure{
		"kubeadm worker":      {node: "worker2", operations: rebuild},
		"kubeadm master":      {node: "master2", operations: rebuild},
		"dead kubeadm worker": {node: "worker2", operations: rebuild, isDead: true},
		"CSM worker":          {node: "ncn-w002", operations: rebuild},
		"CSM master":          {node: "ncn-m002", operations: rebuild},
		"CSM storage":         {node: "ncn-s002", operations: rebuild},
		"dead CSM worker":     {node: "ncn-w002", operations: rebuild, isDead: true},
		"dead CSM master":     {node: "ncn-m002", operations: rebuild, isDead: true},
		"upgrade":             {node: "ncn-w002", isUpgrade: true},
		"wipe":                {node: "ncn-w002", operations: stepwise},
	}

	for name, e := range level.SampleNamed(t, tests, "kubeadm worker", "dead CSM worker", "wipe") {
		t.Run(name, func(t *testing.T) {
			needed := map[string]bool{}
			_, err := e.run(t, func(permission string, isErased bool) bool {
				if isErased {
					needed[permission] = true
				}
				return true
			})
			require.NoError(t, err)
			require.NotEmpty(t, needed)

			for _, missing := range slices.Sorted(maps.Keys(needed)) {
				t.Run(missing, func(t *testing.T) {
					isErased, err := e.run(t, func(permission string, _ bool) bool { return permission != missing })
					if err != nil {
						require.False(t, isErased, "failed after the erase: %v", err)
						require.ErrorContains(t, err, missing)
					}
				})
			}
		})
	}
}

// A policy can change while a node drains, and a job can be resumed with another account.
func TestPermissionRevokedAfterPlanningLeavesTheNodeIntact(t *testing.T) {
	for _, node := range []string{"master2", "ncn-m002", "ncn-w002"} {
		layout := fakes.Layout{Masters: 3, Workers: 3, Kubeadm: node == "master2"}
		rig.Subtest(t, node, layout, func(t *testing.T, f *rig.Fixture) {
			time.Sleep(time.Hour) // so that no node or pod has just started
			f.OnCall(func(call fakes.Call) error {
				if call.Op == fakes.KubeDeleteNode && rig.IsCordoned(f.Cluster, node) {
					return lifecycle.Denied.Errorf("forbidden")
				}
				return nil
			}, nil)
			jobs := rig.NewJobService(f.Site)
			spec := ncn.Spec{Op: ncn.OpRebuild, Role: ncn.AnyRole, Hosts: []string{node}}

			require.ErrorIs(t, jobs.Run(t.Context(), spec, job.WithID("job")), lifecycle.Denied)
			for _, call := range f.Calls() {
				require.NotContains(t, []string{"wipe", "admit"}, call.By.Step)
				require.NotEqual(t, fakes.EtcdChange, call.Op)
			}

			f.OnCall(nil, nil)
			require.NoError(t, jobs.Continue(t.Context(), "job"))
			require.NoError(t, jobs.Execute(t.Context(), "job"))
			require.False(t, rig.IsCordoned(f.Cluster, node))
		})
	}
}

// These reads happen only while pods are missing, so a recorded run may not contain them.
func TestPermissionToReadWorkloadsIsNeededUnlessWaived(t *testing.T) {
	rig.RunOnKubeadmNode(t, "worker2", rig.WithBMC, func(t *testing.T, n *rig.KubeadmNode) {
		n.Cluster.Kubernetes().AddWorkload(memkube.Workload{Kind: "StatefulSet", Name: "db", Replicas: 3})
		time.Sleep(time.Minute) // until the pods are ready
		n.Cluster.Fail(fakes.Match{Op: fakes.KubeRead, Name: "statefulsets", Count: rig.EveryCall}, lifecycle.Denied)

		require.ErrorIs(t, n.Rebuild(), lifecycle.Denied)
		n.RequireOldSystem()

		require.NoError(t, n.Rebuild(ncn.Waive("workloads", rig.Reason)))
	})
}
