package fakekube_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"

	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
	"github.com/ncnkit/lifecycle/kube"
)

var (
	nodes      = kubemodel.APIResource{Version: "v1", Resource: "nodes", Kind: "Node"}
	pods       = kubemodel.APIResource{Version: "v1", Resource: "pods", Kind: "Pod", Namespaced: true}
	events     = kubemodel.APIResource{Version: "v1", Resource: "events", Kind: "Event", Namespaced: true}
	namespaces = kubemodel.APIResource{Version: "v1", Resource: "namespaces", Kind: "Namespace"}
	budgets    = kubemodel.APIResource{
		Group: "policy", Version: "v1", Resource: "poddisruptionbudgets", Kind: "PodDisruptionBudget", Namespaced: true,
	}
	created = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
)

func TestRequests(t *testing.T) {
	type parsed = fakekube.ParsedPath
	tests := map[string]parsed{
		"GET /api/v1/nodes":             {Verb: "list", Resource: "nodes"},
		"GET /api/v1/nodes/":            {Verb: "list", Resource: "nodes"},
		"GET /api/v1/nodes/a":           {Verb: "get", Resource: "nodes", Name: "a"},
		"GET /api/v1/nodes?watch=1":     {Verb: "watch", Resource: "nodes"},
		"GET /api/v1/nodes?watch=false": {Verb: "list", Resource: "nodes"},
		"GET /api/v1/pods?watch=true":   {Verb: "watch", Resource: "pods"},
		"PATCH /api/v1/nodes/a":         {Verb: "patch", Resource: "nodes", Name: "a"},
		"PUT /api/v1/nodes/a/status": {
			Verb:        "update",
			Resource:    "nodes",
			Name:        "a",
			Subresource: "status",
		},
		"GET /api/v1/namespaces":   {Verb: "list", Resource: "namespaces"},
		"GET /api/v1/namespaces/n": {Verb: "get", Resource: "namespaces", Name: "n"},

		"DELETE /api/v1/namespaces/n/pods": {Verb: "deletecollection", Namespace: "n", Resource: "pods"},
		"DELETE /api/v1/namespaces/n/pods/p": {
			Verb:      "delete",
			Namespace: "n",
			Resource:  "pods",
			Name:      "p",
		},
		"POST /api/v1/namespaces/n/pods/p/eviction": {
			Verb:        "create",
			Namespace:   "n",
			Resource:    "pods",
			Name:        "p",
			Subresource: "eviction",
		},

		"GET /apis/policy/v1/poddisruptionbudgets": {Verb: "list", Resource: "poddisruptionbudgets"},
		"GET /apis/policy/v1/namespaces/n/poddisruptionbudgets/b": {
			Verb:      "get",
			Namespace: "n",
			Resource:  "poddisruptionbudgets",
			Name:      "b",
		},
		"GET /apis/policy/v1/namespaces/n/poddisruptionbudgets/b/status?watch=true&x=1": {
			Verb:        "get",
			Namespace:   "n",
			Resource:    "poddisruptionbudgets",
			Name:        "b",
			Subresource: "status",
		},
	}
	for request, want := range tests {
		t.Run(request, func(t *testing.T) {
			method, uri, _ := strings.Cut(request, " ")

			got, ok := fakekube.ParseRequestPath(method, uri, nodes, pods, budgets, namespaces)

			require.True(t, ok)
			require.Equal(t, want, got)
		})
	}

	unserved := []string{
		"GET /apis/policy/v1beta1/poddisruptionbudgets",
		"GET /api/v1/pods/p",
		"GET /api/v1/namespaces/n/nodes/a",
		"GET /api/v1/widgets",
		"GET /api/v1/namespaces/n/pods/p/eviction/more",
		"GET /api/v1/namespaces//pods",
		"GET /api",
		"GET /",
		"TRACE /api/v1/nodes",
	}
	for _, request := range unserved {
		t.Run(request, func(t *testing.T) {
			method, uri, _ := strings.Cut(request, " ")

			got, ok := fakekube.ParseRequestPath(method, uri, nodes, pods, budgets, namespaces)

			require.False(t, ok)
			require.Zero(t, got)
		})
	}
}

func newTestPod(change func(*kube.Pod)) kubemodel.AnyObject {
	p := kube.Pod{
		Meta: kube.Meta{
			Namespace: "services", Name: "web-0", UID: "u-1", Version: "7", Created: created,
			Labels: map[string]string{"app": "web", "tier": "front"},
			Owners: []kube.Owner{
				{APIVersion: "apps/v1", Kind: "StatefulSet", Name: "web", UID: "s-1", Controller: true},
			},
		},
		Node: "ncn-w001", Phase: kube.Running, EmptyDirs: []string{"cache"}, GracePeriod: 30 * time.Second,
		Containers: []kube.Container{{Name: "web", Image: "registry.local/web:1", Ready: true}},
		Conditions: []kube.Condition{{Type: "Ready", Status: "True", Since: created}},
	}
	if change != nil {
		change(&p)
	}
	return kubemodel.AnyObject{Version: "v1", Resource: "pods", Pod: &p}
}

func newTestNode(change func(*kube.Node)) kubemodel.AnyObject {
	n := kube.Node{
		Meta: kube.Meta{
			Name: "ncn-w001", UID: "n-1", Version: "5", Created: created,
			Labels:      map[string]string{"kubernetes.io/hostname": "ncn-w001"},
			Annotations: map[string]string{"note": "old"},
		},
		Taints:     []kube.Taint{{Key: "dedicated", Value: "gpu", Effect: "NoSchedule"}},
		Conditions: []kube.Condition{{Type: "Ready", Status: "True", Reason: "KubeletReady", Since: created}},
		BootID:     "boot-1", KubeletVersion: "v1.32.9",
	}
	if change != nil {
		change(&n)
	}
	return kubemodel.AnyObject{Version: "v1", Resource: "nodes", Node: &n}
}

func TestSelectors(t *testing.T) {
	tests := []struct {
		kind           kubemodel.APIResource
		labels, fields string
		object         kubemodel.AnyObject
		want           bool
	}{
		{kind: pods, object: newTestPod(nil), want: true},
		{kind: pods, labels: "app=web", object: newTestPod(nil), want: true},
		{kind: pods, labels: "app in (web,db),tier!=back", object: newTestPod(nil), want: true},
		{kind: pods, labels: "app=web,!tier", object: newTestPod(nil), want: false},
		{kind: pods, fields: "spec.nodeName=ncn-w001", object: newTestPod(nil), want: true},
		{kind: pods, fields: "spec.nodeName=ncn-w002", object: newTestPod(nil), want: false},
		{
			kind:   pods,
			fields: "spec.nodeName=ncn-w001,status.phase!=Failed,status.phase!=Succeeded",
			object: newTestPod(nil),
			want:   true,
		},
		{kind: pods, fields: "status.phase!=Running", object: newTestPod(nil), want: false},
		{
			kind:   pods,
			fields: "metadata.name=web-0,metadata.namespace=services",
			object: newTestPod(nil),
			want:   true,
		},
		{kind: pods, fields: "metadata.namespace=other", object: newTestPod(nil), want: false},
		{kind: nodes, fields: "spec.unschedulable=true", object: newTestNode(nil), want: false},
		{kind: nodes, fields: "spec.unschedulable=false", object: newTestNode(nil), want: true},
		{
			kind:   nodes,
			fields: "spec.unschedulable=true",
			object: newTestNode(func(n *kube.Node) { n.Unschedulable = true }),
			want:   true,
		},
		{
			kind:   nodes,
			labels: "kubernetes.io/hostname",
			fields: "metadata.name=ncn-w001",
			object: newTestNode(nil),
			want:   true,
		},
		{
			kind:   events,
			fields: "involvedObject.name=web-0,involvedObject.uid=u-1",
			object: kubemodel.AnyObject{Resource: "events", Object: &kube.Object{}},
			want:   false,
		},
	}
	for _, tt := range tests {
		t.Run(tt.kind.Resource+" "+tt.labels+" "+tt.fields, func(t *testing.T) {
			got, err := fakekube.MatchesSelectors(tt.kind, tt.labels, tt.fields, tt.object)

			require.NoError(t, err)
			require.Equal(t, tt.want, got)
		})
	}

	malformed := []struct{ labels, fields string }{
		{labels: "app in web"}, {fields: "spec.color=red"}, {fields: "spec.nodeName>1"},
	}
	for _, tt := range malformed {
		t.Run("malformed "+tt.labels+tt.fields, func(t *testing.T) {
			_, err := fakekube.MatchesSelectors(pods, tt.labels, tt.fields, newTestPod(nil))

			require.True(t, apierrors.IsBadRequest(err), "%v", err)
		})
	}
}

func TestPatches(t *testing.T) {
	tests := map[string]struct {
		kind  types.PatchType
		patch string
		want  func(*kube.Node)
	}{
		"merge: cordon": {
			kind:  types.MergePatchType,
			patch: `{"spec":{"unschedulable":true}}`,
			want:  func(n *kube.Node) { n.Unschedulable = true },
		},
		"merge: a list is replaced": {
			kind:  types.MergePatchType,
			patch: `{"spec":{"taints":[{"key":"a","effect":"NoExecute"}]}}`,
			want: func(n *kube.Node) {
				n.Taints = []kube.Taint{{Key: "a", Effect: "NoExecute"}}
			},
		},
		"merge: null removes": {
			kind:  types.MergePatchType,
			patch: `{"metadata":{"annotations":{"note":null,"new":"1"}}}`,
			want: func(n *kube.Node) {
				n.Annotations = map[string]string{"new": "1"}
			},
		},
		"strategic: cordon": {
			kind:  types.StrategicMergePatchType,
			patch: `{"spec":{"unschedulable":true}}`,
			want:  func(n *kube.Node) { n.Unschedulable = true },
		},
		"strategic: taints": {
			kind:  types.StrategicMergePatchType,
			patch: `{"spec":{"taints":[{"key":"a","effect":"NoExecute"}]}}`,
			want:  func(n *kube.Node) { n.Taints = []kube.Taint{{Key: "a", Effect: "NoExecute"}} },
		},
		"strategic: labels": {
			kind:  types.StrategicMergePatchType,
			patch: `{"metadata":{"labels":{"x":"y","kubernetes.io/hostname":null}}}`,
			want:  func(n *kube.Node) { n.Labels = map[string]string{"x": "y"} },
		},
		"json: add": {
			kind: types.JSONPatchType,
			patch: `[{"op":"test","path":"/metadata/uid","value":"n-1"},` +
				`{"op":"add","path":"/metadata/labels/x","value":"y"},` +
				`{"op":"remove","path":"/metadata/labels/kubernetes.io~1hostname"}]`,
			want: func(n *kube.Node) { n.Labels = map[string]string{"x": "y"} },
		},
		"unknown and read-only fields are ignored": {
			kind:  types.MergePatchType,
			patch: `{"spec":{"externalID":"x","color":"red"},"status":{"nodeInfo":{"bootID":"other"}}}`,
			want:  func(*kube.Node) {},
		},
		"the current resource version": {
			kind:  types.MergePatchType,
			patch: `{"metadata":{"resourceVersion":"5"},"spec":{"unschedulable":true}}`,
			want:  func(n *kube.Node) { n.Unschedulable = true },
		},
		"an empty patch": {kind: types.StrategicMergePatchType, patch: `{}`, want: func(*kube.Node) {}},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			got, err := fakekube.ApplyNodePatch(*newTestNode(nil).Node, tt.kind, []byte(tt.patch))

			require.NoError(t, err)
			require.Empty(t, cmp.Diff(*newTestNode(tt.want).Node, got))
		})
	}
}

func TestRefusedPatches(t *testing.T) {
	tests := map[string]struct {
		kind  types.PatchType
		patch string
		code  int32
		want  string
	}{
		"another version": {
			kind:  types.MergePatchType,
			patch: `{"metadata":{"resourceVersion":"4"}}`,
			code:  409,
			want:  `Operation cannot be fulfilled on nodes "ncn-w001": the object has been modified; please apply your changes to the latest version and try again`,
		},
		"another node": {
			kind:  types.MergePatchType,
			patch: `{"metadata":{"uid":"n-2"}}`,
			code:  409,
			want:  `Operation cannot be fulfilled on nodes "ncn-w001": Precondition failed: UID in precondition: n-2, UID in object meta: n-1`,
		},
		"another name": {
			kind:  types.MergePatchType,
			patch: `{"metadata":{"name":"x"}}`,
			code:  400,
			want:  `the name of the object (x) does not match the name on the URL (ncn-w001)`,
		},
		"a bad effect": {
			kind:  types.MergePatchType,
			patch: `{"spec":{"taints":[{"key":"a","effect":"Go"}]}}`,
			code:  422,
			want:  `Node "ncn-w001" is invalid: spec.taints[0].effect: Unsupported value: "Go": supported values: "NoSchedule", "PreferNoSchedule", "NoExecute"`,
		},
		"a bad label": {
			kind:  types.MergePatchType,
			patch: `{"metadata":{"labels":{"a b":"c"}}}`,
			code:  422,
			want:  `Node "ncn-w001" is invalid: metadata.labels: Invalid value: "a b"`,
		},
		"a failed test": {
			kind:  types.JSONPatchType,
			patch: `[{"op":"test","path":"/metadata/uid","value":"n-2"}]`,
			code:  422,
			want:  `the server rejected our request due to an error in our request`,
		},
		"no JSON patch": {kind: types.JSONPatchType, patch: `{}`, code: 400, want: `cannot unmarshal`},
		"no JSON":       {kind: types.MergePatchType, patch: `{`, code: 400, want: `Invalid JSON`},
		"another type": {
			kind:  types.MergePatchType,
			patch: `{"spec":{"unschedulable":"yes"}}`,
			code:  400,
			want:  `cannot unmarshal string`,
		},
		"another kind": {
			kind:  types.MergePatchType,
			patch: `{"kind":"Pod"}`,
			code:  400,
			want:  `no kind "Pod" is registered for version "v1"`,
		},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := fakekube.ApplyNodePatch(*newTestNode(nil).Node, tt.kind, []byte(tt.patch))

			var status *apierrors.StatusError
			require.ErrorAs(t, err, &status)
			require.Equal(t, tt.code, status.Status().Code, err)
			require.ErrorContains(t, err, tt.want)
		})
	}
}

// client-go can decode the objects, and finds the cluster's data in the right fields.
func TestObjects(t *testing.T) {
	t.Run("Pod", func(t *testing.T) {
		var p corev1.Pod
		encodeAndDecode(t, newTestPod(func(p *kube.Pod) { p.Deleting = created.Add(time.Hour) }), &p)

		require.Equal(t, "Pod", p.Kind)
		require.Equal(t, "7", p.ResourceVersion)
		require.Equal(t, "ncn-w001", p.Spec.NodeName)
		require.Equal(t, "cache", p.Spec.Volumes[0].Name)
		require.NotNil(t, p.Spec.Volumes[0].EmptyDir)
		require.True(t, *p.OwnerReferences[0].Controller)
		require.Equal(t, created.Add(time.Hour+30*time.Second), p.DeletionTimestamp.UTC(),
			"the timestamp includes the grace period")
		require.EqualValues(t, 30, *p.DeletionGracePeriodSeconds)
		require.True(t, p.Status.ContainerStatuses[0].Ready)
	})

	t.Run("Node", func(t *testing.T) {
		var n corev1.Node
		encodeAndDecode(t, newTestNode(nil), &n)

		require.Equal(t, []corev1.Taint{{Key: "dedicated", Value: "gpu", Effect: "NoSchedule"}}, n.Spec.Taints)
		require.Equal(t, "boot-1", n.Status.NodeInfo.BootID)
		require.Equal(t, corev1.ConditionTrue, n.Status.Conditions[0].Status)
	})

	t.Run("PodDisruptionBudget", func(t *testing.T) {
		var b policyv1.PodDisruptionBudget
		encodeAndDecode(t, kubemodel.AnyObject{Group: "policy", Version: "v1", Resource: "poddisruptionbudgets",
			Budget: &kube.PodDisruptionBudget{
				Meta: kube.Meta{Namespace: "services", Name: "web"}, MinAvailable: "50%", Allowed: 1,
				Healthy: 3, Desired: 2,
				Expected: 3, AlwaysEvictUnhealthy: true,
				Selector: &kube.Selector{
					MatchLabels:      map[string]string{"app": "web"},
					MatchExpressions: []kube.Requirement{{Key: "tier", Operator: "Exists"}},
				},
			}}, &b)

		require.Equal(t, "50%", b.Spec.MinAvailable.String())
		require.EqualValues(t, 1, b.Status.DisruptionsAllowed)
		require.Equal(t, policyv1.AlwaysAllow, *b.Spec.UnhealthyPodEvictionPolicy)
		require.Equal(t, "web", b.Spec.Selector.MatchLabels["app"])
		require.EqualValues(t, "Exists", b.Spec.Selector.MatchExpressions[0].Operator)
	})

	t.Run("ConfigMap", func(t *testing.T) {
		var c corev1.ConfigMap
		encodeAndDecode(t, kubemodel.AnyObject{Version: "v1", Resource: "configmaps", Object: &kube.Object{
			Meta: kube.Meta{
				Namespace: "services",
				Name:      "cray",
				Version:   "9",
				Labels:    map[string]string{"fresh": "yes"},
			},
			JSON: json.RawMessage(`{"kind":"ConfigMap","apiVersion":"v1",` +
				`"metadata":{"name":"old","labels":{"stale":"yes"},"generation":3},"data":{"a":"1"}}`),
		}}, &c)

		require.Equal(t, "cray", c.Name)
		require.Equal(t, "9", c.ResourceVersion)
		require.Equal(t, map[string]string{"fresh": "yes"}, c.Labels)
		require.EqualValues(t, 3, c.Generation)
		require.Equal(t, "1", c.Data["a"])
	})
}

func encodeAndDecode(t *testing.T, o kubemodel.AnyObject, into any) {
	t.Helper()
	b, err := fakekube.EncodeObject(o)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(b, into))
}

func TestMemoryIsBounded(t *testing.T) {
	const limit = 50_000

	kept, err := fakekube.CachedBytesAfter(limit, 1000, newTestPod(nil))

	require.NoError(t, err)
	require.LessOrEqual(t, kept, 2*limit, "the limit applies to each of two caches")
	require.Greater(t, kept, limit/2, "it keeps something")
}

func FuzzSelectors(f *testing.F) {
	f.Add("app=web", "spec.nodeName=a")
	f.Add("a in (b,c),!d,e!=f", "metadata.name!=x,status.phase==Running")
	f.Add("a>1", `metadata.name=a\,b`)

	f.Fuzz(func(t *testing.T, labels, fields string) {
		_, err := fakekube.MatchesSelectors(pods, labels, fields, newTestPod(nil))
		if err != nil && !apierrors.IsBadRequest(err) {
			t.Fatalf("%q %q: %v", labels, fields, err)
		}
	})
}

func FuzzPatches(f *testing.F) {
	f.Add(0, []byte(`[{"op":"add","path":"/metadata/labels/x","value":"y"}]`))
	f.Add(1, []byte(`{"spec":{"unschedulable":true}}`))
	f.Add(2,
		[]byte(`{"spec":{"taints":[{"$patch":"delete","key":"dedicated"}],"$setElementOrder/taints":[{"key":"a"}]}}`))
	f.Add(2, []byte(`{"metadata":{"$retainKeys":["name"]}}`))

	kinds := []types.PatchType{types.JSONPatchType, types.MergePatchType, types.StrategicMergePatchType}
	f.Fuzz(func(t *testing.T, kind int, patch []byte) {
		before := *newTestNode(nil).Node
		after, err := fakekube.ApplyNodePatch(before, kinds[uint(kind)%3], patch)

		if err != nil {
			require.ErrorAs(t, err, new(*apierrors.StatusError), "%s", patch)
			return
		}

		// Only these fields may have changed.
		after.Labels, after.Annotations = before.Labels, before.Annotations
		after.Taints, after.Unschedulable = before.Taints, before.Unschedulable
		if diff := cmp.Diff(before, after); diff != "" {
			t.Fatalf("%s changed what cannot be changed:\n%s", patch, diff)
		}
	})
}

func FuzzContinue(f *testing.F) {
	f.Add(fakekube.NewContinueToken(12, "services", "web-0"))
	f.Add("bm9wZQ")

	f.Fuzz(func(t *testing.T, token string) {
		again, err := fakekube.RoundTripContinueToken(token)
		if err != nil {
			return
		}

		same, err := fakekube.RoundTripContinueToken(again)
		require.NoError(t, err)
		require.Equal(t, again, same)
	})
}

func FuzzRequests(f *testing.F) {
	f.Add("GET", "/api/v1/namespaces/n/pods/p?watch=1")
	f.Add("POST", "/api/v1/namespaces/n/pods/p/eviction")
	f.Add("DELETE", "/apis/policy/v1/namespaces/n/poddisruptionbudgets")

	f.Fuzz(func(t *testing.T, method, uri string) {
		got, ok := fakekube.ParseRequestPath(method, uri, nodes, pods, budgets, namespaces)
		if !ok {
			return
		}

		require.NotEmpty(t, got.Verb)
		require.NotEmpty(t, got.Resource)
		if got.Resource == "nodes" {
			require.Empty(t, got.Namespace)
		}
		if got.Resource == "pods" && got.Name != "" {
			require.NotEmpty(t, got.Namespace)
		}
	})
}

func FuzzBodies(f *testing.F) {
	f.Add(false, []byte(`{"kind":"Eviction","apiVersion":"policy/v1","metadata":{"name":"p"},`+
		`"deleteOptions":{"gracePeriodSeconds":1}}`))
	f.Add(true, []byte("k8s\x00\x0a\x15\x0a\x09policy/v1\x12\x08Eviction\x12\x05\x0a\x03\x0a\x01p"))

	f.Fuzz(func(t *testing.T, proto bool, b []byte) {
		contentType := "application/json"
		if proto {
			contentType = "application/vnd.kubernetes.protobuf"
		}
		if _, err := fakekube.ReadEviction(contentType, b); err != nil && !apierrors.IsBadRequest(err) {
			t.Fatalf("%q: not a response of an API server: %v", b, err)
		}
	})
}

// JSON and protobuf bodies decode to the same object.
func TestJSONAndProtobufBodies(t *testing.T) {
	bodies := map[string]string{
		"application/json":                    `{"kind":"Eviction","apiVersion":"policy/v1","metadata":{"name":"p"}}`,
		"application/json; charset=utf-8":     `{"kind":"Eviction","apiVersion":"policy/v1","metadata":{"name":"p"}}`,
		"application/vnd.kubernetes.protobuf": "k8s\x00\x0a\x15\x0a\x09policy/v1\x12\x08Eviction\x12\x05\x0a\x03\x0a\x01p",
	}
	for contentType, b := range bodies {
		t.Run(contentType, func(t *testing.T) {
			name, err := fakekube.ReadEviction(contentType, []byte(b))

			require.NoError(t, err)
			require.Equal(t, "p", name)
		})
	}

	_, err := fakekube.ReadEviction("application/json", []byte(`{"kind":"Eviction","apiVersion":"policy/v1beta1"}`))
	require.EqualError(t, err, `no kind "Eviction" is registered for version "policy/v1beta1" in the server's scheme`)

	_, err = fakekube.ReadEviction("application/vnd.kubernetes.protobuf", []byte("{}"))
	require.ErrorContains(t, err, "does not appear to be a protobuf message")
}
