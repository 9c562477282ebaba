package kubenode_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
)

const rejoinedKey = "lifecycle.ncnkit.io/rejoined"

func taint(key string) change {
	return changeNode(func(n *kube.Node) { n.Taints = []kube.Taint{{Key: key, Effect: "NoSchedule"}} })
}

func finalizer(names ...string) change {
	return changeNode(func(n *kube.Node) { n.Finalizers = names })
}

type undeletableNodes struct{ kube.API }

func (undeletableNodes) DeleteNode(context.Context, string, string) error { return nil }

func TestNodeIsRemovedOnlyWhileItsMachineIsOff(t *testing.T) {
	probe := func(kind lifecycle.Kind) change { return func(w *world) { w.cluster.Fail(fakes.Exec.On(node), kind) } }
	unreachable := probe(lifecycle.Unavailable)
	finalizedSoon := func(w *world) { time.AfterFunc(20*time.Second, func() { finalizer()(w) }) }
	keepsNodes := func(w *world) { w.Node.API = undeletableNodes{w.Node.API} }
	mayNotCreate := func(w *world) { w.cluster.Fail(fakes.Match{Op: fakes.KubeCreateNode}, lifecycle.Denied) }
	cannotSave := func(w *world) {
		w.Node.Changes = &kubenode.Changes{
			Read: func(context.Context) (kubenode.Facts, error) {
				return kubenode.Facts{NodeSnapshot: kube.NodeSnapshot{UID: w.Node.Snapshot.UID}}, nil
			},
			Save: func(context.Context, kube.NodeSnapshot) error { return refused },
			Load: func(context.Context) (*kube.NodeSnapshot, error) { return nil, nil },
		}
	}
	runRows(t, func(w *world) lifecycle.Step { return w.Node.ReplaceNodeObjectStep() }, bmcReportsOff(true), []row{
		{"off", unreachable, passes, "cordoned labeled"},
		{"the taint is kept", all(unreachable, taint(workload.UnverifiedTaint)), passes, "cordoned labeled tainted"},
		{"a finalizer stays", all(unreachable, cordonedByHand, finalizer("k3s")), lifecycle.Timeout, "cordoned"},
		{"a finalizer ends", all(unreachable, finalizer("k3s"), finalizedSoon), passes, "cordoned labeled"},
		{"the deletion has no effect", all(unreachable, keepsNodes), lifecycle.Unavailable, ""},
		{"the right to create is lost", all(unreachable, mayNotCreate), lifecycle.Denied, ""},
		{"the creation fails", all(unreachable, fault(fakes.KubeCreateNode, 1)), stub.Fault, "missing"},
		{"a pod stays", all(unreachable, fault(fakes.KubeDeletePod, 0)), stub.Fault, "cordoned labeled"},
		{"the machine responds", nil, refused, ""},
		{"a machine with another host key responds", probe(lifecycle.Denied), refused, ""},
		{"the BMC reports power", all(unreachable, bmcReportsOff(false)), refused, ""},
		{"its changes cannot be saved", all(unreachable, cannotSave), refused, ""},
		{"removed already", missing, passes, "cordoned labeled tainted"},
		{"removed, and turned on", all(missing, bmcReportsOff(false)), refused, "cordoned labeled tainted"},
		{"missing since planning", all(missing, missingAtPlanning), passes, "cordoned labeled tainted"},
		{"a kubelet was faster", all(replaced, bmcReportsOff(false)), passes, "cordoned labeled"},
		{"a Node that the plan lacks", all(missingAtPlanning, bmcReportsOff(false)), passes, "cordoned labeled"},
		{"the Node cannot be read", fault(fakes.KubeRead, 0), stub.Fault, ""},
		{"a dry run", dryRun, lifecycle.NotYet, ""},
	})
}

func TestNewNodeLosesItsTaintOnlyBehindACordon(t *testing.T) {
	tainted := taint(workload.UnverifiedTaint)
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
}

func TestMissingNodeIsCreatedBeforeAnInstallingBoot(t *testing.T) {
	runRows(t, func(w *world) lifecycle.Step { return w.Node.TryRecreateStep() }, nil, []row{
		{"present", nil, passes, ""},
		{"missing", missing, passes, "cordoned labeled tainted"},
		{"the creation is refused", all(missing, fault(fakes.KubeCreateNode, 0)), stub.Fault, "missing"},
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
