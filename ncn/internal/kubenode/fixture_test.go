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

// A testCase changes a healthy cluster, and states the expected outcome of a step.
type testCase struct {
	name     string
	given    change
	want     lifecycle.Kind
	wantNode string // how the Node then differs from one in service; see describeNode
}

// runCases runs the step for each case, in a cluster with the changes common and given.
func runCases(t *testing.T, newStep func(*fixture) lifecycle.Step, tests []testCase, common ...change) {
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				all(all(common...), tt.given)(f)

				err := stub.Step(f.run.Context(t.Context()), newStep(f))

				require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
				require.Equal(t, tt.wantNode, f.describeNode())
				require.Empty(t, f.cluster.UnfiredFaults())
			})
		})
	}
}

// fixture runs single steps on one of three workers, so the invariants of whole runs do not apply.
type fixture struct {
	kubenode.Drain
	t       *testing.T
	cluster *fakes.Cluster
	run     stub.Run
}

func newFixture(t *testing.T) *fixture {
	c := fakes.New(fakes.Layout{Workers: 3})
	worker, err := c.Node(t.Context(), node)
	require.NoError(t, err)
	planned, _ := c.Kubernetes().Node(node)

	const poll = 13 * time.Second // no timeout ends at a poll
	limits := step.Timeouts{Capacity: time.Minute, Services: time.Minute}
	gates := gate.Cluster{Inventory: c, Kube: c.Kube(), PollInterval: poll, Timeouts: limits}
	return &fixture{t: t, cluster: c, Drain: kubenode.Drain{
		Node: kubenode.Node{
			API:      c.Kube(),
			Machine:  machine.Machine{Node: worker, Exec: c.Exec(), SitePollInterval: poll, Timeouts: limits},
			Snapshot: kube.NodeSnapshot{Node: node, UID: planned.UID, Labels: map[string]string{"site": "label"}},
		},
		Disruption: gate.NewDisruption(gates, worker, time.Minute).WithDrain(),
		Timeout:    2 * time.Minute,
	}}
}

// describeNode lists how the Node differs from a Node in service, and whether the step has warned.
func (f *fixture) describeNode() string {
	n, exists := f.cluster.Kubernetes().Node(node)
	isEviction := func(c fakes.Call) bool { return c.Op == fakes.KubeEvict }
	isSwitchover := func(c fakes.Call) bool {
		return c.Op == fakes.KubeCreateObject && !strings.Contains(c.Detail, disruption.Name)
	}

	var words []string
	for word, holds := range map[string]bool{
		"cordoned": n.Unschedulable,
		"evicted":  slices.ContainsFunc(f.cluster.Calls(), isEviction),
		"labeled":  n.Labels["site"] != "",
		"missing":  !exists,
		"switched": slices.ContainsFunc(f.cluster.Calls(), isSwitchover),
		"tainted":  slices.ContainsFunc(n.Taints, func(t kube.Taint) bool { return t.Key == workload.UnverifiedTaint }),
		"warned":   f.run.Warned,
	} {
		if holds {
			words = append(words, word)
		}
	}
	slices.Sort(words)
	return strings.Join(words, " ")
}

type change = func(*fixture)

func all(changes ...change) change {
	return func(f *fixture) {
		for _, c := range changes {
			if c != nil {
				c(f)
			}
		}
	}
}

func changeNode(edit func(*kube.Node)) change {
	return func(f *fixture) { f.cluster.Kubernetes().ChangeNode(node, edit) }
}

func cordonedBy(run string) change {
	return func(f *fixture) {
		require.NoError(f.t, kube.Cordon(f.run.Context(f.t.Context()), f.Node.API, node))
		changeNode(func(n *kube.Node) { n.Annotations["lifecycle.ncnkit.io/cordoned-by"] = run + " 1" })(f)
	}
}

// failCall fails the nth call of the operation. The first call is 1.
func failCall(op fakes.Op, nth int) change {
	return func(f *fixture) { f.cluster.Fail(fakes.Match{Op: op, Skip: nth - 1}, stub.Fault) }
}

func bmcReportsOff(f *fixture) {
	f.Node.IsOff = func(context.Context) (bool, error) { return true, nil }
}

func bmcReportsOn(f *fixture) {
	f.Node.IsOff = func(context.Context) (bool, error) { return false, nil }
}

func takesOver(run string) change { return func(f *fixture) { f.Node.CordonedByRun = run } }

func cordonedByHand(f *fixture)    { f.cluster.Kubernetes().Cordon(node, "kubectl") }
func nodeMissing(f *fixture)       { f.cluster.Kubernetes().RemoveNode(node) }
func missingAtPlanning(f *fixture) { f.Node.Snapshot.UID = "" }
func nodeReplaced(f *fixture)      { f.Node.Snapshot.UID = "earlier" }
func notReady(f *fixture)          { changeNode(func(n *kube.Node) { n.Conditions = nil })(f) }
func removesNode(f *fixture)       { f.RemovesNode = true }
func dryRun(f *fixture)            { f.run.Dry = true }
func canceled(f *fixture)          { f.run.Canceled = true }
