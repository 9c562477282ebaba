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

func SmallestCSM() fakes.Layout { return fakes.Layout{Masters: 3, Workers: 3, Storage: 3} }
func PlainLayout() fakes.Layout { return fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3} }

func LayoutWith(node string) fakes.Layout {
	if strings.HasPrefix(node, "host") {
		return fakes.Layout{Standalone: 3}
	}
	if strings.HasPrefix(node, "ncn-") {
		return SmallestCSM()
	}
	return PlainLayout()
}

func (f *Fixture) Jobs() *job.Service { return NewJobService(f.Site) }

func (f *Fixture) RoleOf(name string) lifecycle.Role {
	node, err := f.Node(f.T.Context(), name)
	require.NoError(f.T, err)
	return node.Role
}

func (f *Fixture) NewSpec(op ncn.Op, hosts ...string) ncn.Spec {
	spec := f.Spec
	spec.Op, spec.Hosts, spec.Role = op, hosts, ncn.AnyRole
	needsImage := op == ncn.OpUpgrade || op == ncn.OpSetBootParameters
	if spec.Image != nil || !needsImage {
		return spec
	}
	image, ofStorage := f.Release().NextImages()
	switch isStorage := f.RoleOf(hosts[0]) == ncn.Storage; {
	case !f.HasCSM:
		spec.Image = &ncn.ImageRef{Path: "debian", Version: "13"}
	case isStorage && op == ncn.OpUpgrade:
		spec.StorageImage = &ofStorage
	case isStorage:
		spec.Image = &ofStorage
	default:
		spec.Image = &image
	}
	return spec
}

func (f *Fixture) Run(op ncn.Op, hosts ...string) error {
	return f.Jobs().Run(f.T.Context(), f.NewSpec(op, hosts...))
}

func (f *Fixture) RunAll(node string, ops ...ncn.Op) {
	f.T.Helper()
	for _, op := range ops {
		require.NoError(f.T, f.Run(op, node), op)
		if op == ncn.OpPowerOn || op == ncn.OpPowerCycle { // neither waits for the boot
			time.Sleep(15 * time.Minute)
		}
	}
}

// FlowOf returns the operations of the specification's rebuild.
func (f *Fixture) FlowOf(node string) []ncn.Op {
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
	case f.RoleOf(first) == ncn.Standalone:
	case op == ncn.OpRollback:
		if !f.HasCSM { // the first system does not name its image
			require.NoError(f.T, f.Run(ncn.OpRebuild, nodes...))
		}
		require.NoError(f.T, f.Run(ncn.OpUpgrade, nodes...))
	case f.RoleOf(first) == ncn.Storage:
	case op == ncn.OpWipe && f.HasCSM:
		f.RunAll(first, ncn.OpPrepareEtcd, ncn.OpDrain)
	case op == ncn.OpPowerOff, op == ncn.OpPowerCycle, op == ncn.OpUncordon:
		f.RunAll(first, ncn.OpDrain)
	}
}

// After calls change once, when a step has ended.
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
		if strings.Contains(pod.Name, name) && (node == "" || pod.Node == node) {
			f.Kubernetes().ChangePod(pod.Ref(), func(p *kube.Pod) {
				p.Conditions = []kube.Condition{{Type: "Ready", Status: status}}
			})
		}
	}
}

// AddEtcdOnDistinctNodes follows cray-etcd, charts/cray-etcd-base/values.yaml.
func (f *Fixture) AddEtcdOnDistinctNodes() {
	f.Kubernetes().AddWorkload(memkube.Workload{
		Kind: "StatefulSet", Namespace: "services", Name: "cray-power-control-bitnami-etcd",
		Replicas: 3, AntiAffinity: true, On: []string{"ncn-w001", "ncn-w002", "ncn-w003"},
		Annotations: map[string]string{"kubectl.kubernetes.io/default-container": "etcd"},
	})
}

func RequireFailedCheck(t *testing.T, err error, name string) *ncn.CheckError {
	t.Helper()
	var failed *ncn.CheckError
	require.ErrorAs(t, err, &failed)
	require.Equal(t, name, failed.Check, "%v", err)
	require.Equal(t, failed.Waivable, strings.Contains(err.Error(), "("+name+" can be waived)"), "%v", err)
	return failed
}

// RequireReboot gives the requests a condition that always holds.
func (f *Fixture) RequireReboot() {
	f.Site.Conditions = []ncn.Condition{{Name: "always", Script: "true"}}
	f.HandleCommand(
		"condition.always",
		func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error { return nil },
	)
	f.Spec.If = "always"
}

func (f *Fixture) InstallKured() {
	f.Kubernetes().AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "kube-system", Name: "kured"})
}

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
