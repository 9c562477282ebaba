package kubetest

import (
	"maps"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

func testCreateNode(s *suite) {
	want := kube.Node{
		Meta: kube.Meta{Name: s.uniqueName("node")}, Unschedulable: true,
		Capacity: map[string]string{"cpu": "8", "memory": "16Gi", "pods": "110", "hugepages-2Mi": "0"},
	}

	s.assertNoError("CreateNode", s.API.CreateNode(s.Context(), want))

	got, err := s.API.Node(s.Context(), want.Name)
	s.assertNoError("Node", err)
	if !got.Unschedulable || !maps.Equal(got.Capacity, want.Capacity) {
		s.Errorf("want a cordoned Node with the capacity %v, got %+v", want.Capacity, got)
	}
	s.assertNoError("DeleteNode", s.API.DeleteNode(s.Context(), got.Name, got.UID))
}

// A drain compares the creation time of pods with CordonedAt, to recognize those that tolerate the
// cordon and have returned to the node.
func testPatchesKeepCordonTime(s *suite) {
	ctx := s.Context()
	key := "kubetest.ncnkit.io/" + s.prefix
	s.assertNoError("Cordon", kube.Cordon(ctx, s.API, s.Node, kube.WithOwner("first")))
	cordonedAt := s.getNode().CordonedAt
	assertTimeKept := func(change string, err error) {
		s.Helper()
		s.assertNoError(change, err)
		after := s.getNode().CordonedAt
		if !after.Equal(cordonedAt) {
			s.Errorf("%s moved CordonedAt from %v to %v", change, cordonedAt, after)
		}
	}
	time.Sleep(time.Second) // the resolution of the API server's timestamps

	_, err := s.API.PatchNode(ctx, s.Node, kube.NodePatch{Labels: map[string]*string{key: new("x")}})
	assertTimeKept("adding a label", err)
	_, err = s.API.PatchNode(ctx, s.Node, kube.NodePatch{Annotations: map[string]*string{key: new("x")}})
	assertTimeKept("adding an annotation", err)
	assertTimeKept("adding a taint", kube.AddTaint(ctx, s.API, s.Node, kube.Taint{Key: key, Effect: "NoSchedule"}))
	assertTimeKept("taking over the cordon", kube.Cordon(ctx, s.API, s.Node, kube.WithOwner("second"), kube.AnyOwner()))
	if owner := kube.CordonedBy(s.getNode()); owner != "second" {
		s.Errorf("after the takeover, the cordon's owner is %q, want second", owner)
	}

	assertTimeKept("removing a taint", kube.RemoveTaint(ctx, s.API, s.Node, key))
	removal := map[string]*string{key: nil}
	_, err = s.API.PatchNode(ctx, s.Node, kube.NodePatch{Labels: removal, Annotations: removal})
	assertTimeKept("removing a label and an annotation", err)
	s.assertNoError("Uncordon", kube.Uncordon(ctx, s.API, s.Node, kube.AnyOwner()))
}

func testDryRun(s *suite) {
	ctx := s.Context()
	dry := s.API.DryRun()
	node := s.getNode()
	pod := s.createPod("a")

	other := kube.Node{Meta: kube.Meta{Name: s.uniqueName("node")}}
	s.assertNoError("CreateNode", dry.CreateNode(ctx, other))
	_, err := s.API.Node(ctx, other.Name)
	s.assertErrorKind("Node after a dry run of its creation", err, lifecycle.NotFound)
	s.assertErrorKind("CreateNode with a taken name", dry.CreateNode(ctx, node), lifecycle.Conflict)
	invalid := kube.Node{Meta: kube.Meta{Name: node.Name, Labels: map[string]string{"": "no-key"}}}
	s.assertErrorKind("CreateNode with a taken name and a bad label", dry.CreateNode(ctx, invalid), lifecycle.Invalid)

	_, err = dry.PatchNode(ctx, node.Name, kube.NodePatch{Unschedulable: new(true)})
	s.assertNoError("PatchNode", err)
	s.assertNoError("DeleteNode", dry.DeleteNode(ctx, node.Name, node.UID))
	if after := s.getNode(); after.UID != node.UID || after.Unschedulable || !after.Deleting.IsZero() {
		s.Errorf("a dry run changed the node: %+v", after)
	}

	s.assertNoError("DeletePod", dry.DeletePod(ctx, pod.Ref(), new(time.Duration)))
	if pods := s.listPods(s.ownPodsQuery()).Pods; len(pods) != 1 || !pods[0].Deleting.IsZero() {
		s.Errorf("a dry run deleted the pod: %+v", pods)
	}
}
