package kube_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/engine"
	"github.com/ncnkit/lifecycle/kube"
)

// runAsStep calls f as a step of run r-1.
func runAsStep(t *testing.T, f func(context.Context) error) error {
	t.Helper()
	var err error
	p := &lifecycle.Plan{ID: "r-1", Kind: "test", Target: testNode, Steps: []lifecycle.Step{{
		ID: "s", Effect: lifecycle.Idempotent, Do: func(ctx context.Context) error { err = f(ctx); return nil },
	}}}
	require.NoError(t, engine.Run(t.Context(), p)) // epoch 1
	return err
}

func TestCordonAndUncordon(t *testing.T) {
	type state struct {
		Cordoned bool
		Mark     string
	}
	// A mark is the cordon's owner and its epoch. In a run, the caller's mark is "r-1 1".
	cordoned := func(mark string) state { return state{Cordoned: true, Mark: mark} }
	tests := map[string]struct {
		inRun                      bool
		before                     state
		afterCordon, afterUncordon state // each call starts from before
		cordonErr, uncordonErr     lifecycle.Kind
	}{
		"free":               {afterCordon: cordoned("lifecycle 0")},
		"free, in a run":     {inRun: true, afterCordon: cordoned("r-1 1")},
		"an administrator's": {before: cordoned(""), afterCordon: cordoned(""), afterUncordon: cordoned("")},
		"another run's": {
			inRun: true, before: cordoned("r-2 7"), afterCordon: cordoned("r-2 7"), afterUncordon: cordoned("r-2 7"),
		},
		"ours":                     {inRun: true, before: cordoned("r-1 1"), afterCordon: cordoned("r-1 1")},
		"ours of an earlier epoch": {inRun: true, before: cordoned("r-1 0"), afterCordon: cordoned("r-1 1")},
		"ours of a later epoch": {
			inRun: true, before: cordoned("r-1 2"), afterCordon: cordoned("r-1 2"), afterUncordon: cordoned("r-1 2"),
			cordonErr: lifecycle.Conflict, uncordonErr: lifecycle.Conflict,
		},
		"another run's stale mark": {
			inRun: true, before: state{Mark: "r-2 7"},
			afterCordon: cordoned("r-1 1"), afterUncordon: state{Mark: "r-2 7"},
		},
		"our stale mark": {inRun: true, before: state{Mark: "r-1 0"}, afterCordon: cordoned("r-1 1")},
		"another program's mark": {
			before: cordoned("somebody"), afterCordon: cordoned("somebody"), afterUncordon: cordoned("somebody"),
		},
		"our name, without an epoch": {
			inRun: true, before: cordoned("r-1"), afterCordon: cordoned("r-1"), afterUncordon: cordoned("r-1"),
		},
		"a mark without an owner": {before: cordoned(" 3"), afterCordon: cordoned(" 3"), afterUncordon: cordoned(" 3")},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			call := func(change func(context.Context, kube.API, string, ...kube.Option) error) (state, error) {
				api := newStubAPI()
				api.nodes[testNode].Unschedulable = tt.before.Cordoned
				if tt.before.Mark != "" {
					api.nodes[testNode].Annotations = map[string]string{cordonMarkKey: tt.before.Mark, "other": "stays"}
				}

				do := func(ctx context.Context) error { return change(ctx, api, testNode) }
				var err error
				if tt.inRun {
					err = runAsStep(t, do)
				} else {
					err = do(t.Context())
				}

				n := api.getNode(testNode)
				after := state{n.Unschedulable, n.Annotations[cordonMarkKey]}
				if tt.before.Mark != "" {
					require.Equal(t, "stays", n.Annotations["other"])
				}
				if after == tt.before {
					require.Zero(t, api.countCalls("patch"), "no write without a change")
				} else {
					require.Positive(t, api.countCalls("patch"))
				}
				return after, err
			}

			got, err := call(kube.Cordon)
			require.Equal(t, tt.cordonErr, lifecycle.KindOf(err), "%v", err)
			require.Empty(t, cmp.Diff(tt.afterCordon, got))

			got, err = call(kube.Uncordon)
			require.Equal(t, tt.uncordonErr, lifecycle.KindOf(err), "%v", err)
			require.Empty(t, cmp.Diff(tt.afterUncordon, got))
		})
	}
}

// Outside a run there is no epoch to compare, so the call is not refused.
func TestUncordonByHand(t *testing.T) {
	api := newStubAPI()
	require.NoError(t, runAsStep(t, func(ctx context.Context) error { return kube.Cordon(ctx, api, testNode) }))

	require.NoError(t, kube.Cordon(t.Context(), api, testNode, kube.WithOwner("r-1")))
	require.Equal(t, "r-1 1", api.getNode(testNode).Annotations[cordonMarkKey])

	require.NoError(t, kube.Uncordon(t.Context(), api, testNode, kube.WithOwner("r-1")))
	assertUncordoned(t, api)
}

// When someone uncordons a node and cordons it again with kubectl, our annotation is left, but the
// cordon is theirs.
func TestStaleMarkDoesNotClaimForeignCordon(t *testing.T) {
	api := newStubAPI()
	require.NoError(t, kube.Cordon(t.Context(), api, testNode))

	api.nodes[testNode].CordonManager = "kubectl"
	require.Empty(t, kube.CordonedBy(api.getNode(testNode)))
	require.NoError(t, kube.Uncordon(t.Context(), api, testNode, kube.AnyOwner()))
	require.True(t, api.getNode(testNode).Unschedulable)

	api.nodes[testNode].CordonManager = kube.FieldManager
	require.NoError(t, kube.Uncordon(t.Context(), api, testNode))
	assertUncordoned(t, api)
}

// AnyOwner undoes only cordons that this package made.
func TestUncordonForAnyOwner(t *testing.T) {
	tests := map[string]struct {
		mark, wantOwner string
		staysCordoned   bool
	}{
		"no mark":           {staysCordoned: true},
		"no epoch":          {mark: "somebody", staysCordoned: true},
		"no owner":          {mark: " 3", staysCordoned: true},
		"another run":       {mark: "r-2 7", wantOwner: "r-2"},
		"owner with spaces": {mark: "root@ncn-m001 pid 7 0", wantOwner: "root@ncn-m001 pid 7"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			api := newStubAPI()
			n := api.nodes[testNode]
			require.Empty(t, kube.CordonedBy(*n))
			n.Unschedulable = true
			if tt.mark != "" {
				n.Annotations = map[string]string{cordonMarkKey: tt.mark}
			}
			require.Equal(t, tt.wantOwner, kube.CordonedBy(*n))

			require.NoError(t, runAsStep(t, func(ctx context.Context) error {
				return kube.Uncordon(ctx, api, testNode, kube.AnyOwner())
			}))

			require.Equal(t, tt.staysCordoned, api.getNode(testNode).Unschedulable)
		})
	}

	t.Run("a later epoch", func(t *testing.T) {
		api := newStubAPI()
		api.nodes[testNode].Unschedulable = true
		api.nodes[testNode].Annotations = map[string]string{cordonMarkKey: "r-1 2"}

		err := runAsStep(t, func(ctx context.Context) error {
			return kube.Uncordon(ctx, api, testNode, kube.AnyOwner())
		})

		require.ErrorIs(t, err, lifecycle.Conflict, "a later owner of the run has precedence")
	})
}

// CordonedOutsideRun holds only for a cordon by the default owner outside a run.
func TestCordonedOutsideRun(t *testing.T) {
	for owner, want := range map[string]bool{"": true, "night shift": false} {
		t.Run("owner="+owner, func(t *testing.T) {
			api := newStubAPI()
			require.NoError(t, kube.Cordon(t.Context(), api, testNode, kube.WithOwner(owner)))
			require.Equal(t, want, kube.CordonedOutsideRun(api.getNode(testNode)), owner)

			api.nodes[testNode].Unschedulable = false
			require.False(t, kube.CordonedOutsideRun(api.getNode(testNode)), "a stale mark")
		})
	}

	t.Run("in a run", func(t *testing.T) {
		api := newStubAPI()
		require.NoError(t, runAsStep(t, func(ctx context.Context) error { return kube.Cordon(ctx, api, testNode) }))
		require.False(t, kube.CordonedOutsideRun(api.getNode(testNode)))
	})
}

// When someone changes the node between the read and the patch, their change is kept.
func TestCordonLosesARace(t *testing.T) {
	for times, want := range map[int]lifecycle.Kind{1: "", 9: "", 1000: lifecycle.Conflict} {
		t.Run(fmt.Sprintf("%d conflicts", times), func(t *testing.T) {
			api := newStubAPI()
			api.before = func(verb, _ string) error {
				if verb == "patch" && api.countCalls("patch") <= times {
					patch := kube.NodePatch{Labels: map[string]*string{"theirs": new(string)}}
					_, err := api.applyNodePatch(testNode, patch)
					return err
				}
				return nil
			}

			require.Equal(t, want, lifecycle.KindOf(kube.Cordon(t.Context(), api, testNode)))
			require.Contains(t, api.getNode(testNode).Labels, "theirs")
		})
	}

	t.Run("an administrator cordons first", func(t *testing.T) {
		api := newStubAPI()
		api.before = func(verb, _ string) error {
			if verb == "patch" && api.countCalls("patch") == 1 { // an administrator is quicker
				_, err := api.applyNodePatch(testNode, kube.NodePatch{Unschedulable: new(true)})
				return err
			}
			return nil
		}

		require.NoError(t, kube.Cordon(t.Context(), api, testNode))

		require.Empty(t, api.getNode(testNode).Annotations[cordonMarkKey])
	})
}

func TestCordonErrors(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI()
		require.ErrorIs(t, kube.Cordon(t.Context(), api, "ncn-w009"), lifecycle.NotFound)
		require.ErrorIs(t, kube.Uncordon(t.Context(), api, "ncn-w009"), lifecycle.NotFound)
		require.ErrorIs(t, kube.Cordon(t.Context(), nil, testNode), lifecycle.Invalid)
		require.ErrorIs(t, kube.Uncordon(t.Context(), api, "a b"), lifecycle.Invalid)

		api.before = failOnVerb("patch", lifecycle.Denied.Errorf("no"))
		require.ErrorIs(t, kube.Cordon(t.Context(), api, testNode), lifecycle.Denied)

		api.before = unavailableError
		err := kube.Cordon(t.Context(), api, testNode)
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "connection refused")
	})
}

// After a lost response to a patch, the node is read (I9).
func TestCordonWithoutResponse(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI()
		lost := lifecycle.Unknown.Errorf("the connection broke")
		api.after = failOnVerb("patch", lost)

		require.NoError(t, kube.Cordon(t.Context(), api, testNode))
		require.Equal(t, 1, api.countCalls("patch"))

		require.NoError(t, kube.Uncordon(t.Context(), api, testNode))
		require.Equal(t, 2, api.countCalls("patch"))
		assertUncordoned(t, api)

		api.after = nil
		api.before = func(verb, _ string) error {
			if verb == "patch" && api.countCalls("patch") == 3 {
				return lost // before it had its effect
			}
			return nil
		}
		require.NoError(t, kube.Cordon(t.Context(), api, testNode))
		assertCordoned(t, api)
	})
}

func TestUnavailableNodes(t *testing.T) {
	api := newStubAPI("ncn-w001", "ncn-w002", "ncn-w003", "ncn-w004", "ncn-w005")
	require.NoError(t, kube.Cordon(t.Context(), api, "ncn-w002", kube.WithOwner("the night shift")))
	api.nodes["ncn-w003"].Unschedulable = true
	api.nodes["ncn-w004"].Conditions = readyCondition("Unknown")
	api.nodes["ncn-w005"].Unschedulable, api.nodes["ncn-w005"].Conditions = true, nil
	nodes, err := api.Nodes(t.Context())
	require.NoError(t, err)

	require.Empty(t, cmp.Diff([]lifecycle.Disruption{
		{Host: "ncn-w002", By: "the night shift", Reason: "cordoned"},
		{Host: "ncn-w003", By: "an administrator", Reason: "cordoned"},
		{Host: "ncn-w004", Reason: "Ready is Unknown: Kubelet says so"},
		{Host: "ncn-w005", By: "an administrator", Reason: "cordoned; the Ready condition is missing"},
	}, kube.CordonedOrUnreadyNodes(nodes)))
}

func TestWaitReady(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI("other")
		api.changeAfter(10*time.Second, func() {
			api.nodes[testNode] = &kube.Node{
				Meta:       kube.Meta{Name: testNode, UID: "2"},
				Conditions: readyCondition("False"),
			}
			api.before = unavailableError
		})
		api.changeAfter(20*time.Second, func() { api.before = nil })
		api.changeAfter(30*time.Second, func() {
			api.nodes[testNode].Conditions = readyCondition("True")
		})
		began := time.Now()

		err := kube.WaitReady(t.Context(), api, testNode, kube.WithTimeout(5*time.Second))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "its kubelet has not registered it yet")

		require.NoError(t, kube.WaitReady(t.Context(), api, testNode))
		require.LessOrEqual(t, time.Since(began), 33*time.Second)

		api.nodes[testNode].Conditions = readyCondition("False")
		err = kube.WaitReady(t.Context(), api, testNode, kube.WithTimeout(time.Minute))
		require.ErrorContains(t, err, "Ready is False: Kubelet says so")

		api.before = failOnVerb("node", errors.New("odd"))
		require.ErrorContains(t, kube.WaitReady(t.Context(), api, testNode), "odd")
		require.ErrorIs(t, kube.WaitReady(t.Context(), nil, testNode), lifecycle.Invalid)
	})
}

func TestCordonForAnyOwnerKeepsTheCordonOfAnAdministrator(t *testing.T) {
	newOwnersByMark := map[string]string{
		"": "", "somebody": "", "an administrator -1": "", "r-2 7": "heir", "root@ncn-m001 pid 7 0": "heir",
	}
	for mark, want := range newOwnersByMark {
		t.Run("mark="+mark, func(t *testing.T) {
			api := newStubAPI()
			api.nodes[testNode].Unschedulable = true
			api.nodes[testNode].Annotations = map[string]string{cordonMarkKey: mark}

			require.NoError(t, kube.Cordon(t.Context(), api, testNode, kube.WithOwner("heir")))
			require.Equal(t, mark, api.getNode(testNode).Annotations[cordonMarkKey])

			require.NoError(t, kube.Cordon(t.Context(), api, testNode, kube.WithOwner("heir"), kube.AnyOwner()))
			require.Equal(t, want, kube.CordonedBy(api.getNode(testNode)), mark)
			require.True(t, api.getNode(testNode).Unschedulable, mark)
		})
	}
}

func TestTaintsOfOtherKeysAreKept(t *testing.T) {
	ctx := t.Context()
	api := newStubAPI()
	ours := kube.Taint{Key: "ours", Effect: "NoSchedule"}
	theirs := kube.Taint{Key: "theirs", Effect: "NoExecute"}
	api.nodes[testNode].Taints = []kube.Taint{{Key: ours.Key, Effect: "PreferNoSchedule"}, theirs}

	require.NoError(t, kube.AddTaint(ctx, api, testNode, ours))
	tainted := api.getNode(testNode)
	require.Equal(t, []kube.Taint{theirs, ours}, tainted.Taints)

	require.NoError(t, kube.AddTaint(ctx, api, testNode, ours))
	require.Equal(t, tainted, api.getNode(testNode), "a second call writes nothing")

	require.NoError(t, kube.RemoveTaint(ctx, api, testNode, ours.Key))
	require.Equal(t, []kube.Taint{theirs}, api.getNode(testNode).Taints)
	require.ErrorIs(t, kube.AddTaint(ctx, api, "unknown", ours), lifecycle.NotFound)
}
