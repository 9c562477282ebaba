package kubenode_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
)

const rejoinedKey = "lifecycle.ncnkit.io/rejoined"

func TestNodeIsRemovedOnlyWhileItsMachineIsOff(t *testing.T) {
	probe := func(kind lifecycle.Kind) change { return func(w *world) { w.cluster.Fail(fakes.Exec.On(node), kind) } }
	silent := probe(lifecycle.Unavailable)
	differs := func(w *world) { w.Node.MayRemove = func(context.Context) error { return refused } }
	runRows(t, func(w *world) lifecycle.Step { return w.Node.DeleteNodeObjectStep() }, bmcReportsOff(true), []row{
		{"off", silent, passes, "missing"},
		{"the machine answers", nil, refused, ""},
		{"a machine with another host key answers", probe(lifecycle.Denied), refused, ""},
		{"the BMC reports power", all(silent, bmcReportsOff(false)), refused, ""},
		{"the Node differs from the plan", all(silent, differs), refused, ""},
		{"removed already", missing, passes, "missing"},
		{"a new Node stays", replaced, passes, ""},
		{"a Node that the plan lacks stays", missingAtPlanning, passes, ""},
		{"the Node cannot be read", fault(fakes.KubeRead, 0), stub.Fault, ""},
		{"a dry run", dryRun, lifecycle.NotYet, ""},
	})
}

func TestNewNodeLosesItsTaintOnlyBehindACordon(t *testing.T) {
	taint := func(key string) change {
		return changeNode(func(n *kube.Node) { n.Taints = []kube.Taint{{Key: key, Effect: "NoSchedule"}} })
	}
	tainted := taint(kubenode.JoinTaint)
	restored := changeNode(func(n *kube.Node) { n.Annotations[rejoinedKey] = "true" })
	runRows(t, func(w *world) lifecycle.Step { return w.Node.RejoinAndRestoreLabelsStep(true) }, replaced, []row{
		{"new", nil, passes, "cordoned labeled"},
		{"labels are restored only once", restored, passes, "cordoned"},
		{"not ready", all(restored, cordonedByHand, notReady), lifecycle.Timeout, "cordoned"},
		{"the labels fail", all(tainted, fault(fakes.KubePatchNode, 0)), stub.Fault, "tainted"},
		{"the cordon fails", all(tainted, fault(fakes.KubePatchNode, 1)), stub.Fault, "labeled tainted"},
		{"the wait is canceled", all(missing, canceled), lifecycle.Canceled, "missing"},
	})
	runRows(t, func(w *world) lifecycle.Step { return w.Node.RejoinAndRestoreLabelsStep(false) }, replaced, []row{
		{"a plan without a cordon", taint("site"), passes, "labeled"},
		{"a plan without a cordon finds the taint", all(restored, tainted), passes, "cordoned"},
	})
	pollTwice := func(w *world) lifecycle.Step {
		poll := w.Node.NewEarlyCordon()
		return lifecycle.Step{Do: func(ctx context.Context) error { poll(ctx); poll(ctx); return nil }}
	}
	runRows(t, pollTwice, replaced, []row{
		{"an early cordon is retried", fault(fakes.KubePatchNode, 0), passes, "cordoned labeled"},
	})
	runRows(t, func(w *world) lifecycle.Step { return w.Node.TryCordonStep() }, nil, []row{
		{"a node that is off", nil, passes, "cordoned"},
		{"Kubernetes may need the node", fault(fakes.KubeRead, 0), passes, "warned"},
	})
}

func TestHasLostLabels(t *testing.T) {
	had := kube.NodeSnapshot{UID: "old"}
	restored := kube.NodeSnapshot{UID: "new", Annotations: map[string]string{rejoinedKey: "true"}}
	require.True(t, kubenode.HasLostLabels(kube.NodeSnapshot{}, had))
	require.True(t, kubenode.HasLostLabels(kube.NodeSnapshot{UID: "new"}, had))
	require.False(t, kubenode.HasLostLabels(had, had))
	require.False(t, kubenode.HasLostLabels(restored, had))
	require.False(t, kubenode.HasLostLabels(had, kube.NodeSnapshot{}))
}
