package fakekube_test

import (
	"encoding/json"
	"errors"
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
	nodes   = kubemodel.APIResource{Version: "v1", Resource: "nodes", Kind: "Node"}
	pods    = kubemodel.APIResource{Version: "v1", Resource: "pods", Kind: "Pod", Namespaced: true}
	events  = kubemodel.APIResource{Version: "v1", Resource: "events", Kind: "Event", Namespaced: true}
	spaces  = kubemodel.APIResource{Version: "v1", Resource: "namespaces", Kind: "Namespace"}
	budgets = kubemodel.APIResource{
		Group: "policy", Version: "v1", Resource: "poddisruptionbudgets", Kind: "PodDisruptionBudget", Namespaced: true,
	}
	born = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
)

func TestRequests(t *testing.T) {
	type row struct{ Verb, Namespace, Resource, Name, Subresource string }
	for uri, want := range map[string]row{
		"GET /api/v1/nodes":                                       {"list", "", "nodes", "", ""},
		"GET /api/v1/nodes/":                                      {"list", "", "nodes", "", ""},
		"GET /api/v1/nodes/a":                                     {"get", "", "nodes", "a", ""},
		"GET /api/v1/nodes?watch=1":                               {"watch", "", "nodes", "", ""},
		"GET /api/v1/nodes?watch=false":                           {"list", "", "nodes", "", ""},
		"GET /api/v1/pods?watch=true":                             {"watch", "", "pods", "", ""},
		"PATCH /api/v1/nodes/a":                                   {"patch", "", "nodes", "a", ""},
		"PUT /api/v1/nodes/a/status":                              {"update", "", "nodes", "a", "status"},
		"DELETE /api/v1/namespaces/n/pods":                        {"deletecollection", "n", "pods", "", ""},
		"DELETE /api/v1/namespaces/n/pods/p":                      {"delete", "n", "pods", "p", ""},
		"POST /api/v1/namespaces/n/pods/p/eviction":               {"create", "n", "pods", "p", "eviction"},
		"GET /api/v1/namespaces":                                  {"list", "", "namespaces", "", ""},
		"GET /api/v1/namespaces/n":                                {"get", "", "namespaces", "n", ""},
		"GET /apis/policy/v1/namespaces/n/poddisruptionbudgets/b": {"get", "n", "poddisruptionbudgets", "b", ""},
		"GET /apis/policy/v1/poddisruptionbudgets":                {"list", "", "poddisruptionbudgets", "", ""},
		"GET /apis/policy/v1beta1/poddisruptionbudgets":           {},
		"GET /api/v1/pods/p":                                      {},
		"GET /api/v1/namespaces/n/nodes/a":                        {},
		"GET /api/v1/widgets":                                     {},
		"GET /api/v1/namespaces/n/pods/p/eviction/more":           {},
		"GET /api/v1/namespaces//pods":                            {},
		"GET /api":                                                {},
		"GET /":                                                   {},
		"TRACE /api/v1/nodes":                                     {},
		"GET /apis/policy/v1/namespaces/n/poddisruptionbudgets/b/status?watch=true&x=1": {
			"get", "n", "poddisruptionbudgets", "b", "status",
		},
	} {
		t.Run(uri, func(t *testing.T) {
			var method, path string
			for i := range uri {
				if uri[i] == ' ' {
					method, path = uri[:i], uri[i+1:]
					break
				}
			}
			var got row
			var ok bool
			got.Verb, got.Namespace, got.Resource, got.Name, got.Subresource, ok = fakekube.ParseRequestPath(method,
				path, nodes, pods, budgets, spaces)
			require.Equal(t, want != row{}, ok)
			if ok {
				require.Empty(t, cmp.Diff(want, got))
			}
		})
	}
}

func newTestPod(change func(*kube.Pod)) kubemodel.AnyObject {
	p := kube.Pod{
		Meta: kube.Meta{
			Namespace: "services", Name: "web-0", UID: "u-1", Version: "7", Created: born,
			Labels: map[string]string{"app": "web", "tier": "front"},
			Owners: []kube.Owner{
				{APIVersion: "apps/v1", Kind: "StatefulSet", Name: "web", UID: "s-1", Controller: true},
			},
		},
		Node: "ncn-w001", Phase: kube.Running, EmptyDirs: []string{"cache"}, GracePeriod: 30 * time.Second,
		Containers: []kube.Container{{Name: "web", Image: "registry.local/web:1", Ready: true}},
		Conditions: []kube.Condition{{Type: "Ready", Status: "True", Since: born}},
	}
	if change != nil {
		change(&p)
	}
	return kubemodel.AnyObject{Version: "v1", Resource: "pods", Pod: &p}
}

func newTestNode(change func(*kube.Node)) kubemodel.AnyObject {
	n := kube.Node{
		Meta: kube.Meta{
			Name: "ncn-w001", UID: "n-1", Version: "5", Created: born,
			Labels:      map[string]string{"kubernetes.io/hostname": "ncn-w001"},
			Annotations: map[string]string{"note": "old"},
		},
		Taints:     []kube.Taint{{Key: "dedicated", Value: "gpu", Effect: "NoSchedule"}},
		Conditions: []kube.Condition{{Type: "Ready", Status: "True", Reason: "KubeletReady", Since: born}},
		BootID:     "boot-1", KubeletVersion: "v1.32.9",
	}
	if change != nil {
		change(&n)
	}
	return kubemodel.AnyObject{Version: "v1", Resource: "nodes", Node: &n}
}

func TestSelectors(t *testing.T) {
	for _, c := range []struct {
		kind           kubemodel.APIResource
		labels, fields string
		object         kubemodel.AnyObject
		want           bool
	}{
		{pods, "", "", newTestPod(nil), true},
		{pods, "app=web", "", newTestPod(nil), true},
		{pods, "app in (web,db),tier!=back", "", newTestPod(nil), true},
		{pods, "app=web,!tier", "", newTestPod(nil), false},
		{pods, "", "spec.nodeName=ncn-w001", newTestPod(nil), true},
		{pods, "", "spec.nodeName=ncn-w002", newTestPod(nil), false},
		{pods, "", "spec.nodeName=ncn-w001,status.phase!=Failed,status.phase!=Succeeded", newTestPod(nil), true},
		{pods, "", "status.phase!=Running", newTestPod(nil), false},
		{pods, "", "metadata.name=web-0,metadata.namespace=services", newTestPod(nil), true},
		{pods, "", "metadata.namespace=other", newTestPod(nil), false},
		{nodes, "", "spec.unschedulable=true", newTestNode(nil), false},
		{nodes, "", "spec.unschedulable=false", newTestNode(nil), true},
		{nodes, "", "spec.unschedulable=true", newTestNode(func(n *kube.Node) { n.Unschedulable = true }), true},
		{nodes, "kubernetes.io/hostname", "metadata.name=ncn-w001", newTestNode(nil), true},
		{
			events, "", "involvedObject.name=web-0,involvedObject.uid=u-1",
			kubemodel.AnyObject{Resource: "events", Object: &kube.Object{}}, false,
		},
	} {
		t.Run(c.kind.Resource+" "+c.labels+" "+c.fields, func(t *testing.T) {
			got, err := fakekube.MatchesSelectors(c.kind, c.labels, c.fields, c.object)
			require.NoError(t, err)
			require.Equal(t, c.want, got)
		})
	}
	for _, c := range [][2]string{{"app in web", ""}, {"", "spec.color=red"}, {"", "spec.nodeName>1"}} {
		_, err := fakekube.MatchesSelectors(pods, c[0], c[1], newTestPod(nil))
		require.True(t, apierrors.IsBadRequest(err), "%v: %v", c, err)
	}
}

func TestPatches(t *testing.T) {
	for name, c := range map[string]struct {
		kind  types.PatchType
		patch string
		want  func(*kube.Node)
	}{
		"merge: cordon": {
			types.MergePatchType, `{"spec":{"unschedulable":true}}`, func(n *kube.Node) { n.Unschedulable = true },
		},
		"merge: a list is all": {
			types.MergePatchType, `{"spec":{"taints":[{"key":"a","effect":"NoExecute"}]}}`, func(n *kube.Node) {
				n.Taints = []kube.Taint{{Key: "a", Effect: "NoExecute"}}
			},
		},
		"merge: null removes": {
			types.MergePatchType, `{"metadata":{"annotations":{"note":null,"new":"1"}}}`, func(n *kube.Node) {
				n.Annotations = map[string]string{"new": "1"}
			},
		},
		"strategic: cordon": {
			types.StrategicMergePatchType, `{"spec":{"unschedulable":true}}`,
			func(n *kube.Node) { n.Unschedulable = true },
		},
		"strategic: taints": {
			types.StrategicMergePatchType, `{"spec":{"taints":[{"key":"a","effect":"NoExecute"}]}}`,
			func(n *kube.Node) { n.Taints = []kube.Taint{{Key: "a", Effect: "NoExecute"}} },
		},
		"strategic: labels": {
			types.StrategicMergePatchType, `{"metadata":{"labels":{"x":"y","kubernetes.io/hostname":null}}}`,
			func(n *kube.Node) { n.Labels = map[string]string{"x": "y"} },
		},
		"json: add": {
			types.JSONPatchType,
			`[{"op":"test","path":"/metadata/uid","value":"n-1"},{"op":"add","path":"/metadata/labels/x","value":"y"},{"op":"remove","path":"/metadata/labels/kubernetes.io~1hostname"}]`, func(n *kube.Node) { n.Labels = map[string]string{"x": "y"} },
		},
		"what nobody knows": {
			types.MergePatchType, `{"spec":{"externalID":"x","color":"red"},"status":{"nodeInfo":{"bootID":"other"}}}`,
			func(*kube.Node) {},
		},
		"the version it is at": {
			types.MergePatchType, `{"metadata":{"resourceVersion":"5"},"spec":{"unschedulable":true}}`,
			func(n *kube.Node) { n.Unschedulable = true },
		},
		"an empty patch is one": {types.StrategicMergePatchType, `{}`, func(*kube.Node) {}},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := fakekube.ApplyNodePatch(*newTestNode(nil).Node, c.kind, []byte(c.patch))
			require.NoError(t, err)
			require.Empty(t, cmp.Diff(*newTestNode(c.want).Node, got))
		})
	}
}

func TestRefusedPatches(t *testing.T) {
	for name, c := range map[string]struct {
		kind  types.PatchType
		patch string
		code  int32
		want  string
	}{
		"another version": {
			types.MergePatchType, `{"metadata":{"resourceVersion":"4"}}`, 409,
			`Operation cannot be fulfilled on nodes "ncn-w001": the object has been modified; please apply your changes to the latest version and try again`,
		},
		"another node": {
			types.MergePatchType, `{"metadata":{"uid":"n-2"}}`, 409,
			`Operation cannot be fulfilled on nodes "ncn-w001": Precondition failed: UID in precondition: n-2, UID in object meta: n-1`,
		},
		"another name": {
			types.MergePatchType, `{"metadata":{"name":"x"}}`, 400,
			`the name of the object (x) does not match the name on the URL (ncn-w001)`,
		},
		"a bad effect": {
			types.MergePatchType, `{"spec":{"taints":[{"key":"a","effect":"Go"}]}}`, 422,
			`Node "ncn-w001" is invalid: spec.taints[0].effect: Unsupported value: "Go": supported values: "NoSchedule", "PreferNoSchedule", "NoExecute"`,
		},
		"a bad label": {
			types.MergePatchType, `{"metadata":{"labels":{"a b":"c"}}}`, 422,
			`Node "ncn-w001" is invalid: metadata.labels: Invalid value: "a b"`,
		},
		"a failed test": {
			types.JSONPatchType, `[{"op":"test","path":"/metadata/uid","value":"n-2"}]`, 422,
			`the server rejected our request due to an error in our request`,
		},
		"no JSON patch": {types.JSONPatchType, `{}`, 400, `cannot unmarshal`},
		"no JSON":       {types.MergePatchType, `{`, 400, `Invalid JSON`},
		"another type":  {types.MergePatchType, `{"spec":{"unschedulable":"yes"}}`, 400, `cannot unmarshal string`},
		"another kind": {
			types.MergePatchType, `{"kind":"Pod"}`, 400, `no kind "Pod" is registered for version "v1"`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := fakekube.ApplyNodePatch(*newTestNode(nil).Node, c.kind, []byte(c.patch))
			var status *apierrors.StatusError
			require.ErrorAs(t, err, &status)
			require.Equal(t, c.code, status.Status().Code, err)
			require.ErrorContains(t, err, c.want)
		})
	}
}

// client-go can decode the objects, and finds the cluster's data in the right fields.
func TestObjects(t *testing.T) {
	var p corev1.Pod
	encodeAndDecode(t, newTestPod(func(p *kube.Pod) { p.Deleting = born.Add(time.Hour) }), &p)
	require.Equal(t, "Pod", p.Kind)
	require.Equal(t, "7", p.ResourceVersion)
	require.Equal(t, "ncn-w001", p.Spec.NodeName)
	require.Equal(t, "cache", p.Spec.Volumes[0].Name)
	require.NotNil(t, p.Spec.Volumes[0].EmptyDir)
	require.True(t, *p.OwnerReferences[0].Controller)
	require.Equal(t, born.Add(time.Hour+30*time.Second), p.DeletionTimestamp.UTC(),
		"the API tells when it must have ended")
	require.EqualValues(t, 30, *p.DeletionGracePeriodSeconds)
	require.True(t, p.Status.ContainerStatuses[0].Ready)

	var n corev1.Node
	encodeAndDecode(t, newTestNode(nil), &n)
	require.Equal(t, []corev1.Taint{{Key: "dedicated", Value: "gpu", Effect: "NoSchedule"}}, n.Spec.Taints)
	require.Equal(t, "boot-1", n.Status.NodeInfo.BootID)
	require.Equal(t, corev1.ConditionTrue, n.Status.Conditions[0].Status)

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

	var c corev1.ConfigMap
	encodeAndDecode(t, kubemodel.AnyObject{Version: "v1", Resource: "configmaps", Object: &kube.Object{
		Meta: kube.Meta{Namespace: "services", Name: "cray", Version: "9", Labels: map[string]string{"fresh": "yes"}},
		JSON: json.RawMessage(
			`{"kind":"ConfigMap","apiVersion":"v1","metadata":{"name":"old","labels":{"stale":"yes"},"generation":3},"data":{"a":"1"}}`,
		),
	}}, &c)
	require.Equal(t, "cray", c.Name)
	require.Equal(t, "9", c.ResourceVersion)
	require.Equal(t, map[string]string{"fresh": "yes"}, c.Labels)
	require.EqualValues(t, 3, c.Generation)
	require.Equal(t, "1", c.Data["a"])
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
	require.LessOrEqual(t, kept, 2*limit)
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
		var status *apierrors.StatusError
		if err != nil && !errors.As(err, &status) {
			t.Fatalf("%s: not a response of an API server: %v", patch, err)
		}
		if err != nil {
			return
		}
		after.Labels, after.Annotations, after.Taints, after.Unschedulable = before.Labels, before.Annotations,
			before.Taints, before.Unschedulable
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
		if same, err := fakekube.RoundTripContinueToken(again); err != nil || same != again {
			t.Fatalf("%q became %q and then %q, %v", token, again, same, err)
		}
	})
}

func FuzzRequests(f *testing.F) {
	f.Add("GET", "/api/v1/namespaces/n/pods/p?watch=1")
	f.Add("POST", "/api/v1/namespaces/n/pods/p/eviction")
	f.Add("DELETE", "/apis/policy/v1/namespaces/n/poddisruptionbudgets")
	f.Fuzz(func(t *testing.T, method, uri string) {
		verb, namespace, resource, name, _, ok := fakekube.ParseRequestPath(method, uri, nodes, pods, budgets, spaces)
		if ok && (verb == "" || resource == "" || resource == "nodes" && namespace != "" ||
			resource == "pods" && name != "" && namespace == "") {
			t.Fatalf("%s %s is %s %s %q %q", method, uri, verb, resource, namespace, name)
		}
	})
}

func FuzzBodies(f *testing.F) {
	f.Add(
		false,
		[]byte(
			`{"kind":"Eviction","apiVersion":"policy/v1","metadata":{"name":"p"},"deleteOptions":{"gracePeriodSeconds":1}}`,
		),
	)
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
	for contentType, b := range map[string]string{
		"application/json":                    `{"kind":"Eviction","apiVersion":"policy/v1","metadata":{"name":"p"}}`,
		"application/json; charset=utf-8":     `{"kind":"Eviction","apiVersion":"policy/v1","metadata":{"name":"p"}}`,
		"application/vnd.kubernetes.protobuf": "k8s\x00\x0a\x15\x0a\x09policy/v1\x12\x08Eviction\x12\x05\x0a\x03\x0a\x01p",
	} {
		name, err := fakekube.ReadEviction(contentType, []byte(b))
		require.NoError(t, err, contentType)
		require.Equal(t, "p", name, contentType)
	}
	_, err := fakekube.ReadEviction("application/json", []byte(`{"kind":"Eviction","apiVersion":"policy/v1beta1"}`))
	require.EqualError(t, err, `no kind "Eviction" is registered for version "policy/v1beta1" in the server's scheme`)
	_, err = fakekube.ReadEviction("application/vnd.kubernetes.protobuf", []byte("{}"))
	require.ErrorContains(t, err, "does not appear to be a protobuf message")
}
