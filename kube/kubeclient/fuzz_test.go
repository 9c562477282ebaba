package kubeclient_test

import (
	"encoding/json"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// An event is a change, an error or a bookmark.
func FuzzPodChange(f *testing.F) {
	f.Add("ADDED",
		`{"metadata":{"name":"a","deletionTimestamp":"2026-11-20T10:00:00Z","deletionGracePeriodSeconds":30}}`)
	f.Add("DELETED", `{"spec":{"terminationGracePeriodSeconds":-1,"volumes":[{"name":"v","emptyDir":{}}]}}`)
	f.Add("BOOKMARK", `{}`)
	f.Add("ERROR", `{"kind":"Status","code":410}`)
	f.Add("ERROR", `[]`)
	f.Add("", `null`)

	f.Fuzz(func(t *testing.T, event, object string) {
		change, ok, err := kubeclient.PodChange(event, json.RawMessage(object))

		if ok && err != nil {
			t.Fatalf("a change and an error: %v", err)
		}
		if !ok && err == nil && event != "BOOKMARK" {
			t.Fatalf("event %q was ignored", event)
		}
		if ok && change.Deleted != (event == "DELETED") {
			t.Fatalf("event %q: deleted %v", event, change.Deleted)
		}
	})
}

// A response without a kind is refused.
func FuzzDecode(f *testing.F) {
	f.Add(`{"kind":"Node","metadata":{"name":"a"}}`)
	f.Add(`{"kind":"Node","metadata":[]}`)
	f.Add(`<html>`)
	f.Add(`{"kind":""}`)

	f.Fuzz(func(t *testing.T, response string) {
		var n corev1.Node
		if err := kubeclient.Decode([]byte(response), &n); err == nil && n.Kind == "" {
			t.Fatal("a response without a kind was accepted")
		}
	})
}

// No name can change the rest of the path.
func FuzzPath(f *testing.F) {
	f.Add("", "v1", "default", "pods", "web-0")
	f.Add("acid.zalan.do", "v1", "", "postgresqls", "")
	f.Add("..", "v1", "..", "secrets", "../../x")
	f.Add("", "v1", "a%2fb", "pods", "?x")

	f.Fuzz(func(t *testing.T, group, version, namespace, resource, name string) {
		p, err := kubeclient.Path(group, version, namespace, resource, name)
		if err != nil {
			return
		}

		want := []string{"", "api", version}
		if group != "" {
			want = []string{"", "apis", group, version}
		}
		if namespace != "" {
			want = append(want, "namespaces", namespace)
		}
		want = append(want, resource)
		if name != "" {
			want = append(want, name)
		}
		if got := strings.Join(want, "/"); p != got {
			t.Fatalf("got %q, want %q", p, got)
		}
	})
}
