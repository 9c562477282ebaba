package kubenode_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/disruption"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/gate"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/ncn/internal/step"
)

const (
	node = "ncn-w001" // has the leader of Postgres

	passes  lifecycle.Kind = ""
	refused                = lifecycle.Precondition
)

// A row is the outcome of a step after a change to a healthy world.
type row struct {
	name   string
	change change
	want   lifecycle.Kind
	state  string // see world.describe
}

func runRows(t *testing.T, newStep func(*world) lifecycle.Step, base change, rows []row) {
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				all(base, r.change)(w)
				err := stub.Step(w.run.Context(t.Context()), newStep(w))
				require.Equal(t, r.want, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, r.state, w.describe())
				require.Empty(t, w.cluster.UnfiredFaults())
			})
		})
	}
}

// world has three workers. The invariants of whole runs do not apply to its single steps.
type world struct {
	kubenode.Drain
	t       *testing.T
	cluster *fakes.Cluster
	run     stub.Run
}

func newWorld(t *testing.T) *world {
	c := fakes.New(fakes.Layout{Workers: 3})
	worker, err := c.Node(t.Context(), node)
	require.NoError(t, err)
	planned, _ := c.Kubernetes().Node(node)
	const poll = 13 * time.Second // no timeout ends at a poll
	limits := step.Timeouts{Capacity: time.Minute, Services: time.Minute}
	gates := gate.Cluster{Inventory: c, Kube: c.Kube(), PollInterval: poll, Timeouts: limits}
	return &world{t: t, cluster: c, Drain: kubenode.Drain{
		Node: kubenode.Node{
			API:      c.Kube(),
			Machine:  machine.Machine{Node: worker, Exec: c.Exec(), SitePollInterval: poll, Timeouts: limits},
			Snapshot: kube.NodeSnapshot{Node: node, UID: planned.UID, Labels: map[string]string{"site": "label"}},
		},
		Disruption: gate.NewDisruption(gates, worker, time.Minute).WithDrain(),
		Timeout:    2 * time.Minute,
	}}
}

// describe lists how the Node differs from a Node in service, and whether the step has warned.
func (w *world) describe() string {
	n, exists := w.cluster.Kubernetes().Node(node)
	isEviction := func(c fakes.Call) bool { return c.Op == fakes.KubeEvict }
	isSwitchover := func(c fakes.Call) bool {
		return c.Op == fakes.KubeCreateObject && !strings.Contains(c.Detail, disruption.Name)
	}
	var words []string
	for word, holds := range map[string]bool{
		"cordoned": n.Unschedulable,
		"evicted":  slices.ContainsFunc(w.cluster.Calls(), isEviction),
		"labeled":  n.Labels["site"] != "",
		"missing":  !exists,
		"switched": slices.ContainsFunc(w.cluster.Calls(), isSwitchover),
		"tainted":  slices.ContainsFunc(n.Taints, func(t kube.Taint) bool { return t.Key == workload.UnverifiedTaint }),
		"warned":   w.run.Warned,
	} {
		if holds {
			words = append(words, word)
		}
	}
	slices.Sort(words)
	return strings.Join(words, " ")
}

type change = func(*world)

func all(changes ...change) change {
	return func(w *world) {
		for _, c := range changes {
			if c != nil {
				c(w)
			}
		}
	}
}

func changeNode(f func(*kube.Node)) change {
	return func(w *world) { w.cluster.Kubernetes().ChangeNode(node, f) }
}

func cordonedBy(run string) change {
	return func(w *world) {
		require.NoError(w.t, kube.Cordon(w.run.Context(w.t.Context()), w.Node.API, node))
		changeNode(func(n *kube.Node) { n.Annotations["lifecycle.ncnkit.io/cordoned-by"] = run + " 1" })(w)
	}
}

// fault fails a call of the operation, after skip calls.
func fault(op fakes.Op, skip int) change {
	return func(w *world) { w.cluster.Fail(fakes.Match{Op: op, Skip: skip}, stub.Fault) }
}

func bmcReportsOff(isOff bool) change {
	return func(w *world) { w.Node.IsOff = func(context.Context) (bool, error) { return isOff, nil } }
}

func takesOver(run string) change { return func(w *world) { w.Node.CordonedByRun = run } }

func cordonedByHand(w *world)    { w.cluster.Kubernetes().Cordon(node, "kubectl") }
func missing(w *world)           { w.cluster.Kubernetes().RemoveNode(node) }
func missingAtPlanning(w *world) { w.Node.Snapshot.UID = "" }
func replaced(w *world)          { w.Node.Snapshot.UID = "earlier" }
func notReady(w *world)          { changeNode(func(n *kube.Node) { n.Conditions = nil })(w) }
func removesNode(w *world)       { w.RemovesNode = true }
func dryRun(w *world)            { w.run.Dry = true }
func canceled(w *world)          { w.run.Canceled = true }
