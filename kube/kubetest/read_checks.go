package kubetest

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

func testListNodes(s *suite) {
	all, err := s.API.Nodes(s.Context())
	s.assertNoError("Nodes", err)
	if !slices.IsSortedFunc(all, func(a, b kube.Node) int { return strings.Compare(a.Name, b.Name) }) {
		s.Errorf("Nodes: the list is not sorted by name")
	}
	i := slices.IndexFunc(all, func(n kube.Node) bool { return n.Name == s.Node })
	if i < 0 {
		s.Fatalf("Nodes: %s is not among the %d nodes", s.Node, len(all))
	}

	n := s.getNode()
	if n.UID == "" || n.Version == "" || n.UID != all[i].UID {
		s.Errorf("Node: UID %q, version %q; Nodes returned UID %q", n.UID, n.Version, all[i].UID)
	}
	if ok, reason := n.Ready(); !ok || n.Unschedulable {
		s.Errorf("the suite needs a node that is ready (%s) and not cordoned (%v)", reason, n.Unschedulable)
	}
}

func testMissingObjectIsNotFound(s *suite) {
	ctx := s.Context()
	absent := kube.PodRef{Namespace: s.Namespace, Name: "absent", UID: "0"}

	_, err := s.API.Node(ctx, "absent")
	s.assertErrorKind("Node", err, lifecycle.NotFound)
	_, err = s.API.PatchNode(ctx, "absent", kube.NodePatch{Unschedulable: new(true)})
	s.assertErrorKind("PatchNode", err, lifecycle.NotFound)
	s.assertErrorKind("DeleteNode", s.API.DeleteNode(ctx, "absent", "0"), lifecycle.NotFound)

	s.assertErrorKind("Evict", s.API.Evict(ctx, absent, nil), lifecycle.NotFound)
	s.assertErrorKind("DeletePod", s.API.DeletePod(ctx, absent, nil), lifecycle.NotFound)

	_, err = s.API.Objects(ctx, kube.ObjectQuery{
		Version: "v1", Resource: "configmaps", Namespace: "default", Name: "absent",
	})
	s.assertErrorKind("Objects", err, lifecycle.NotFound)
	_, err = s.API.Objects(ctx, kube.ObjectQuery{Group: "absent.example.com", Version: "v1", Resource: "things"})
	if lifecycle.KindOf(err) != lifecycle.Denied { // the response to a client that may not read everything
		s.assertErrorKind("Objects of an unknown resource", err, lifecycle.NotFound)
	}

	if list := s.listPods(kube.PodQuery{Namespace: "absent"}); len(list.Pods) != 0 || list.Version == "" {
		s.Errorf("Pods of a missing namespace: %d pods, version %q; want no pods and a version",
			len(list.Pods), list.Version)
	}
}

func testCanceledContext(s *suite) {
	ctx, cancel := context.WithCancel(s.Context())
	cancel()

	_, err := s.API.Node(ctx, s.Node)
	s.assertErrorKind("Node", err, lifecycle.Canceled)
	_, err = s.API.Nodes(ctx)
	s.assertErrorKind("Nodes", err, lifecycle.Canceled)
	_, err = s.API.Pods(ctx, kube.PodQuery{})
	s.assertErrorKind("Pods", err, lifecycle.Canceled)
	_, err = s.API.Budgets(ctx, "")
	s.assertErrorKind("Budgets", err, lifecycle.Canceled)

	_, err = s.API.PatchNode(ctx, s.Node, kube.NodePatch{Unschedulable: new(true)})
	if err == nil || s.getNode().Unschedulable {
		s.Errorf("PatchNode with a canceled context: %v, cordoned %v", err, s.getNode().Unschedulable)
	}

	err = s.API.WatchPods(ctx, kube.PodQuery{}, s.listPods(kube.PodQuery{}).Version,
		func(kube.PodChange) error { return nil })
	s.assertErrorKind("WatchPods", err, lifecycle.Canceled)
}

func testPodQueries(s *suite) {
	a := s.createPod("a", func(p *kube.Pod) { p.Labels["tier"] = "front" })
	b := s.createPod("b")

	tests := []struct {
		q    kube.PodQuery
		want []string
	}{
		{s.ownPodsQuery(), []string{a.Name, b.Name}},
		{kube.PodQuery{Labels: "check=" + s.prefix + ",name==b"}, []string{b.Name}},
		{kube.PodQuery{Labels: "check=" + s.prefix + ",tier!=front"}, []string{b.Name}},
		{kube.PodQuery{Labels: "check=" + s.prefix + ",tier"}, []string{a.Name}},
		{kube.PodQuery{Labels: "check=" + s.prefix + ",!tier"}, []string{b.Name}},
		{kube.PodQuery{Labels: "check=" + s.prefix + ",name in (a, c)"}, []string{a.Name}},
		{kube.PodQuery{Labels: "check=" + s.prefix + ",name notin (a,c)"}, []string{b.Name}},
		{kube.PodQuery{Node: s.Node, Namespace: s.Namespace, Labels: "check=" + s.prefix}, []string{a.Name, b.Name}},
		{kube.PodQuery{Node: s.Node, Phase: kube.Running, Labels: "check=" + s.prefix}, []string{a.Name, b.Name}},
		{kube.PodQuery{Phase: kube.Pending, Labels: "check=" + s.prefix}, nil},
		{kube.PodQuery{Node: "absent", Labels: "check=" + s.prefix}, nil},
		{kube.PodQuery{Namespace: "absent", Labels: "check=" + s.prefix}, nil},
	}
	for _, tt := range tests {
		var got []string
		for _, p := range s.listPods(tt.q).Pods {
			got = append(got, p.Name)
		}
		if !slices.Equal(got, tt.want) {
			s.Errorf("Pods(%+v): got %v, want %v", tt.q, got, tt.want)
		}
	}

	_, err := s.API.Pods(s.Context(), kube.PodQuery{Labels: "a=(b"})
	s.assertErrorKind("Pods with an invalid selector", err, lifecycle.Invalid)
}

func testPodFields(s *suite) {
	p := s.createPod("full", func(p *kube.Pod) {
		p.Annotations = map[string]string{"note": "some text"}
		p.EmptyDirs = []string{"scratch"}
		p.Claims = []string{"data"}
		p.HostPaths = []string{"/srv/db"}
		p.ToleratesCordon = true
	})

	if !slices.Equal(p.HostPaths, []string{"/srv/db"}) {
		s.Errorf("host paths: %v", p.HostPaths)
	}
	if !slices.Equal(p.Claims, []string{"data"}) {
		s.Errorf("claims: %v", p.Claims)
	}
	if p.UID == "" || p.Version == "" || p.Created.IsZero() || !p.Deleting.IsZero() {
		s.Errorf("metadata: %+v", p.Meta)
	}
	if p.Node != s.Node || p.GracePeriod <= 0 || len(p.Containers) == 0 || p.Annotations["note"] != "some text" ||
		!slices.Equal(p.EmptyDirs, []string{"scratch"}) || !p.ToleratesCordon {
		s.Errorf("got %+v", p)
	}

	if s.createPod("plain").ToleratesCordon {
		s.Errorf("ToleratesCordon is true for a pod without tolerations")
	}
}

func testReadObjects(s *suite) {
	if s.Object.Resource == "" {
		return
	}

	all, err := s.API.Objects(s.Context(), kube.ObjectQuery{
		Group: s.Object.Group, Version: s.Object.Version, Resource: s.Object.Resource, Namespace: s.Object.Namespace,
	})
	s.assertNoError("Objects", err)
	one, err := s.API.Objects(s.Context(), s.Object)
	if err != nil || len(one) != 1 {
		s.Fatalf("Objects(%+v): %d objects, %v", s.Object, len(one), err)
	}
	if !slices.ContainsFunc(all, func(o kube.Object) bool { return o.UID == one[0].UID }) {
		s.Errorf("the object is not in the list")
	}

	var doc struct {
		Kind, APIVersion string
		Metadata         struct{ Name, Namespace, UID string }
	}
	if err := json.Unmarshal(one[0].JSON, &doc); err != nil {
		s.Fatalf("the object is not JSON: %v", err)
	}
	if doc.Kind == "" || doc.APIVersion == "" || doc.Metadata.Name != s.Object.Name || doc.Metadata.UID != one[0].UID ||
		one[0].Version == "" {
		s.Errorf("got %s with metadata %+v", one[0].JSON, one[0].Meta)
	}

	q := s.Object
	q.Version = "v0absent"
	_, err = s.API.Objects(s.Context(), q)
	s.assertErrorKind("Objects of a version that is not served", err, lifecycle.NotFound)
}

func testConcurrentCalls(s *suite) {
	const goroutines = 8
	refs := make([]kube.PodRef, goroutines)
	for i := range refs {
		refs[i] = s.createPod(string(rune('a' + i))).Ref()
	}

	var wg sync.WaitGroup
	errs := make([]error, goroutines)
	for i := range refs {
		wg.Go(func() {
			_, err1 := s.API.Nodes(s.Context())
			_, err2 := s.API.Pods(s.Context(), s.ownPodsQuery())
			_, err3 := s.API.Budgets(s.Context(), "")
			errs[i] = errors.Join(err1, err2, err3, s.API.Evict(s.Context(), refs[i], nil))
		})
	}
	wg.Wait()

	s.assertNoError("eight at once", errors.Join(errs...))
	s.waitUntil("all pods are gone", func() bool { return len(s.listPods(s.ownPodsQuery()).Pods) == 0 })
}
