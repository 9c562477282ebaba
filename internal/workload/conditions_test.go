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
	c := stillCluster{pods: podsOf("StatefulSet/db@a"), owners: map[string]string{"db": `{"spec":{"replicas":1}}`}}
	before, err := readWorkloads(t.Context(), c, "a")
	require.NoError(t, err)
	require.NoError(t, workload.Check(t.Context(), c, "a", before, new(workload.Stability)))
	c.pods[0].Deleting = time.Now()
	require.ErrorIs(t, workload.Check(t.Context(), c, "a", before, new(workload.Stability)), lifecycle.Precondition)
}

// faultyCluster has one controller, is missing the Node "deleted", and can fail one call.
type faultyCluster struct {
	stillCluster
	stub.Calls
	owner    []kube.Object
	ownerErr error
}

func (c *faultyCluster) Pods(ctx context.Context, q kube.PodQuery) (kube.PodList, error) {
	list, _ := c.stillCluster.Pods(ctx, q)
	return list, c.Next()
}

func (c *faultyCluster) Node(ctx context.Context, name string) (kube.Node, error) {
	if name == "deleted" {
		return kube.Node{}, lifecycle.NotFound
	}
	n, _ := c.stillCluster.Node(ctx, name)
	return n, c.Next()
}

func (c *faultyCluster) Objects(context.Context, kube.ObjectQuery) ([]kube.Object, error) {
	return c.owner, cmp.Or(c.Next(), c.ownerErr)
}

func TestEachExcuseForAMissingPodNeedsItsEvidence(t *testing.T) {
	type cluster = faultyCluster
	const (
		db, web, csi = "StatefulSet/db@a ", "ReplicaSet/web-1@a ", "DaemonSet/csi@a "
		pending      = "StatefulSet/db@! "
		lacks        = lifecycle.Precondition
	)
	says := func(text string) func(*cluster) { return func(c *cluster) { c.owner[0].JSON = []byte(text) } }
	wantsOne := func(counts string) func(*cluster) {
		return says(`{"status":{"desiredNumberScheduled":1` + counts + `}}`)
	}
	scheduled := wantsOne(`,"currentNumberScheduled":1`)
	cordon := func(c *cluster) { c.cordoned = "a" }
	moved := func(c *cluster) { c.pods[0].Namespace = "other" }
	for _, tt := range []struct {
		name, before, after string
		change              func(*cluster)
		want                lifecycle.Kind
	}{
		{"back", db, db, nil, ""},
		{"back, with an unreadable owner", db, db, says("?"), ""},
		{"no pod", db, "", nil, lacks},
		{"the second workload is missing its pod", db + "Custom/x@a", db + "Custom/x@a!", nil, lacks},
		{"a pod elsewhere is missing", db + "StatefulSet/db@b", db, nil, lacks},
		{"a finished pod", db, db, func(c *cluster) { c.pods[0].Phase = kube.Failed }, lacks},
		{"a pod without an owner", web, web, func(c *cluster) { c.pods[0].Owners = nil }, lacks},
		{"a pod of an earlier owner", db, db, func(c *cluster) { c.pods[0].Owners[0].UID = "earlier" }, lacks},
		{"a pod of another name", db, db, func(c *cluster) { c.pods[0].Owners[0].Name = "other" }, lacks},
		{"a pod of another kind", web, web, func(c *cluster) { c.pods[0].Owners[0].Kind = "Custom" }, lacks},
		{"a pod in another namespace", web, web, moved, lacks},
		{"a pod of another Deployment", web, "ReplicaSet/api-1@a", nil, lacks},
		{"a pod of a bare ReplicaSet", web, "ReplicaSet/web@a", nil, lacks},

		{"the owner is deleted", db, "", func(c *cluster) { c.ownerErr = lifecycle.NotFound }, ""},
		{"the owner is being deleted", db, "", func(c *cluster) { c.owner[0].Deleting = time.Now() }, ""},
		{"the owner is replaced", db, "", func(c *cluster) { c.owner[0].UID = "later" }, ""},
		{"an empty response is no deletion", db, "", func(c *cluster) { c.owner = nil }, lacks},
		{"an unreadable owner", db, "", says("?"), lifecycle.Internal},
		{"a custom resource has shrunk", "Custom/x@a Custom/x@b", "Custom/x@b", nil, ""},

		{"a pod waits for its cordoned node", db, pending, cordon, ""},
		{"a pod waits without a cordon", db, pending, nil, lacks},
		{"a cordon excuses no pod that is scheduled", db, "StatefulSet/db@b!", cordon, lacks},
		{"a cordon excuses only its own pod", db + "StatefulSet/db@b", pending + pending, cordon, lacks},
		{"a deleted Node excuses nothing", db + "StatefulSet/db@deleted", db + pending, nil, lacks},

		{"a DaemonSet had a pod more", csi + csi, csi, wantsOne(""), ""},
		{"a DaemonSet has left the node", csi, "", says(`{"spec":{"template":{"spec":{"nodeName":"b"}}}}`), ""},
		{"a status omits the tainted node", csi, "", wantsOne(`,"numberReady":1`), lacks},
		{"a stale status counts the pod as ready", csi, "DaemonSet/csi@a!", wantsOne(`,"numberReady":1`), lacks},
		{"a DaemonSet is scheduled elsewhere", csi, "DaemonSet/csi@b! " + db, scheduled, lacks},
		{"a stale status counts the pod as scheduled", csi, "", scheduled, lacks},
		{"a DaemonSet has no counts", csi, "DaemonSet/csi@b", wantsOne(""), lacks},
		{"a DaemonSet has no size", csi, "", says(`{"status":{"numberReady":1}}`), lacks},
	} {
		t.Run(tt.name, func(t *testing.T) {
			before, err := readWorkloads(t.Context(), stillCluster{pods: podsOf(tt.before)}, "a")
			require.NoError(t, err)
			owner := kube.Object{Meta: kube.Meta{UID: before[0].UID}, JSON: []byte(`{"spec":{"replicas":2}}`)}
			now := &cluster{stillCluster: stillCluster{pods: podsOf(tt.after)}, owner: []kube.Object{owner}}
			if tt.change != nil {
				tt.change(now)
			}
			err = workload.Check(t.Context(), now, "a", before, new(workload.Stability))
			require.Equal(t, tt.want, lifecycle.KindOf(err), "%v", err)
			for call := range now.Count {
				now.Calls = stub.Calls{FailAt: call + 1}
				require.ErrorIs(
					t,
					workload.Check(t.Context(), now, "a", before, new(workload.Stability)),
					stub.Fault,
					"call %d",
					now.FailAt,
				)
			}
		})
	}
}

func TestReadRecordsOnlyWorkThatComesBack(t *testing.T) {
	pods := podsOf("Node/static@a None/lone@a Job/once@a Custom/sick@a! Custom/far@b Custom/x@b Custom/x@a Custom/x@a")
	pods[0].Annotations = map[string]string{"kubernetes.io/config.mirror": ""}
	pods[1].Owners = nil
	got, err := readWorkloads(t.Context(), stillCluster{pods: pods}, "a")
	require.NoError(t, err)
	require.Len(t, got, 1)
	require.Equal(t, []string{"a", "a", "b"}, got[0].On)
	for _, listOfPods := range []int{1, 2} {
		c := &faultyCluster{stillCluster: stillCluster{pods: pods}, Calls: stub.Calls{FailAt: listOfPods}}
		_, err := readWorkloads(t.Context(), c, "a")
		require.ErrorIs(t, err, stub.Fault)
	}
}

// OpenKruise has kinds with the names of built-in ones.
func TestKindOfAnotherGroupIsACustomResource(t *testing.T) {
	pods := podsOf("DaemonSet/x@a")
	pods[0].Owners[0].APIVersion = "apps.kruise.io/v1alpha1"
	before, err := readWorkloads(t.Context(), stillCluster{pods: pods}, "a")
	require.NoError(t, err)
	pods[0].Node, pods[0].Conditions = "b", nil
	require.ErrorIs(
		t,
		workload.Check(t.Context(), stillCluster{pods: pods}, "a", before, new(workload.Stability)),
		lifecycle.Precondition,
	)
}

// A selector that is too narrow would hide pods, and lower the number that must come back.
func TestSelectorHidesNoPodOfTheWorkload(t *testing.T) {
	spec := []byte(`{"spec":{"selector":{"matchLabels":{"app":"web","pod-template-hash":"1"}}}}`)
	for uid, want := range map[string]map[string]string{"web-1": {"app": "web"}, "a later owner": nil} {
		c := &faultyCluster{owner: []kube.Object{{Meta: kube.Meta{UID: uid}, JSON: spec}}}
		c.pods = podsOf("ReplicaSet/web-1@a")
		got, err := readWorkloads(t.Context(), c, "a")
		require.NoError(t, err)
		require.Equal(t, want, got[0].Labels, uid)
	}
}
