package rig

import (
	"io"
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
}

func SmallestCSM() fakes.Layout { return fakes.Layout{Masters: 3, Workers: 3, Storage: 3} }
func PlainLayout() fakes.Layout { return fakes.Layout{Kubeadm: true, Masters: 3, Workers: 3} }

func LayoutWith(node string) fakes.Layout {
	if strings.HasPrefix(node, "ncn-") {
		return SmallestCSM()
	}
	return PlainLayout()
}

// PlayTable runs a subtest on a new cluster with the given layout. The site polls once a minute,
// and its validation times out after 3 minutes.
func PlayTable(t *testing.T, name string, layout fakes.Layout, scene func(*testing.T, *Fixture)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			c := fakes.NewCluster(t, layout)
			w := &Fixture{Cluster: c, T: t, Site: c.Site(), HasCSM: !layout.Kubeadm}
			w.Site.PollInterval = time.Minute
			w.Site.Timeouts.Validation = 3 * time.Minute
			scene(t, w)
		})
	})
}

func (w *Fixture) Jobs() *job.Service { return NewJobService(w.Site) }

func (w *Fixture) RoleOf(name string) lifecycle.Role {
	node, err := w.Node(w.T.Context(), name)
	require.NoError(w.T, err)
	return node.Role
}

func (w *Fixture) NewSpec(op ncn.Op, hosts ...string) ncn.Spec {
	spec := w.Spec
	spec.Op, spec.Hosts, spec.Role = op, hosts, ncn.AnyRole
	needsImage := op == ncn.OpUpgrade || op == ncn.OpSetBootParameters
	if spec.Image != nil || !needsImage {
		return spec
	}
	image, ofStorage := w.Release().NextImages()
	switch isStorage := w.RoleOf(hosts[0]) == ncn.Storage; {
	case !w.HasCSM:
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

func (w *Fixture) Run(op ncn.Op, hosts ...string) error {
	return w.Jobs().Run(w.T.Context(), w.NewSpec(op, hosts...))
}

func (w *Fixture) RunAll(node string, ops ...ncn.Op) {
	w.T.Helper()
	for _, op := range ops {
		require.NoError(w.T, w.Run(op, node), op)
		if op == ncn.OpPowerOn || op == ncn.OpPowerCycle { // neither waits for the boot
			time.Sleep(15 * time.Minute)
		}
	}
}

// FlowOf returns the operations of the specification's rebuild.
func (w *Fixture) FlowOf(node string) []ncn.Op {
	middle := []ncn.Op{
		ncn.OpBackup,
		ncn.OpWipe,
		ncn.OpSetBootParameters,
		ncn.OpReboot,
		ncn.OpRestore,
		ncn.OpPostRebuild,
	}
	if w.RoleOf(node) == ncn.Storage {
		return append(middle, ncn.OpValidate)
	}
	return slices.Concat([]ncn.Op{ncn.OpPrepareEtcd, ncn.OpPreRebuild, ncn.OpDrain}, middle,
		[]ncn.Op{ncn.OpPostRebuildKube, ncn.OpValidate})
}

// PrepareFor brings nodes into the state in which an operation has work to do. Only the first
// node is taken out of service.
func (w *Fixture) PrepareFor(op ncn.Op, nodes ...string) {
	w.T.Helper()
	switch first := nodes[0]; {
	case op == ncn.OpRollback:
		if !w.HasCSM { // the first system does not name its image
			require.NoError(w.T, w.Run(ncn.OpRebuild, nodes...))
		}
		require.NoError(w.T, w.Run(ncn.OpUpgrade, nodes...))
	case w.RoleOf(first) == ncn.Storage:
	case op == ncn.OpWipe && w.HasCSM:
		w.RunAll(first, ncn.OpPrepareEtcd, ncn.OpDrain)
	case op == ncn.OpPowerOff, op == ncn.OpPowerCycle, op == ncn.OpUncordon:
		w.RunAll(first, ncn.OpDrain)
	}
}

// After calls change once, when a step has ended.
func (w *Fixture) After(step string, change func()) {
	once := sync.OnceFunc(change)
	w.Site.Observer = func(e lifecycle.Event) {
		if e.Type == lifecycle.EventResult && e.Step == step {
			once()
		}
	}
}

func (w *Fixture) IsCordoned(name string) bool { return IsCordoned(w.Cluster, name) }

// SetPodsReady sets the Ready condition of the pods whose names contain name. An empty node
// matches all nodes.
func (w *Fixture) SetPodsReady(name, node, status string) {
	for _, pod := range w.Kubernetes().Pods() {
		if strings.Contains(pod.Name, name) && (node == "" || pod.Node == node) {
			w.Kubernetes().ChangePod(pod.Ref(), func(p *kube.Pod) {
				p.Conditions = []kube.Condition{{Type: "Ready", Status: status}}
			})
		}
	}
}

// AddEtcdOnDistinctNodes follows cray-etcd, charts/cray-etcd-base/values.yaml.
func (w *Fixture) AddEtcdOnDistinctNodes() {
	w.Kubernetes().AddWorkload(memkube.Workload{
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
func (w *Fixture) RequireReboot() {
	w.Site.Conditions = []ncn.Condition{{Name: "always", Script: "true"}}
	w.HandleCommand(
		"condition.always",
		func(*fakes.Machine, []string, io.Reader, io.Writer, io.Writer) error { return nil },
	)
	w.Spec.If = "always"
}

func (w *Fixture) InstallKured() {
	w.Kubernetes().AddWorkload(memkube.Workload{Kind: "DaemonSet", Namespace: "kube-system", Name: "kured"})
}

func (w *Fixture) StopMultipath() {
	client, _ := fakeaccess.ClusterOf(w.Cluster).ConnectToClient(simenv.ApplicationNode)
	client.SetServiceEnabled("multipathd.service", false)
}

// AddStaticPod adds the mirror pod of a static pod.
func (w *Fixture) AddStaticPod(name, node string) kube.Pod {
	return w.Kubernetes().AddPod(kube.Pod{Node: node, Meta: kube.Meta{
		Name: name + "-" + node, Annotations: map[string]string{"kubernetes.io/config.mirror": "1"},
	}})
}
