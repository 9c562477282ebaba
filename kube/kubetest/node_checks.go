package kubetest

import (
	"maps"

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
