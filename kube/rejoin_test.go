package kube_test

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

func newAPIWithLabeledNode() *stubAPI {
	c := newStubAPI()
	n := c.nodes[here]
	n.Labels = map[string]string{
		"kubernetes.io/hostname": here, "iuf": "true", "kubernetes.io/os": "linux",
		"node-role.kubernetes.io/worker": "",
	}
	n.Annotations = map[string]string{"owner": "team-a", "csi": "old"}
	n.Taints = []kube.Taint{
		{Key: "dedicated", Value: "db", Effect: "NoSchedule"}, {Key: "dedicated", Value: "db", Effect: "NoExecute"},
		{Key: "node.kubernetes.io/unschedulable", Effect: "NoSchedule"},
		{Key: "node.cloudprovider.kubernetes.io/uninitialized", Effect: "NoSchedule"},
	}
	return c
}

// registerNode registers the node with a new kubelet.
func registerNode(c *stubAPI, status string) {
	c.withLock(func() {
		c.nodes[here] = &kube.Node{
			Meta: kube.Meta{
				Name: here, UID: "uid-new", Version: "1",
				Labels:      map[string]string{"kubernetes.io/hostname": here, "kubernetes.io/os": "flatcar"},
				Annotations: map[string]string{"csi": "new"},
			},
			Taints: []kube.Taint{
				{Key: "node.kubernetes.io/not-ready", Effect: "NoExecute"},
				{Key: "dedicated", Value: "web", Effect: "NoExecute"},
			},
			Conditions: readyCondition(status), BootID: "boot-2",
		}
	})
}

func TestRemoveAndRejoin(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newAPIWithLabeledNode()
		c.nodes[here].Unschedulable = true // an administrator's
		m, err := kube.SnapshotNode(t.Context(), c, here)
		require.NoError(t, err)
		text, err := json.Marshal(m)
		require.NoError(t, err)
		m = kube.NodeSnapshot{}
		require.NoError(t, json.Unmarshal(text, &m))
		require.True(t, m.Cordoned)
		require.Equal(t, "boot-1", m.BootID)

		require.NoError(t, kube.RemoveNode(t.Context(), c, m))
		require.Empty(t, c.nodes)
		require.NoError(t, kube.RemoveNode(t.Context(), c, m), "gone already")
		ok, why, err := kube.HasRejoined(t.Context(), c, m)
		require.NoError(t, err)
		require.False(t, ok)
		require.Equal(t, "its kubelet has not registered it yet", why)

		time.AfterFunc(time.Minute, func() { registerNode(c, "False") })
		time.AfterFunc(2*time.Minute, func() {
			require.Len(t, c.getNode(here).Taints, 3, "taints are back before it is ready")
			require.True(t, c.getNode(here).Unschedulable)
			c.withLock(func() { n := *c.nodes[here]; n.Conditions = readyCondition("True"); c.nodes[here] = &n })
		})
		began := time.Now()
		require.NoError(t, kube.AwaitAndRestoreNode(t.Context(), c, m))
		require.LessOrEqual(t, time.Since(began), 2*time.Minute+4*time.Second)
		require.Equal(t, 2, c.countCalls("patch"), "annotations when it is ready")
		n := c.getNode(here)
		require.Empty(t, cmp.Diff(map[string]string{
			"kubernetes.io/hostname": here, "kubernetes.io/os": "flatcar", "iuf": "true",
			"node-role.kubernetes.io/worker": "",
		}, n.Labels))
		require.Empty(t, cmp.Diff(map[string]string{"owner": "team-a", "csi": "new"}, n.Annotations))
		require.Empty(t, cmp.Diff([]kube.Taint{
			{Key: "node.kubernetes.io/not-ready", Effect: "NoExecute"},
			{Key: "dedicated", Value: "web", Effect: "NoExecute"},
			{Key: "dedicated", Value: "db", Effect: "NoSchedule"},
		}, n.Taints))
		ok, why, err = kube.HasRejoined(t.Context(), c, m)
		require.NoError(t, err)
		require.True(t, ok, why)
		require.NoError(t, kube.RemoveNode(t.Context(), c, m), "a later registration is none of its business")
		require.Equal(t, "uid-new", c.getNode(here).UID)
	})
}

func TestRestoreNodeDoesNotWait(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c, ctx, began := newAPIWithLabeledNode(), t.Context(), time.Now()
		c.nodes[here].Unschedulable = true // an administrator's
		m, err := kube.SnapshotNode(ctx, c, here)
		require.NoError(t, err)
		require.ErrorIs(t, kube.RestoreNode(ctx, c, kube.NodeSnapshot{}), lifecycle.Invalid)
		require.ErrorIs(t, kube.RestoreNode(ctx, c, m), lifecycle.NotFound, "the old Node is still there")
		require.NoError(t, kube.RemoveNode(ctx, c, m))
		require.ErrorIs(t, kube.RestoreNode(ctx, c, m), lifecycle.NotFound)
		require.Zero(t, c.countCalls("patch"))

		registerNode(c, "False")
		require.NoError(t, kube.RestoreNode(ctx, c, m))
		n := c.getNode(here)
		require.Equal(t, "true", n.Labels["iuf"])
		require.Len(t, n.Taints, 3)
		require.True(t, n.Unschedulable)
		require.NotContains(t, n.Annotations, "owner", "annotations need a ready node")
		require.Zero(t, time.Since(began))
	})
}

func TestHasRejoined(t *testing.T) {
	c := newAPIWithLabeledNode()
	m, err := kube.SnapshotNode(t.Context(), c, here)
	require.NoError(t, err)
	look := func() string {
		ok, why, err := kube.HasRejoined(t.Context(), c, m)
		require.NoError(t, err)
		require.False(t, ok)
		return why
	}
	require.Contains(t, look(), "the old Node still exists")
	registerNode(c, "True")
	require.Equal(t, "the new Node is still missing: label iuf, label node-role.kubernetes.io/worker, "+
		"annotation owner, taint dedicated:NoSchedule", look())
	require.NoError(t, kube.AwaitAndRestoreNode(t.Context(), c, m))
	c.nodes[here].Conditions = readyCondition("False")
	require.Contains(t, look(), "Ready is False")
	c.before = unavailableError
	_, _, err = kube.HasRejoined(t.Context(), c, m)
	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.Zero(t, c.countCalls("delete"))
}

// SnapshotNode records another owner's cordon, but not the caller's.
func TestSnapshotNodeRecordsForeignCordon(t *testing.T) {
	for name, row := range map[string]struct {
		cordoned bool
		mark     string
		opt      []kube.Option
		want     bool
		wantBy   string
	}{
		"none":                {false, "", nil, false, ""},
		"stale mark":          {false, "x 1", nil, false, ""},
		"an administrator's":  {true, "", nil, true, ""},
		"our own":             {true, "lifecycle 0", nil, false, ""},
		"our own by name":     {true, "me 4", []kube.Option{kube.WithOwner("me")}, false, ""},
		"another run's":       {true, "r-7 4", nil, true, "r-7 4"},
		"the default is them": {true, "lifecycle 0", []kube.Option{kube.WithOwner("me")}, true, "lifecycle 0"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newStubAPI()
			c.nodes[here].Unschedulable = row.cordoned
			if row.mark != "" {
				c.nodes[here].Annotations = map[string]string{markName: row.mark}
			}
			m, err := kube.SnapshotNode(t.Context(), c, here, row.opt...)
			require.NoError(t, err)
			require.Equal(t, row.want, m.Cordoned)
			require.Equal(t, row.wantBy, m.CordonedBy)
			require.NotContains(t, m.Annotations, markName)
			registerNode(c, "True")
			require.NoError(t, kube.AwaitAndRestoreNode(t.Context(), c, m))
			require.Equal(t, row.want, c.getNode(here).Unschedulable)
			require.Equal(t, row.wantBy, c.getNode(here).Annotations[markName])
		})
	}
	_, err := kube.SnapshotNode(t.Context(), newStubAPI(), "ncn-w009")
	require.ErrorIs(t, err, lifecycle.NotFound)
}

// A Node is not removed while that would start duplicates of pods that may still run.
func TestRemoveStartsNoDuplicates(t *testing.T) {
	no := func(context.Context) (bool, error) { return false, nil }
	mute := func(context.Context) (bool, error) { return true, errors.New("BMC is mute") }
	for name, row := range map[string]struct {
		pod   kube.Pod
		isOff func(context.Context) (bool, error)
		want  string // part of the error
	}{
		"a replica":       {newTestPod("shop/a", "ReplicaSet/a"), nil, ""},
		"bound elsewhere": {newTestPod("shop/a-0", "StatefulSet/a", moveToOtherNode), nil, ""},
		"finished":        {newTestPod("shop/a-0", "StatefulSet/a", markSucceeded), nil, ""},
		"it runs": {
			newTestPod("shop/a-0", "StatefulSet/a"), nil, "pods shop/a-0 (StatefulSet/a) may still be running",
		},
		"it ends": {
			newTestPod("shop/a-0", "StatefulSet/a", markDeleting), nil, "the machine is not confirmed to be off",
		},
		"it runs, machine is on": {newTestPod("shop/a-0", "StatefulSet/a"), no, "the machine is not off"},
		"nobody knows":           {newTestPod("shop/a-0", "StatefulSet/a"), mute, "BMC is mute"},
		"confirmed to be off":    {newTestPod("shop/a-0", "StatefulSet/a"), alwaysPoweredOff, ""},
	} {
		t.Run(name, func(t *testing.T) {
			c := newStubAPI().addPods(row.pod)
			m, err := kube.SnapshotNode(t.Context(), c, here)
			require.NoError(t, err)
			err = kube.RemoveNode(t.Context(), c, m, kube.WithPowerOffCheck(row.isOff))
			if row.want == "" {
				require.NoError(t, err)
				require.Empty(t, c.nodes)
				return
			}
			require.ErrorIs(t, err, lifecycle.Precondition)
			require.ErrorContains(t, err, row.want)
			require.Zero(t, c.countCalls("delete-node"))
		})
	}
}

// RemoveNode retries when the power-off check is temporarily unavailable.
func TestRemoveNodeRechecksPowerOffVerification(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI().addPods(newTestPod("shop/a-0", "StatefulSet/a"))
		m, err := kube.SnapshotNode(t.Context(), c, here)
		require.NoError(t, err)
		asked := 0
		err = kube.RemoveNode(t.Context(), c, m, kube.WithPowerOffCheck(func(context.Context) (bool, error) {
			if asked++; asked < 3 {
				return false, lifecycle.Wrap(lifecycle.Unavailable.Errorf("the BMC is unreachable"), here)
			}
			return true, nil
		}))
		require.NoError(t, err)
		require.Empty(t, c.nodes)
	})
}

func TestRemoveErrors(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI()
		m, err := kube.SnapshotNode(t.Context(), c, here)
		require.NoError(t, err)
		require.ErrorIs(t, kube.RemoveNode(t.Context(), c, kube.NodeSnapshot{Node: here}), lifecycle.Invalid)
		require.ErrorIs(t, kube.RemoveNode(t.Context(), nil, m), lifecycle.Invalid)
		require.ErrorIs(t, kube.AwaitAndRestoreNode(t.Context(), c, kube.NodeSnapshot{}), lifecycle.Invalid)
		_, _, err = kube.HasRejoined(t.Context(), c, kube.NodeSnapshot{})
		require.ErrorIs(t, err, lifecycle.Invalid)
		ok, _, err := kube.HasRejoined(t.Context(), c, kube.NodeSnapshot{Node: here})
		require.NoError(t, err)
		require.True(t, ok, "nothing was removed: any registration will do")

		c.before = failOnVerb("delete-node", lifecycle.Denied.Errorf("no"))
		require.ErrorIs(t, kube.RemoveNode(t.Context(), c, m), lifecycle.Denied)
		c.before = unavailableError
		require.ErrorIs(t, kube.RemoveNode(t.Context(), c, m), lifecycle.Timeout)
		c.before, c.calls = nil, nil
		c.after = failOnVerb("delete-node", lifecycle.Unknown.Errorf("the connection broke"))
		require.NoError(t, kube.RemoveNode(t.Context(), c, m))
		require.Equal(t, 1, c.countCalls("delete-node"), "I9: looked at, not sent again")

		err = kube.AwaitAndRestoreNode(t.Context(), c, m, kube.WithTimeout(time.Minute))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "its kubelet has not registered it yet")
		registerNode(c, "True")
		c.before = failOnVerb("patch", lifecycle.Denied.Errorf("no"))
		m.Cordoned = true
		require.ErrorIs(t, kube.AwaitAndRestoreNode(t.Context(), c, m), lifecycle.Denied)
	})
}

// A Node that registers again just before the removal is kept.
func TestRemoveLosesARace(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		c := newStubAPI()
		m, err := kube.SnapshotNode(t.Context(), c, here)
		require.NoError(t, err)
		c.before = func(verb, _ string) error {
			if verb == "delete-node" {
				registerNode(c, "True")
			}
			return nil
		}
		require.NoError(t, kube.RemoveNode(t.Context(), c, m))
		require.Equal(t, "uid-new", c.getNode(here).UID)
	})
}
