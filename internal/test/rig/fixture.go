package rig

import (
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/fakemodel/fakeaccess"
	"github.com/ncnkit/lifecycle/internal/fakemodel/simenv"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// Fixture is a fake cluster and the site that manages it.
type Fixture struct {
	*fakes.Cluster
	T      *testing.T
	Site   *ncn.Site
	HasCSM bool
	Spec   ncn.Spec // template for the specs that NewSpec returns

	journals *journalSet
}

func newFixture(t *testing.T, cluster *fakes.Cluster, hasCSM bool) *Fixture {
	return &Fixture{
		Cluster: cluster, T: t, Site: cluster.Site(), HasCSM: hasCSM, journals: &journalSet{Journal: cluster.Journal()},
	}
}

// SmallestCSM returns a CSM layout with three nodes of each role.
func SmallestCSM() fakes.Layout { return fakes.Layout{Masters: 3, Workers: 3, Storage: 3} }

// KubeadmLayout returns a kubeadm layout with three masters and three workers.
func KubeadmLayout() fakes.Layout { return fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3} }

// LayoutWith returns a layout that has the named node: standalone for "host1", CSM for "ncn-w001",
// and kubeadm for "worker1".
func LayoutWith(node string) fakes.Layout {
	if strings.HasPrefix(node, "host") {
		return fakes.Layout{Standalone: 3}
	}
	if strings.HasPrefix(node, "ncn-") {
		return SmallestCSM()
	}
	return KubeadmLayout()
}

// Jobs returns a new job service for the site.
func (f *Fixture) Jobs() *job.Service { return NewJobService(f.Site) }

// RoleOf looks up a node's role in the inventory.
func (f *Fixture) RoleOf(name string) lifecycle.Role {
	node, err := f.Node(f.T.Context(), name)
	require.NoError(f.T, err)
	return node.Role
}

// NewSpec returns a copy of f.Spec for the operation and hosts. If the operation needs an image and
// f.Spec has none, it selects the next one.
func (f *Fixture) NewSpec(op ncn.Op, hosts ...string) ncn.Spec {
	spec := f.Spec
	spec.Op = op
	spec.Hosts = hosts
	spec.Role = ncn.AnyRole

	needsImage := op == ncn.OpUpgrade || op == ncn.OpSetBootParameters
	if spec.Image != nil || !needsImage {
		return spec
	}

	image, storageImage := f.Release().NextImages()
	switch isStorage := f.RoleOf(hosts[0]) == ncn.Storage; {
	case !f.HasCSM:
		spec.Image = &ncn.ImageRef{Path: "debian", Version: "13"}
	case isStorage && op == ncn.OpUpgrade:
		spec.StorageImage = &storageImage
	case isStorage:
		spec.Image = &storageImage
	default:
		spec.Image = &image
	}
	return spec
}

// Run runs an operation on the hosts as one job.
func (f *Fixture) Run(op ncn.Op, hosts ...string) error {
	return f.Jobs().Run(f.T.Context(), f.NewSpec(op, hosts...))
}

// RunAll runs the operations on a node in order, and requires that each succeeds.
func (f *Fixture) RunAll(node string, ops ...ncn.Op) {
	f.T.Helper()
	for _, op := range ops {
		require.NoError(f.T, f.Run(op, node), op)
		if op == ncn.OpPowerOn || op == ncn.OpPowerCycle { // neither waits for the boot
			time.Sleep(15 * time.Minute)
		}
	}
}

// RebuildOperations returns the sequence of separate operations that rebuilds a CSM node.
func (f *Fixture) RebuildOperations(node string) []ncn.Op {
	middle := []ncn.Op{
		ncn.OpBackup,
		ncn.OpWipe,
		ncn.OpSetBootParameters,
		ncn.OpReboot,
		ncn.OpRestore,
		ncn.OpPostRebuild,
	}

	if f.RoleOf(node) == ncn.Storage {
		return append(middle, ncn.OpValidate)
	}
	return slices.Concat([]ncn.Op{ncn.OpPrepareEtcd, ncn.OpPreRebuild, ncn.OpDrain}, middle,
		[]ncn.Op{ncn.OpPostRebuildKube, ncn.OpValidate})
}

// PrepareFor brings nodes into the state in which an operation has work to do. Only the first
// node is taken out of service.
func (f *Fixture) PrepareFor(op ncn.Op, nodes ...string) {
	f.T.Helper()
	switch first := nodes[0]; {
	case f.RoleOf(first) == ncn.Standalone: // needs no preparation
	case op == ncn.OpRollback:
		if !f.HasCSM { // the original OS does not record its image
			require.NoError(f.T, f.Run(ncn.OpRebuild, nodes...))
		}
		require.NoError(f.T, f.Run(ncn.OpUpgrade, nodes...))
	case f.RoleOf(first) == ncn.Storage: // has no pods to drain
	case op == ncn.OpWipe && f.HasCSM:
		f.RunAll(first, ncn.OpPrepareEtcd, ncn.OpDrain)
	case op == ncn.OpPowerOff, op == ncn.OpPowerCycle, op == ncn.OpUncordon:
		f.RunAll(first, ncn.OpDrain)
	}
}

// After calls change once, when a step has ended. It replaces the site's observer.
func (f *Fixture) After(step string, change func()) {
	once := sync.OnceFunc(change)
	f.Site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			once()
		}
	}
}

func (f *Fixture) IsCordoned(name string) bool { return IsCordoned(f.Cluster, name) }

// SetPodsReady sets the Ready condition of the pods whose names contain name. An empty node
// matches all nodes.
func (f *Fixture) SetPodsReady(name, node, status string) {
	for _, pod := range f.Kubernetes().Pods() {
		isOnNode := node == "" || pod.Node == node
		if strings.Contains(pod.Name, name) && isOnNode {
			f.Kubernetes().ChangePod(pod.Ref(), func(p *kube.Pod) {
				p.Conditions = []kube.Condition{{Type: "Ready", Status: status}}
			})
		}
	}
}

// AddEtcdOnDistinctNodes adds an etcd StatefulSet with one pod on each of three workers. Source:
// cray-etcd, charts/cray-etcd-base/values.yaml.
func (f *Fixture) AddEtcdOnDistinctNodes() {
	f.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "services", Name: "cray-power-control-bitnami-etcd",
		Replicas: 3, AntiAffinity: true, On: []string{"ncn-w001", "ncn-w002", "ncn-w003"},
		Annotations: map[string]string{"kubectl.kubernetes.io/default-container": "etcd"},
	})
}

// MarkRebootRequired makes every node report that it needs a reboot, and makes f.Spec depend on
// that condition. It asserts nothing.
func (f *Fixture) MarkRebootRequired() {
	f.Site.Conditions = []ncn.Condition{{Name: "always", Script: "true"}}
	f.HandleCommand(
		"condition.always",
		func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error { return nil },
	)
	f.Spec.If = "always"
}

// InstallKured adds the DaemonSet of kured, a competing reboot daemon.
func (f *Fixture) InstallKured() {
	f.Kubernetes().AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "kube-system", Name: "kured"})
}

// StopMultipath disables multipathd on the application node, which is an iSCSI client.
func (f *Fixture) StopMultipath() {
	client, _ := fakeaccess.ClusterOf(f.Cluster).ConnectToClient(simenv.ApplicationNode)
	client.SetServiceEnabled("multipathd.service", false)
}

// AddStaticPod adds the mirror pod of a static pod.
func (f *Fixture) AddStaticPod(name, node string) kube.Pod {
	return f.Kubernetes().AddPod(kube.Pod{Node: node, Meta: kube.Meta{
		Name: name + "-" + node, Annotations: map[string]string{"kubernetes.io/config.mirror": "1"},
	}})
}
