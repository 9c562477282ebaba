package kube_test

import (
	"context"
	"encoding/json"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

func newAPIWithLabeledNode() *stubAPI {
	api := newStubAPI()
	n := api.nodes[testNode]
	n.Labels = map[string]string{
		"kubernetes.io/hostname": testNode, "iuf": "true", "kubernetes.io/os": "linux",
		"node-role.kubernetes.io/worker": "",
	}
	n.Annotations = map[string]string{"owner": "team-a", "csi": "old"}
	n.Taints = []kube.Taint{
		{Key: "dedicated", Value: "db", Effect: "NoSchedule"}, {Key: "dedicated", Value: "db", Effect: "NoExecute"},
		{Key: "node.kubernetes.io/unschedulable", Effect: "NoSchedule"},
		{Key: "node.cloudprovider.kubernetes.io/uninitialized", Effect: "NoSchedule"},
	}
	return api
}

// registerNode registers the node with a new kubelet.
func registerNode(api *stubAPI, status string) {
	api.withLock(func() {
		api.nodes[testNode] = &kube.Node{
			Meta: kube.Meta{
				Name: testNode, UID: "uid-new", Version: "1",
				Labels:      map[string]string{"kubernetes.io/hostname": testNode, "kubernetes.io/os": "flatcar"},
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
		api := newAPIWithLabeledNode()
		api.nodes[testNode].Unschedulable = true // an administrator's
		snapshot, err := kube.SnapshotNode(t.Context(), api, testNode)
		require.NoError(t, err)

		text, err := json.Marshal(snapshot)
		require.NoError(t, err)
		snapshot = kube.NodeSnapshot{}
		require.NoError(t, json.Unmarshal(text, &snapshot))
		require.True(t, snapshot.Cordoned)
		require.Equal(t, "boot-1", snapshot.BootID)

		require.NoError(t, kube.RemoveNode(t.Context(), api, snapshot))
		require.Empty(t, api.nodes)
		require.NoError(t, kube.RemoveNode(t.Context(), api, snapshot), "gone already")
		ok, why, err := kube.HasRejoined(t.Context(), api, snapshot)
		require.NoError(t, err)
		require.False(t, ok)
		require.Equal(t, "its kubelet has not registered it yet", why)

		time.AfterFunc(time.Minute, func() { registerNode(api, "False") })
		time.AfterFunc(2*time.Minute, func() {
			require.Len(t, api.getNode(testNode).Taints, 3, "taints are back before it is ready")
			require.True(t, api.getNode(testNode).Unschedulable)
			api.withLock(func() {
				n := *api.nodes[testNode]
				n.Conditions = readyCondition("True")
				api.nodes[testNode] = &n
			})
		})
		began := time.Now()

		require.NoError(t, kube.AwaitAndRestoreNode(t.Context(), api, snapshot))

		require.LessOrEqual(t, time.Since(began), 2*time.Minute+4*time.Second)
		require.Equal(t, 2, api.countCalls("patch"), "annotations when it is ready")
		n := api.getNode(testNode)
		require.Empty(t, cmp.Diff(map[string]string{
			"kubernetes.io/hostname": testNode, "kubernetes.io/os": "flatcar", "iuf": "true",
			"node-role.kubernetes.io/worker": "",
		}, n.Labels))
		require.Empty(t, cmp.Diff(map[string]string{"owner": "team-a", "csi": "new"}, n.Annotations))
		require.Empty(t, cmp.Diff([]kube.Taint{
			{Key: "node.kubernetes.io/not-ready", Effect: "NoExecute"},
			{Key: "dedicated", Value: "web", Effect: "NoExecute"},
			{Key: "dedicated", Value: "db", Effect: "NoSchedule"},
		}, n.Taints))

		ok, why, err = kube.HasRejoined(t.Context(), api, snapshot)
		require.NoError(t, err)
		require.True(t, ok, why)
		require.NoError(t, kube.RemoveNode(t.Context(), api, snapshot), "a later registration is left alone")
		require.Equal(t, "uid-new", api.getNode(testNode).UID)
	})
}

func TestRestoreNodeDoesNotWait(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newAPIWithLabeledNode()
		ctx := t.Context()
		began := time.Now()
		api.nodes[testNode].Unschedulable = true // an administrator's
		snapshot, err := kube.SnapshotNode(ctx, api, testNode)
		require.NoError(t, err)

		require.ErrorIs(t, kube.RestoreNode(ctx, api, kube.NodeSnapshot{}), lifecycle.Invalid)
		require.ErrorIs(t, kube.RestoreNode(ctx, api, snapshot), lifecycle.NotFound, "the old Node is still there")
		require.NoError(t, kube.RemoveNode(ctx, api, snapshot))
		require.ErrorIs(t, kube.RestoreNode(ctx, api, snapshot), lifecycle.NotFound)
		require.Zero(t, api.countCalls("patch"))

		registerNode(api, "False")
		require.NoError(t, kube.RestoreNode(ctx, api, snapshot))
		n := api.getNode(testNode)
		require.Equal(t, "true", n.Labels["iuf"])
		require.Len(t, n.Taints, 3)
		require.True(t, n.Unschedulable)
		require.NotContains(t, n.Annotations, "owner", "annotations need a ready node")
		require.Zero(t, time.Since(began))
	})
}

func TestHasRejoined(t *testing.T) {
	api := newAPIWithLabeledNode()
	snapshot, err := kube.SnapshotNode(t.Context(), api, testNode)
	require.NoError(t, err)
	reasonNotRejoined := func() string {
		ok, why, err := kube.HasRejoined(t.Context(), api, snapshot)
		require.NoError(t, err)
		require.False(t, ok)
		return why
	}

	require.Contains(t, reasonNotRejoined(), "the old Node still exists")

	registerNode(api, "True")
	require.Equal(t, "the new Node is still missing: label iuf, label node-role.kubernetes.io/worker, "+
		"annotation owner, taint dedicated:NoSchedule", reasonNotRejoined())

	require.NoError(t, kube.AwaitAndRestoreNode(t.Context(), api, snapshot))
	api.nodes[testNode].Conditions = readyCondition("False")
	require.Contains(t, reasonNotRejoined(), "Ready is False")

	api.before = unavailableError
	_, _, err = kube.HasRejoined(t.Context(), api, snapshot)
	require.ErrorIs(t, err, lifecycle.Unavailable)
	require.Zero(t, api.countCalls("delete"))
}

// SnapshotNode records another owner's cordon, but not the caller's.
func TestSnapshotNodeRecordsForeignCordon(t *testing.T) {
	tests := map[string]struct {
		cordoned bool
		mark     string
		opt      []kube.Option
		want     bool
		wantBy   string
	}{
		"none":               {},
		"stale mark":         {mark: "x 1"},
		"an administrator's": {cordoned: true, want: true},
		"our own":            {cordoned: true, mark: "lifecycle 0"},
		"our own by name":    {cordoned: true, mark: "me 4", opt: []kube.Option{kube.WithOwner("me")}},
		"another run's":      {cordoned: true, mark: "r-7 4", want: true, wantBy: "r-7 4"},
		"the default owner's": {
			cordoned: true, mark: "lifecycle 0", opt: []kube.Option{kube.WithOwner("me")},
			want: true, wantBy: "lifecycle 0",
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			api := newStubAPI()
			api.nodes[testNode].Unschedulable = tt.cordoned
			if tt.mark != "" {
				api.nodes[testNode].Annotations = map[string]string{cordonMarkKey: tt.mark}
			}

			snapshot, err := kube.SnapshotNode(t.Context(), api, testNode, tt.opt...)
			require.NoError(t, err)
			require.Equal(t, tt.want, snapshot.Cordoned)
			require.Equal(t, tt.wantBy, snapshot.CordonedBy)
			require.NotContains(t, snapshot.Annotations, cordonMarkKey)

			registerNode(api, "True")
			require.NoError(t, kube.AwaitAndRestoreNode(t.Context(), api, snapshot))
			require.Equal(t, tt.want, api.getNode(testNode).Unschedulable)
			require.Equal(t, tt.wantBy, api.getNode(testNode).Annotations[cordonMarkKey])
		})
	}

	t.Run("unknown node", func(t *testing.T) {
		_, err := kube.SnapshotNode(t.Context(), newStubAPI(), "ncn-w009")
		require.ErrorIs(t, err, lifecycle.NotFound)
	})
}

// A Node is not removed while that would start duplicates of pods that may still run.
func TestRemoveStartsNoDuplicates(t *testing.T) {
	running := newTestPod("shop/a-0", "StatefulSet/a")
	tests := map[string]struct {
		pod   kube.Pod
		isOff func(context.Context) (bool, error)
		want  string // part of the error
	}{
		"a replica":       {pod: newTestPod("shop/a", "ReplicaSet/a")},
		"bound elsewhere": {pod: newTestPod("shop/a-0", "StatefulSet/a", moveToOtherNode)},
		"finished":        {pod: newTestPod("shop/a-0", "StatefulSet/a", markSucceeded)},
		"running":         {pod: running, want: "pods shop/a-0 (StatefulSet/a) may still be running"},
		"terminating": {
			pod: newTestPod("shop/a-0", "StatefulSet/a", markDeleting), want: "the machine is not confirmed to be off",
		},
		"the machine is on":     {pod: running, isOff: neverPoweredOff, want: "the machine is not off"},
		"the power check fails": {pod: running, isOff: failingPowerCheck, want: "BMC is mute"},
		"confirmed to be off":   {pod: running, isOff: alwaysPoweredOff},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			api := newStubAPI().addPods(tt.pod)
			snapshot, err := kube.SnapshotNode(t.Context(), api, testNode)
			require.NoError(t, err)

			err = kube.RemoveNode(t.Context(), api, snapshot, kube.WithPowerOffCheck(tt.isOff))

			if tt.want == "" {
				require.NoError(t, err)
				require.Empty(t, api.nodes)
				return
			}
			require.ErrorIs(t, err, lifecycle.Precondition)
			require.ErrorContains(t, err, tt.want)
			require.Zero(t, api.countCalls("delete-node"))
		})
	}
}

// RemoveNode retries when the power-off check is temporarily unavailable.
func TestRemoveNodeRechecksPowerOffVerification(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI().addPods(newTestPod("shop/a-0", "StatefulSet/a"))
		snapshot, err := kube.SnapshotNode(t.Context(), api, testNode)
		require.NoError(t, err)
		checks := 0

		err = kube.RemoveNode(t.Context(), api, snapshot, kube.WithPowerOffCheck(func(context.Context) (bool, error) {
			checks++
			if checks < 3 {
				return false, lifecycle.Wrap(lifecycle.Unavailable.Errorf("the BMC is unreachable"), testNode)
			}
			return true, nil
		}))

		require.NoError(t, err)
		require.Empty(t, api.nodes)
	})
}

func TestRemoveErrors(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI()
		snapshot, err := kube.SnapshotNode(t.Context(), api, testNode)
		require.NoError(t, err)

		require.ErrorIs(t, kube.RemoveNode(t.Context(), api, kube.NodeSnapshot{Node: testNode}), lifecycle.Invalid)
		require.ErrorIs(t, kube.RemoveNode(t.Context(), nil, snapshot), lifecycle.Invalid)
		require.ErrorIs(t, kube.AwaitAndRestoreNode(t.Context(), api, kube.NodeSnapshot{}), lifecycle.Invalid)
		_, _, err = kube.HasRejoined(t.Context(), api, kube.NodeSnapshot{})
		require.ErrorIs(t, err, lifecycle.Invalid)
		ok, _, err := kube.HasRejoined(t.Context(), api, kube.NodeSnapshot{Node: testNode})
		require.NoError(t, err)
		require.True(t, ok, "nothing was removed: any registration will do")

		api.before = failOnVerb("delete-node", lifecycle.Denied.Errorf("no"))
		require.ErrorIs(t, kube.RemoveNode(t.Context(), api, snapshot), lifecycle.Denied)

		api.before = unavailableError
		require.ErrorIs(t, kube.RemoveNode(t.Context(), api, snapshot), lifecycle.Timeout)

		api.before = nil
		api.calls = nil
		api.after = failOnVerb("delete-node", lifecycle.Unknown.Errorf("the connection broke"))
		require.NoError(t, kube.RemoveNode(t.Context(), api, snapshot))
		require.Equal(t, 1, api.countCalls("delete-node"), "I9: the Node is read, not deleted again")

		err = kube.AwaitAndRestoreNode(t.Context(), api, snapshot, kube.WithTimeout(time.Minute))
		require.ErrorIs(t, err, lifecycle.Timeout)
		require.ErrorContains(t, err, "its kubelet has not registered it yet")

		registerNode(api, "True")
		api.before = failOnVerb("patch", lifecycle.Denied.Errorf("no"))
		snapshot.Cordoned = true
		require.ErrorIs(t, kube.AwaitAndRestoreNode(t.Context(), api, snapshot), lifecycle.Denied)
	})
}

// A Node that registers again just before the removal is kept.
func TestRemoveLosesARace(t *testing.T) {
	runInSynctest(t, func(t *testing.T) {
		api := newStubAPI()
		snapshot, err := kube.SnapshotNode(t.Context(), api, testNode)
		require.NoError(t, err)
		api.before = func(verb, _ string) error {
			if verb == "delete-node" {
				registerNode(api, "True")
			}
			return nil
		}

		require.NoError(t, kube.RemoveNode(t.Context(), api, snapshot))

		require.Equal(t, "uid-new", api.getNode(testNode).UID)
	})
}
