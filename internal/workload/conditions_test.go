package workload_test

import (
	"cmp"
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/stub"
	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube"
)

// A pod that is ending stays Ready for a while, and replaces nothing.
func TestTerminatingPodIsNotReady(t *testing.T) {
	c := staticCluster{pods: podsOf("StatefulSet/db@a"), owners: map[string]string{"db": `{"spec":{"replicas":1}}`}}
	before, err := readWorkloads(t.Context(), c, "a")
	require.NoError(t, err)
	require.NoError(t, workload.Check(t.Context(), c, "a", before, new(workload.Stability)))

	c.pods[0].Deleting = time.Now()

	require.ErrorIs(t, workload.Check(t.Context(), c, "a", before, new(workload.Stability)), lifecycle.Precondition)
}

// faultyCluster has one controller, is missing the Node "deleted", and can fail one call.
type faultyCluster struct {
	staticCluster
	stub.Calls
	owner    []kube.Object
	ownerErr error
}

func (c *faultyCluster) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, _ := c.staticCluster.Pods(ctx, q)
	return list, c.Next()
}

func (c *faultyCluster) Node(ctx context.Context, name string) (kube.Node, error) {
	if name == "deleted" {
		return kube.Node{}, lifecycle.NotFound
	}
	n, _ := c.staticCluster.Node(ctx, name)
	return n, c.Next()
}

func (c *faultyCluster) Objects(context.Context, kube.ObjectQuery) ([]kube.Object, error) {
	return c.owner, cmp.Or(c.Next(), c.ownerErr)
}

// Each case lists the pods before and after the maintenance of node a, in the notation of podsOf.
func TestEachExcuseForAMissingPodNeedsItsEvidence(t *testing.T) {
	type cluster = faultyCluster
	const (
		db      = "StatefulSet/db@a "
		web     = "ReplicaSet/web-1@a "
		csi     = "DaemonSet/csi@a "
		pending = "StatefulSet/db@! "
		missing = lifecycle.Precondition
	)
	ownerJSON := func(text string) func(*cluster) { return func(c *cluster) { c.owner[0].JSON = []byte(text) } }
	wantsOne := func(counts string) func(*cluster) {
		return ownerJSON(`{"status":{"desiredNumberScheduled":1` + counts + `}}`)
	}
	scheduled := wantsOne(`,"currentNumberScheduled":1`)
	cordon := func(c *cluster) { c.cordoned = "a" }
	moved := func(c *cluster) { c.pods[0].Namespace = "other" }

	tests := []struct {
		name, before, after string
		change              func(*cluster)
		want                lifecycle.Kind
	}{
		{"back", db, db, nil, ""},
		{"back, with an unreadable owner", db, db, ownerJSON("?"), ""},
		{"no pod", db, "", nil, missing},
		{"the second workload is missing its pod", db + "Custom/x@a", db + "Custom/x@a!", nil, missing},
		{"a pod elsewhere is missing", db + "StatefulSet/db@b", db, nil, missing},
		{"a finished pod", db, db, func(c *cluster) { c.pods[0].Phase = kube.Failed }, missing},
		{"a pod without an owner", web, web, func(c *cluster) { c.pods[0].Owners = nil }, missing},
		{"a pod of an earlier owner", db, db, func(c *cluster) { c.pods[0].Owners[0].UID = "earlier" }, missing},
		{"a pod of another name", db, db, func(c *cluster) { c.pods[0].Owners[0].Name = "other" }, missing},
		{"a pod of another kind", web, web, func(c *cluster) { c.pods[0].Owners[0].Kind = "Custom" }, missing},
		{"a pod in another namespace", web, web, moved, missing},
		{"a pod of another Deployment", web, "ReplicaSet/api-1@a", nil, missing},
		{"a pod of a bare ReplicaSet", web, "ReplicaSet/web@a", nil, missing},

		{"the owner is deleted", db, "", func(c *cluster) { c.ownerErr = lifecycle.NotFound }, ""},
		{"the owner is being deleted", db, "", func(c *cluster) { c.owner[0].Deleting = time.Now() }, ""},
		{"the owner is replaced", db, "", func(c *cluster) { c.owner[0].UID = "later" }, ""},
		{"an empty response is no deletion", db, "", func(c *cluster) { c.owner = nil }, missing},
		{"an unreadable owner", db, "", ownerJSON("?"), lifecycle.Internal},
		{"a custom resource has shrunk", "Custom/x@a Custom/x@b", "Custom/x@b", nil, ""},

		{"a pod waits for its cordoned node", db, pending, cordon, ""},
		{"a pod waits without a cordon", db, pending, nil, missing},
		{"a cordon excuses no pod that is scheduled", db, "StatefulSet/db@b!", cordon, missing},
		{"a cordon excuses only its own pod", db + "StatefulSet/db@b", pending + pending, cordon, missing},
		{"a deleted Node excuses nothing", db + "StatefulSet/db@deleted", db + pending, nil, missing},

		{"a DaemonSet had an extra pod", csi + csi, csi, wantsOne(""), ""},
		{"a DaemonSet has left the node", csi, "", ownerJSON(`{"spec":{"template":{"spec":{"nodeName":"b"}}}}`), ""},
		{"a status omits the tainted node", csi, "", wantsOne(`,"numberReady":1`), missing},
		{"a stale status counts the pod as ready", csi, "DaemonSet/csi@a!", wantsOne(`,"numberReady":1`), missing},
		{"a DaemonSet is scheduled elsewhere", csi, "DaemonSet/csi@b! " + db, scheduled, missing},
		{"a stale status counts the pod as scheduled", csi, "", scheduled, missing},
		{"a DaemonSet has no counts", csi, "DaemonSet/csi@b", wantsOne(""), missing},
		{"a DaemonSet has no size", csi, "", ownerJSON(`{"status":{"numberReady":1}}`), missing},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			before, err := readWorkloads(t.Context(), staticCluster{pods: podsOf(tt.before)}, "a")
			require.NoError(t, err)
			owner := kube.Object{Meta: kube.Meta{UID: before[0].UID}, JSON: []byte(`{"spec":{"replicas":2}}`)}
			now := &cluster{staticCluster: staticCluster{pods: podsOf(tt.after)}, owner: []kube.Object{owner}}
			if tt.change != nil {
				tt.change(now)
			}

			err = workload.Check(t.Context(), now, "a", before, new(workload.Stability))

			require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)

			// The failure of any API call is reported, and never taken for an excuse.
			for call := range now.Count {
				now.Calls = stub.Calls{FailAt: call + 1}
				err := workload.Check(t.Context(), now, "a", before, new(workload.Stability))
				require.ErrorIs(t, err, stub.Fault, "call %d", now.FailAt)
			}
		})
	}
}

func TestReadRecordsOnlyWorkThatComesBack(t *testing.T) {
	pods := podsOf("Node/static@a None/lone@a Job/once@a Custom/sick@a! Custom/far@b Custom/x@b Custom/x@a Custom/x@a")
	pods[0].Annotations = map[string]string{"kubernetes.io/config.mirror": ""}
	pods[1].Owners = nil

	got, err := readWorkloads(t.Context(), staticCluster{pods: pods}, "a")

	require.NoError(t, err)
	require.Len(t, got, 1)
	require.Equal(t, []string{"a", "a", "b"}, got[0].On)

	// Read lists pods twice, and reports the failure of either call.
	for _, listOfPods := range []int{1, 2} {
		c := &faultyCluster{staticCluster: staticCluster{pods: pods}, Calls: stub.Calls{FailAt: listOfPods}}
		_, err := readWorkloads(t.Context(), c, "a")
		require.ErrorIs(t, err, stub.Fault)
	}
}

// OpenKruise has kinds with the names of built-in ones.
func TestKindOfAnotherGroupIsACustomResource(t *testing.T) {
	pods := podsOf("DaemonSet/x@a")
	pods[0].Owners[0].APIVersion = "apps.kruise.io/v1alpha1"
	before, err := readWorkloads(t.Context(), staticCluster{pods: pods}, "a")
	require.NoError(t, err)
	pods[0].Node = "b"
	pods[0].Conditions = nil

	err = workload.Check(t.Context(), staticCluster{pods: pods}, "a", before, new(workload.Stability))

	require.ErrorIs(t, err, lifecycle.Precondition)
}

// A selector that is too narrow would hide pods, and lower the number that must come back.
func TestSelectorHidesNoPodOfTheWorkload(t *testing.T) {
	spec := []byte(`{"spec":{"selector":{"matchLabels":{"app":"web","pod-template-hash":"1"}}}}`)
	for uid, want := range map[string]map[string]string{"web-1": {"app": "web"}, "a later owner": nil} {
		t.Run("UID of "+uid, func(t *testing.T) {
			c := &faultyCluster{owner: []kube.Object{{Meta: kube.Meta{UID: uid}, JSON: spec}}}
			c.pods = podsOf("ReplicaSet/web-1@a")

			got, err := readWorkloads(t.Context(), c, "a")

			require.NoError(t, err)
			require.Equal(t, want, got[0].Labels)
		})
	}
}
