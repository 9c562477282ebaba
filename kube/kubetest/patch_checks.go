package kubetest

import (
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

func testPatchNode(s *suite) {
	before := s.getNode()
	label, note := "kubetest.ncnkit.io/"+s.prefix, "kubetest.ncnkit.io/note-"+s.prefix
	steps := []struct {
		patch kube.NodePatch
		want  func(kube.Node) bool
	}{
		{
			patch: kube.NodePatch{Unschedulable: new(true)},
			want: func(n kube.Node) bool {
				return n.Unschedulable && n.CordonManager == kube.FieldManager && !n.CordonedAt.IsZero()
			},
		},
		{
			patch: kube.NodePatch{Labels: map[string]*string{label: new("one")}},
			want:  func(n kube.Node) bool { return n.Unschedulable && n.Labels[label] == "one" },
		},
		{
			patch: kube.NodePatch{
				Labels: map[string]*string{label: new("two")}, Annotations: map[string]*string{note: new("one")},
			},
			want: func(n kube.Node) bool { return n.Labels[label] == "two" && n.Annotations[note] == "one" },
		},
		{
			patch: kube.NodePatch{
				Labels: map[string]*string{label: nil, "absent": nil}, Annotations: map[string]*string{note: nil},
			},
			want: func(n kube.Node) bool {
				_, labeled := n.Labels[label]
				_, noted := n.Annotations[note]
				return !labeled && !noted && n.Unschedulable
			},
		},
		{
			patch: kube.NodePatch{Unschedulable: new(false)},
			want:  func(n kube.Node) bool { return !n.Unschedulable },
		},
	}

	for i, step := range steps {
		n, err := s.API.PatchNode(s.Context(), s.Node, step.patch)
		if err != nil {
			s.Fatalf("PatchNode, step %d: %v", i+1, err)
		}
		if !step.want(n) || !step.want(s.getNode()) {
			s.Errorf("PatchNode, step %d: returned %+v", i+1, n)
		}
	}

	after := s.getNode()
	hasSameKeyCount := len(after.Labels) == len(before.Labels) && len(after.Annotations) == len(before.Annotations)
	if after.UID != before.UID || !hasSameKeyCount {
		s.Errorf("after all patches were undone the node is\n%+v, it was\n%+v", after, before)
	}
}

func testStalePatchConflicts(s *suite) {
	old := s.getNode()
	key := "kubetest.ncnkit.io/" + s.prefix
	annotations := map[string]*string{key: new("x")}
	_, err := s.API.PatchNode(s.Context(), s.Node, kube.NodePatch{Version: old.Version, Annotations: annotations})
	for lifecycle.KindOf(err) == lifecycle.Conflict { // the kubelet changed the node first
		old = s.getNode()
		_, err = s.API.PatchNode(s.Context(), s.Node, kube.NodePatch{Version: old.Version, Annotations: annotations})
	}
	s.assertNoError("PatchNode", err)

	_, err = s.API.PatchNode(s.Context(), s.Node, kube.NodePatch{Version: old.Version, Unschedulable: new(true)})
	s.assertErrorKind("PatchNode with an old version", err, lifecycle.Conflict)
	if s.getNode().Unschedulable {
		s.Errorf("a refused patch was applied")
	}

	_, err = s.API.PatchNode(s.Context(), s.Node,
		kube.NodePatch{Unschedulable: new(false), Annotations: map[string]*string{key: nil}})
	s.assertNoError("PatchNode", err)
}

func testPatchTaints(s *suite) {
	n := s.getNode()
	mine := kube.Taint{Key: "kubetest.ncnkit.io/" + s.prefix, Value: "x", Effect: "PreferNoSchedule"}
	taints := append(slices.Clone(n.Taints), mine)

	_, err := s.API.PatchNode(s.Context(), s.Node, kube.NodePatch{Taints: &taints})
	s.assertErrorKind("PatchNode of taints without a version", err, lifecycle.Invalid)

	n, err = s.API.PatchNode(s.Context(), s.Node, kube.NodePatch{Version: s.getNode().Version, Taints: &taints})
	s.assertNoError("PatchNode", err)
	if !slices.Contains(n.Taints, mine) || !slices.Contains(s.getNode().Taints, mine) {
		s.Errorf("PatchNode: the taint is not there: %v", n.Taints)
	}

	taints = slices.DeleteFunc(slices.Clone(n.Taints), func(t kube.Taint) bool { return t == mine })
	n, err = s.API.PatchNode(s.Context(), s.Node, kube.NodePatch{Version: n.Version, Taints: &taints})
	s.assertNoError("PatchNode", err)
	if slices.Contains(n.Taints, mine) {
		s.Errorf("PatchNode: the taint is still there")
	}
}
