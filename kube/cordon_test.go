package kube_test

import (
	"context"
	"errors"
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
	p := &lifecycle.Plan{ID: "r-1", Kind: "test", Target: here, Steps: []lifecycle.Step{{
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
	for name, row := range map[string]struct {
		before, cordoned, uncordoned state // uncordoned is what Uncordon makes of before
		run                          bool
		cordonErr, uncordonErr       lifecycle.Kind
	}{
		"free":               {before: state{}, cordoned: state{true, "lifecycle 0"}},
		"free, in a run":     {before: state{}, cordoned: state{true, "r-1 1"}, run: true},
		"an administrator's": {before: state{true, ""}, cordoned: state{true, ""}, uncordoned: state{true, ""}},
		"another run's": {
			before: state{true, "r-2 7"}, cordoned: state{true, "r-2 7"}, uncordoned: state{true, "r-2 7"}, run: true,
		},
		"ours":                     {before: state{true, "r-1 1"}, cordoned: state{true, "r-1 1"}, run: true},
		"ours of an earlier epoch": {before: state{true, "r-1 0"}, cordoned: state{true, "r-1 1"}, run: true},
		"ours of a later epoch": {before: state{true, "r-1 2"}, cordoned: state{true, "r-1 2"},
			uncordoned: state{true, "r-1 2"}, run: true,
			cordonErr: lifecycle.Conflict, uncordonErr: lifecycle.Conflict},
		"a stale mark of another": {
			before: state{false, "r-2 7"}, cordoned: state{true, "r-1 1"}, uncordoned: state{false, "r-2 7"}, run: true,
		},
		"a stale mark of ours": {before: state{false, "r-1 0"}, cordoned: state{true, "r-1 1"}, run: true},
		"no mark of this program": {
			before: state{true, "somebody"}, cordoned: state{true, "somebody"}, uncordoned: state{true, "somebody"},
		},
		"our name, without an epoch": {
			before: state{true, "r-1"}, cordoned: state{true, "r-1"}, uncordoned: state{true, "r-1"}, run: true,
		},
		"a mark without an owner": {
			before: state{true, " 3"}, cordoned: state{true, " 3"}, uncordoned: state{true, " 3"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			call := func(verb func(context.Context, kube.API, string, ...kube.Option) error) (state, int, error) {
				c := newStubAPI()
				c.nodes[here].Unschedulable = row.before.Cordoned
				if row.before.Mark != "" {
					c.nodes[here].Annotations = map[string]string{markName: row.before.Mark, "other": "stays"}
				}
				do := func(ctx context.Context) error { return verb(ctx, c, here) }
				var err error
				if row.run {
					err = runAsStep(t, do)
				} else {
					err = do(t.Context())
				}
				n := c.getNode(here)
				require.Equal(t, row.before.Mark != "", n.Annotations["other"] == "stays")
				return state{n.Unschedulable, n.Annotations[markName]}, c.countCalls("patch"), err
			}
			got, patches, err := call(kube.Cordon)
			require.Equal(t, row.cordonErr, lifecycle.KindOf(err), "%v", err)
			require.Empty(t, cmp.Diff(row.cordoned, got))
			require.Equal(t, row.before != got, patches > 0, "no write without a change")
			got, patches, err = call(kube.Uncordon)
			require.Equal(t, row.uncordonErr, lifecycle.KindOf(err), "%v", err)
			require.Empty(t, cmp.Diff(row.uncordoned, got))
			require.Equal(t, row.before != got, patches > 0)
		})
	}
}

// Outside a run there is no epoch to compare, so the call is not refused.
func TestUncordonByHand(t *testing.T) {
	c := newStubAPI()
	require.NoError(t, runAsStep(t, func(ctx context.Context) error { return kube.Cordon(ctx, c, here) }))
	require.NoError(t, kube.Cordon(t.Context(), c, here, kube.WithOwner("r-1")))
	require.Equal(t, "r-1 1", c.getNode(here).Annotations[markName])
	require.NoError(t, kube.Uncordon(t.Context(), c, here, kube.WithOwner("r-1")))
	assertCordoned(t, c, false)
}

// When somebody uncordons a node and cordons it again with kubectl, our annotation is left, but the
// cordon is theirs.
func TestStaleMarkDoesNotClaimForeignCordon(t *testing.T) {
	c := newStubAPI()
	require.NoError(t, kube.Cordon(t.Context(), c, here))
	c.nodes[here].CordonManager = "kubectl"
	require.Empty(t, kube.CordonedBy(c.getNode(here)))
	require.NoError(t, kube.Uncordon(t.Context(), c, here, kube.AnyOwner()))
	require.True(t, c.getNode(here).Unschedulable)
	c.nodes[here].CordonManager = kube.FieldManager
	require.NoError(t, kube.Uncordon(t.Context(), c, here))
	assertCordoned(t, c, false)
}

// AnyOwner undoes only cordons that this package made.
func TestUncordonForAnyOwner(t *testing.T) {
	for mark, want := range map[string]string{
		"": "", "somebody": "", " 3": "", "r-2 7": "r-2", "root@ncn-m001 pid 7 0": "root@ncn-m001 pid 7",
	} {
		c := newStubAPI()
		n := c.nodes[here]
		require.Empty(t, kube.CordonedBy(*n))
		n.Unschedulable = true
		if mark != "" {
			n.Annotations = map[string]string{markName: mark}
		}
		require.Equal(t, want, kube.CordonedBy(*n), mark)
		require.NoError(t, runAsStep(t, func(ctx context.Context) error {
			return kube.Uncordon(ctx, c, here, kube.AnyOwner())
		}))
		require.Equal(t, want == "", c.getNode(here).Unschedulable, mark)
	}
	c := newStubAPI()
	c.nodes[here].Unschedulable, c.nodes[here].Annotations = true, map[string]string{markName: "r-1 2"}
	err := runAsStep(t, func(ctx context.Context) error { return kube.Uncordon(ctx, c, here, kube.AnyOwner()) })
	require.ErrorIs(t, err, lifecycle.Conflict, "a later owner of the run has precedence")
}

// CordonedOutsideRun holds only for a cordon by the default owner outside a run.
func TestCordonedOutsideRun(t *testing.T) {
	for owner, want := range map[string]bool{"": true, "night shift": false} {
		c := newStubAPI()
		require.NoError(t, kube.Cordon(t.Context(), c, here, kube.WithOwner(owner)))
		require.Equal(t, want, kube.CordonedOutsideRun(c.getNode(here)), owner)
		c.nodes[here].Unschedulable = false
		require.False(t, kube.CordonedOutsideRun(c.getNode(here)), "a stale mark")
	}
	c := newStubAPI()
	require.NoError(t, runAsStep(t, func(ctx context.Context) error { return kube.Cordon(ctx, c, here) }))
	require.False(t, kube.CordonedOutsideRun(c.getNode(here)))
}

// When somebody changes the node between the read and the patch, their change is kept.
func TestCordonLosesARace(t *testing.T) {
	for times, want := range map[int]lifecycle.Kind{1: "", 9: "", 1000: lifecycle.Conflict} {
		c := newStubAPI()
		c.before = func(verb, _ string) error {
			if verb == "patch" && c.countCalls("patch") <= times {
				_, err := c.applyNodePatch(here, kube.NodePatch{Labels: map[string]*string{"theirs": new(string)}})
				return err
			}
			return nil
		}
		require.Equal(t, want, lifecycle.KindOf(kube.Cordon(t.Context(), c, here)))
		require.Contains(t, c.getNode(here).Labels, "theirs")
	}
	c := newStubAPI()
	c.before = func(verb, _ string) error {
		if verb == "patch" && c.countCalls("patch") == 1 { // an administrator is quicker
			_, err := c.applyNodePatch(here, kube.NodePatch{Unschedulable: ptrTo(true)})
			return err
		}
		return nil
	}
	require.NoError(t, kube.Cordon(t.Context(), c, here))
	require.Empty(t, c.getNode(here).Annotations[markName])
}

func ptrTo[T any](v T) *T { return &v }

func TestCordonErrors(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI()
		require.ErrorIs(t, kube.Cordon(t.Context(), c, "ncn-w009"), lifecycle.NotFound)
		require.ErrorIs(t, kube.Uncordon(t.Context(), c, "ncn-w009"), lifecycle.NotFound)
		require.ErrorIs(t, kube.Cordon(t.Context(), nil, here), lifecycle.Invalid)
		require.ErrorIs(t, kube.Uncordon(t.Context(), c, "a b"), lifecycle.Invalid)
		c.before = failOnVerb("patch", lifecycle.Denied.Errorf("no"))
		require.ErrorIs(t, kube.Cordon(t.Context(), c, here), lifecycle.Denied)
		c.before = unavailableError
		err := kube.Cordon(t.Context(), c, here)
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "connection refused")
	})
}

// After a lost response to a patch, the node is read (I9).
func TestCordonWithoutResponse(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI()
		lost := lifecycle.Unknown.Errorf("the connection broke")
		c.after = failOnVerb("patch", lost)
		require.NoError(t, kube.Cordon(t.Context(), c, here))
		require.Equal(t, 1, c.countCalls("patch"))
		require.NoError(t, kube.Uncordon(t.Context(), c, here))
		require.Equal(t, 2, c.countCalls("patch"))
		assertCordoned(t, c, false)
		c.after, c.before = nil, func(verb, _ string) error {
			if verb == "patch" && c.countCalls("patch") == 3 {
				return lost // before it had its effect
			}
			return nil
		}
		require.NoError(t, kube.Cordon(t.Context(), c, here))
		assertCordoned(t, c, true)
	})
}

func TestUnavailableNodes(t *testing.T) {
	c := newStubAPI("ncn-w001", "ncn-w002", "ncn-w003", "ncn-w004", "ncn-w005")
	require.NoError(t, kube.Cordon(t.Context(), c, "ncn-w002", kube.WithOwner("the night shift")))
	c.nodes["ncn-w003"].Unschedulable = true
	c.nodes["ncn-w004"].Conditions = readyCondition("Unknown")
	c.nodes["ncn-w005"].Unschedulable, c.nodes["ncn-w005"].Conditions = true, nil
	nodes, err := c.Nodes(t.Context())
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
		c := newStubAPI("other")
		time.AfterFunc(10*time.Second, func() {
			c.withLock(func() {
				c.nodes[here] = &kube.Node{Meta: kube.Meta{Name: here, UID: "2"}, Conditions: readyCondition("False")}
				c.before = unavailableError
			})
		})
		time.AfterFunc(20*time.Second, func() { c.withLock(func() { c.before = nil }) })
		time.AfterFunc(30*time.Second, func() {
			c.withLock(func() { c.nodes[here].Conditions = readyCondition("True") })
		})
		began := time.Now()
		err := kube.WaitReady(t.Context(), c, here, kube.WithTimeout(5*time.Second))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "its kubelet has not registered it yet")
		require.NoError(t, kube.WaitReady(t.Context(), c, here))
		require.LessOrEqual(t, time.Since(began), 33*time.Second)
		c.nodes[here].Conditions = readyCondition("False")
		err = kube.WaitReady(t.Context(), c, here, kube.WithTimeout(time.Minute))
		require.ErrorContains(t, err, "Ready is False: Kubelet says so")
		c.before = failOnVerb("node", errors.New("odd"))
		require.ErrorContains(t, kube.WaitReady(t.Context(), c, here), "odd")
		require.ErrorIs(t, kube.WaitReady(t.Context(), nil, here), lifecycle.Invalid)
	})
}

func TestCordonForAnyOwnerKeepsTheCordonOfAnAdministrator(t *testing.T) {
	for mark, want := range map[string]string{
		"": "", "somebody": "", "an administrator -1": "", "r-2 7": "heir", "root@ncn-m001 pid 7 0": "heir",
	} {
		c := newStubAPI()
		c.nodes[here].Unschedulable, c.nodes[here].Annotations = true, map[string]string{markName: mark}
		require.NoError(t, kube.Cordon(t.Context(), c, here, kube.WithOwner("heir")))
		require.Equal(t, mark, c.getNode(here).Annotations[markName])
		require.NoError(t, kube.Cordon(t.Context(), c, here, kube.WithOwner("heir"), kube.AnyOwner()))
		require.Equal(t, want, kube.CordonedBy(c.getNode(here)), mark)
		require.True(t, c.getNode(here).Unschedulable, mark)
	}
}

func TestTaintsOfOtherKeysAreKept(t *testing.T) {
	ctx, c := t.Context(), newStubAPI()
	ours, theirs := kube.Taint{Key: "ours", Effect: "NoSchedule"}, kube.Taint{Key: "theirs", Effect: "NoExecute"}
	c.nodes[here].Taints = []kube.Taint{{Key: ours.Key, Effect: "PreferNoSchedule"}, theirs}
	require.NoError(t, kube.AddTaint(ctx, c, here, ours))
	tainted := c.getNode(here)
	require.Equal(t, []kube.Taint{theirs, ours}, tainted.Taints)

	require.NoError(t, kube.AddTaint(ctx, c, here, ours))
	require.Equal(t, tainted, c.getNode(here), "a second call writes nothing")
	require.NoError(t, kube.RemoveTaint(ctx, c, here, ours.Key))
	require.Equal(t, []kube.Taint{theirs}, c.getNode(here).Taints)
	require.ErrorIs(t, kube.AddTaint(ctx, c, "unknown", ours), lifecycle.NotFound)
}
