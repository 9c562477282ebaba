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
	probe := func(kind lifecycle.Kind) change {
		return func(f *fixture) { f.cluster.Fail(fakes.Exec.On(node), kind) }
	}
	unreachable := probe(lifecycle.Unavailable)
	finalizedSoon := func(f *fixture) { time.AfterFunc(20*time.Second, func() { finalizer()(f) }) }
	keepsNodes := func(f *fixture) { f.Node.API = undeletableNodes{f.Node.API} }
	mayNotCreate := func(f *fixture) { f.cluster.Fail(fakes.Match{Op: fakes.KubeCreateNode}, lifecycle.Denied) }
	cannotSave := func(f *fixture) {
		f.Node.Changes = &kubenode.Changes{
			Read: func(context.Context) (kubenode.Facts, error) {
				return kubenode.Facts{NodeSnapshot: kube.NodeSnapshot{UID: f.Node.Snapshot.UID}}, nil
			},
			Save: func(context.Context, kube.NodeSnapshot) error { return refused },
			Load: func(context.Context) (*kube.NodeSnapshot, error) { return nil, nil },
		}
	}

	newStep := func(f *fixture) lifecycle.Step { return f.Node.ReplaceNodeObjectStep() }
	inAllCases := bmcReportsOff
	tests := []testCase{
		{name: "off", given: unreachable, want: passes, wantNode: "cordoned labeled"},
		{
			name:     "the taint is kept",
			given:    all(unreachable, taint(workload.UnverifiedTaint)),
			want:     passes,
			wantNode: "cordoned labeled tainted",
		},
		{
			name:     "a finalizer stays",
			given:    all(unreachable, cordonedByHand, finalizer("k3s")),
			want:     lifecycle.Timeout,
			wantNode: "cordoned",
		},
		{
			name:     "a finalizer ends",
			given:    all(unreachable, finalizer("k3s"), finalizedSoon),
			want:     passes,
			wantNode: "cordoned labeled",
		},
		{name: "the deletion has no effect", given: all(unreachable, keepsNodes), want: lifecycle.Unavailable},
		{name: "the right to create is lost", given: all(unreachable, mayNotCreate), want: lifecycle.Denied},
		{
			name:     "the creation fails",
			given:    all(unreachable, failCall(fakes.KubeCreateNode, 2)),
			want:     stub.Fault,
			wantNode: "missing",
		},
		{
			name:     "a pod stays",
			given:    all(unreachable, failCall(fakes.KubeDeletePod, 1)),
			want:     stub.Fault,
			wantNode: "cordoned labeled",
		},
		{name: "the machine responds", want: refused},
		{name: "a machine with another host key responds", given: probe(lifecycle.Denied), want: refused},
		{name: "the BMC reports power", given: all(unreachable, bmcReportsOn), want: refused},
		{name: "its changes cannot be saved", given: all(unreachable, cannotSave), want: refused},
		{name: "removed already", given: nodeMissing, want: passes, wantNode: "cordoned labeled tainted"},
		{
			name:     "removed, and turned on",
			given:    all(nodeMissing, bmcReportsOn),
			want:     refused,
			wantNode: "cordoned labeled tainted",
		},
		{
			name:     "missing since planning",
			given:    all(nodeMissing, missingAtPlanning),
			want:     passes,
			wantNode: "cordoned labeled tainted",
		},
		{
			name:     "a kubelet was faster",
			given:    all(nodeReplaced, bmcReportsOn),
			want:     passes,
			wantNode: "cordoned labeled",
		},
		{
			name:     "a Node that the plan lacks",
			given:    all(missingAtPlanning, bmcReportsOn),
			want:     passes,
			wantNode: "cordoned labeled",
		},
		{name: "the Node cannot be read", given: failCall(fakes.KubeRead, 1), want: stub.Fault},
		{name: "a dry run", given: dryRun, want: lifecycle.NotYet},
	}
	runCases(t, newStep, tests, inAllCases)
}

func TestNewNodeLosesItsTaintOnlyBehindACordon(t *testing.T) {
	tainted := taint(workload.UnverifiedTaint)
	restored := changeNode(func(n *kube.Node) { n.Annotations[rejoinedKey] = "true" })
	const withCordon, withoutCordon = true, false

	newStep := func(f *fixture) lifecycle.Step { return f.Node.RejoinAndRestoreLabelsStep(withCordon) }
	inAllCases := nodeReplaced
	tests := []testCase{
		{name: "new", want: passes, wantNode: "cordoned labeled"},
		{name: "labels are restored only once", given: restored, want: passes, wantNode: "cordoned"},
		{
			name:     "not ready",
			given:    all(restored, cordonedByHand, notReady),
			want:     lifecycle.Timeout,
			wantNode: "cordoned",
		},
		{
			name:     "the labels fail",
			given:    all(tainted, failCall(fakes.KubePatchNode, 1)),
			want:     stub.Fault,
			wantNode: "tainted",
		},
		{
			name:     "the cordon fails",
			given:    all(tainted, failCall(fakes.KubePatchNode, 2)),
			want:     stub.Fault,
			wantNode: "labeled tainted",
		},
		{
			name:     "the wait is canceled",
			given:    all(nodeMissing, canceled),
			want:     lifecycle.Canceled,
			wantNode: "missing",
		},
	}
	runCases(t, newStep, tests, inAllCases)

	newStep = func(f *fixture) lifecycle.Step { return f.Node.RejoinAndRestoreLabelsStep(withoutCordon) }
	inAllCases = nodeReplaced
	tests = []testCase{
		{name: "a plan without a cordon", given: taint("site"), want: passes, wantNode: "labeled"},
		{
			name:     "a plan without a cordon finds the taint",
			given:    all(restored, tainted),
			want:     passes,
			wantNode: "cordoned",
		},
	}
	runCases(t, newStep, tests, inAllCases)
}

func TestMissingNodeIsCreatedBeforeAnInstallingBoot(t *testing.T) {
	newStep := func(f *fixture) lifecycle.Step { return f.Node.TryRecreateStep() }
	tests := []testCase{
		{name: "present", want: passes},
		{name: "missing", given: nodeMissing, want: passes, wantNode: "cordoned labeled tainted"},
		{
			name:     "the creation is refused",
			given:    all(nodeMissing, failCall(fakes.KubeCreateNode, 1)),
			want:     stub.Fault,
			wantNode: "missing",
		},
	}
	runCases(t, newStep, tests)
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
