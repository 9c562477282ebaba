package kubenode_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn/internal/kubenode"
)

var (
	ownCordon  = cordonedBy(stub.RunID)
	unverified = taint(workload.UnverifiedTaint)
)

func noAPI(w *world) { w.cluster.Fail(fakes.KubeRead.On("").Times(9999), lifecycle.Unavailable) }

// newService belongs to a disruption that the run "earlier" has begun.
func (w *world) newService() kubenode.Service {
	owns := func(_ context.Context, owner string) bool { return owner == stub.RunID || owner == "earlier" }
	return kubenode.Service{Node: w.Node, OwnsCordon: owns, ConfirmReservation: context.Context.Err}
}

func TestVerifiedNodeLosesOnlyTheCordonOfItsDisruption(t *testing.T) {
	runRows(t, func(w *world) lifecycle.Step { return w.newService().ReturnStep(nil) }, unverified, []row{
		{"the run's cordon", ownCordon, passes, ""},
		{"no cordon", nil, passes, ""},
		{"an inherited cordon", cordonedBy("earlier"), passes, ""},
		{"a cordon that the plan takes over", all(cordonedBy("drain/1"), takesOver("drain/1")), passes, ""},
		{"a cordon of another run", all(cordonedBy("other"), takesOver("ended")), refused, "cordoned tainted"},
		{"a cordon of a drain", cordonedBy("drain/1"), passes, "cordoned warned"},
		{"a cordon of a forced unlock", cordonedBy("unlock/1"), passes, "cordoned warned"},
		{"a cordon of an operator", cordonedByHand, passes, "cordoned warned"},
		{"the taint stays", all(ownCordon, fault(fakes.KubePatchNode, 0)), stub.Fault, "cordoned tainted"},
		{"the uncordon fails", all(ownCordon, fault(fakes.KubePatchNode, 1)), stub.Fault, "cordoned"},
		{"no Node", missing, lifecycle.NotFound, "missing"},
	})
	withPendingItem := func(w *world) lifecycle.Step {
		return w.newService().ReturnStep(func(context.Context) error { return refused })
	}
	runRows(t, withPendingItem, ownCordon, []row{{"the check before refuses", nil, refused, "cordoned"}})
}

func TestUnverifiedNodeAlwaysHasItsTaintOrItsCordon(t *testing.T) {
	runRows(t, func(w *world) lifecycle.Step { return w.newService().TaintStep() }, ownCordon, []row{
		{"drained", nil, passes, "cordoned tainted"},
		{"a running node waits for the API", noAPI, lifecycle.Timeout, "cordoned"},
	})
	runRows(t, func(w *world) lifecycle.Step { return w.newService().TryTaintStep() }, nil, []row{
		{"down", nil, passes, "cordoned tainted"},
		{"Kubernetes may need the node", noAPI, passes, ""},
		{"a storage node", func(w *world) { w.Node.Machine.Node.Role = lifecycle.Storage }, passes, ""},
	})
	runRows(t, func(w *world) lifecycle.Step { return w.newService().UntaintStep() }, unverified, []row{
		{"uncordoned before the verification", nil, passes, "cordoned"},
		{"the cordon fails", fault(fakes.KubePatchNode, 0), stub.Fault, "tainted"},
	})
	runRows(t, func(w *world) lifecycle.Step { return lifecycle.Step{Do: w.newService().KeepOut} }, nil, []row{
		{"failed", nil, passes, "cordoned tainted"},
		{"the taint fails", fault(fakes.KubePatchNode, 0), stub.Fault, "cordoned"},
		{"no Node", missing, passes, "missing"},
	})
}

func TestUnchangedNodeLosesOnlyTheCordonOfItsDisruption(t *testing.T) {
	runRows(t, func(w *world) lifecycle.Step { return lifecycle.Step{Do: w.newService().Undo} }, unverified, []row{
		{"the run's cordon", ownCordon, passes, ""},
		{"no cordon", nil, passes, ""},
		{"an inherited cordon", cordonedBy("earlier"), passes, ""},
		{
			"a cordon that only a verification ends",
			all(cordonedBy("ended"), takesOver("ended")),
			passes,
			"cordoned warned",
		},
		{"a cordon of an operator", cordonedByHand, passes, "cordoned warned"},
		{"the uncordon fails", all(ownCordon, fault(fakes.KubePatchNode, 1)), stub.Fault, "cordoned"},
	})
}

func TestForcedUnlockLeavesTheCordonToAnOperator(t *testing.T) {
	releaseTo := func(owner string) func(*world) lifecycle.Step {
		return func(w *world) lifecycle.Step {
			return lifecycle.Step{Do: func(ctx context.Context) error {
				err := w.newService().HandOverToOperator(ctx)
				n, _ := w.cluster.Kubernetes().Node(node)
				require.Equal(w.t, owner, kube.CordonedBy(n))
				return err
			}}
		}
	}
	runRows(t, releaseTo("unlock/"+stub.RunID), nil, []row{
		{"a cordon of a run", cordonedBy("other"), passes, "cordoned warned"},
		{"only the taint", unverified, passes, "cordoned warned"},
	})
	runRows(t, releaseTo("drain/1"), unverified, []row{{"a drain", cordonedBy("drain/1"), passes, "cordoned warned"}})
	runRows(t, releaseTo(""), nil, []row{
		{"in service", nil, passes, ""},
		{"a cordon of an operator", all(unverified, cordonedByHand), passes, "cordoned warned"},
		{"the cordon fails", all(unverified, fault(fakes.KubePatchNode, 0)), stub.Fault, "tainted"},
	})
}

func TestVerificationCordonsTheNodeAgainAtTheNextPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		uncordonAndWait := func() string {
			changeNode(func(n *kube.Node) { n.Unschedulable = false })(w)
			time.Sleep(w.Node.Machine.PollInterval())
			synctest.Wait()
			return w.describe()
		}
		verification := []lifecycle.Step{{Do: func(context.Context) error {
			require.Equal(t, "cordoned", w.describe())
			require.Equal(t, "cordoned", uncordonAndWait())
			return refused
		}}}
		unverified(w)
		w.newService().KeepCordonedDuring(verification)
		require.ErrorIs(t, stub.Step(w.run.Context(t.Context()), verification[0]), refused)
		require.Empty(t, uncordonAndWait(), "the watch ends with its step")
	})
}
