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

func noAPI(f *fixture) { f.cluster.Fail(fakes.KubeRead.On("").Times(9999), lifecycle.Unavailable) }

// newService returns a Service for a disruption that the run "earlier" has begun.
func (f *fixture) newService() kubenode.Service {
	owns := func(_ context.Context, owner string) bool { return owner == stub.RunID || owner == "earlier" }
	return kubenode.Service{Node: f.Node, OwnsCordon: owns, ConfirmReservation: context.Context.Err}
}

func TestVerifiedNodeLosesOnlyTheCordonOfItsDisruption(t *testing.T) {
	newStep := func(f *fixture) lifecycle.Step { return f.newService().ReturnStep(nil) }
	inAllCases := unverified
	tests := []testCase{
		{name: "the run's cordon", given: ownCordon, want: passes},
		{name: "no cordon", want: passes},
		{name: "an inherited cordon", given: cordonedBy("earlier"), want: passes},
		{
			name:  "a cordon that the plan takes over",
			given: all(cordonedBy("drain/1"), takesOver("drain/1")),
			want:  passes,
		},
		{
			name:     "a cordon of another run",
			given:    all(cordonedBy("other"), takesOver("ended")),
			want:     refused,
			wantNode: "cordoned tainted",
		},
		{name: "a cordon of a drain", given: cordonedBy("drain/1"), want: passes, wantNode: "cordoned warned"},
		{
			name:     "a cordon of a forced unlock",
			given:    cordonedBy("unlock/1"),
			want:     passes,
			wantNode: "cordoned warned",
		},
		{name: "a cordon of an operator", given: cordonedByHand, want: passes, wantNode: "cordoned warned"},
		{
			name:     "the taint stays",
			given:    all(ownCordon, failCall(fakes.KubePatchNode, 1)),
			want:     stub.Fault,
			wantNode: "cordoned tainted",
		},
		{
			name:     "the uncordon fails",
			given:    all(ownCordon, failCall(fakes.KubePatchNode, 2)),
			want:     stub.Fault,
			wantNode: "cordoned",
		},
		{name: "no Node", given: nodeMissing, want: lifecycle.NotFound, wantNode: "missing"},
	}
	runCases(t, newStep, tests, inAllCases)

	withPendingItem := func(f *fixture) lifecycle.Step {
		return f.newService().ReturnStep(func(context.Context) error { return refused })
	}

	runCases(t, withPendingItem, []testCase{{
		name:     "the check before refuses",
		want:     refused,
		wantNode: "cordoned",
	}}, ownCordon)
}

func TestUnverifiedNodeAlwaysHasItsTaintOrItsCordon(t *testing.T) {
	newStep := func(f *fixture) lifecycle.Step { return f.newService().TaintStep() }
	inAllCases := ownCordon
	tests := []testCase{
		{name: "drained", want: passes, wantNode: "cordoned tainted"},
		{name: "a running node waits for the API", given: noAPI, want: lifecycle.Timeout, wantNode: "cordoned"},
	}
	runCases(t, newStep, tests, inAllCases)

	newStep = func(f *fixture) lifecycle.Step { return f.newService().TryTaintStep() }
	tests = []testCase{
		{name: "down", want: passes, wantNode: "cordoned tainted"},
		{name: "Kubernetes may need the node", given: noAPI, want: passes},
		{
			name:  "a storage node",
			given: func(f *fixture) { f.Node.Machine.Node.Role = lifecycle.Storage },
			want:  passes,
		},
	}
	runCases(t, newStep, tests)

	newStep = func(f *fixture) lifecycle.Step { return f.newService().UntaintStep() }
	inAllCases = unverified
	tests = []testCase{
		{name: "uncordoned before the verification", want: passes, wantNode: "cordoned"},
		{name: "the cordon fails", given: failCall(fakes.KubePatchNode, 1), want: stub.Fault, wantNode: "tainted"},
	}
	runCases(t, newStep, tests, inAllCases)

	newStep = func(f *fixture) lifecycle.Step { return lifecycle.Step{Do: f.newService().KeepOut} }
	tests = []testCase{
		{name: "failed", want: passes, wantNode: "cordoned tainted"},
		{name: "the taint fails", given: failCall(fakes.KubePatchNode, 1), want: stub.Fault, wantNode: "cordoned"},
		{name: "no Node", given: nodeMissing, want: passes, wantNode: "missing"},
	}
	runCases(t, newStep, tests)
}

func TestUnchangedNodeLosesOnlyTheCordonOfItsDisruption(t *testing.T) {
	newStep := func(f *fixture) lifecycle.Step { return lifecycle.Step{Do: f.newService().Undo} }
	inAllCases := unverified
	tests := []testCase{
		{name: "the run's cordon", given: ownCordon, want: passes},
		{name: "no cordon", want: passes},
		{name: "an inherited cordon", given: cordonedBy("earlier"), want: passes},
		{
			name:     "a cordon that only a verification ends",
			given:    all(cordonedBy("ended"), takesOver("ended")),
			want:     passes,
			wantNode: "cordoned warned",
		},
		{name: "a cordon of an operator", given: cordonedByHand, want: passes, wantNode: "cordoned warned"},
		{
			name:     "the uncordon fails",
			given:    all(ownCordon, failCall(fakes.KubePatchNode, 2)),
			want:     stub.Fault,
			wantNode: "cordoned",
		},
	}
	runCases(t, newStep, tests, inAllCases)
}

func TestForcedUnlockLeavesTheCordonToAnOperator(t *testing.T) {
	releaseTo := func(owner string) func(*fixture) lifecycle.Step {
		return func(f *fixture) lifecycle.Step {
			return lifecycle.Step{Do: func(ctx context.Context) error {
				err := f.newService().HandOverToOperator(ctx)
				n, _ := f.cluster.Kubernetes().Node(node)
				require.Equal(f.t, owner, kube.CordonedBy(n))
				return err
			}}
		}
	}

	tests := []testCase{
		{name: "a cordon of a run", given: cordonedBy("other"), want: passes, wantNode: "cordoned warned"},
		{name: "only the taint", given: unverified, want: passes, wantNode: "cordoned warned"},
	}
	runCases(t, releaseTo("unlock/"+stub.RunID), tests)

	runCases(t, releaseTo("drain/1"), []testCase{{
		name:     "a drain",
		given:    cordonedBy("drain/1"),
		want:     passes,
		wantNode: "cordoned warned",
	}}, unverified)

	tests = []testCase{
		{name: "in service", want: passes},
		{
			name:     "a cordon of an operator",
			given:    all(unverified, cordonedByHand),
			want:     passes,
			wantNode: "cordoned warned",
		},
		{
			name:     "the cordon fails",
			given:    all(unverified, failCall(fakes.KubePatchNode, 1)),
			want:     stub.Fault,
			wantNode: "tainted",
		},
	}
	runCases(t, releaseTo(""), tests)
}

func TestVerificationCordonsTheNodeAgainAtTheNextPoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		uncordonAndWait := func() string {
			changeNode(func(n *kube.Node) { n.Unschedulable = false })(f)
			time.Sleep(f.Node.Machine.PollInterval())
			synctest.Wait()
			return f.describeNode()
		}

		verification := []lifecycle.Step{{Do: func(context.Context) error {
			require.Equal(t, "cordoned", f.describeNode())
			require.Equal(t, "cordoned", uncordonAndWait())
			return refused
		}}}
		unverified(f)

		f.newService().KeepCordonedDuring(verification)
		require.ErrorIs(t, stub.Step(f.run.Context(t.Context()), verification[0]), refused)
		require.Empty(t, uncordonAndWait(), "the watch ends with its step")
	})
}
