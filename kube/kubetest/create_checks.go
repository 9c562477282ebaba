package kubetest

import (
	"encoding/json"
	"fmt"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// newPodManifest returns a pod that is bound to the suite's node and owned by it. Its container
// never starts.
func (s *suite) newPodManifest() (kube.ObjectQuery, json.RawMessage) {
	q := kube.ObjectQuery{Version: "v1", Resource: "pods", Namespace: s.Namespace, Name: s.uniqueName("created")}
	return q, fmt.Appendf(nil, `{"apiVersion": "v1", "kind": "Pod",
		"metadata": {"name": %q, "labels": {"check": %q},
			"ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": %[3]q, "uid": %q, "controller": true}]},
		"spec": {"nodeName": %[3]q, "terminationGracePeriodSeconds": 0,
			"containers": [{"name": "main", "image": "kubetest.invalid/absent:1", "imagePullPolicy": "Never"}]}}`,
		q.Name, s.prefix, s.Node, s.getNode().UID)
}

func testCreatePod(s *suite) {
	ctx := s.Context()
	q, manifest := s.newPodManifest()

	s.assertNoError("CreateObject", s.API.CreateObject(ctx, q, manifest))
	s.assertErrorKind("CreateObject again", s.API.CreateObject(ctx, q, manifest), lifecycle.Conflict)

	var pod kube.Pod
	s.waitUntil("the container waits with the reason ErrImageNeverPull", func() bool {
		pods := s.listPods(s.ownPodsQuery()).Pods
		if len(pods) != 1 || len(pods[0].Containers) != 1 {
			s.Fatalf("want one pod with one container, got %+v", pods)
		}
		pod = pods[0]
		return pod.Containers[0].Waiting == "ErrImageNeverPull"
	})
	if pod.Node != s.Node || pod.Phase != kube.Pending || pod.GracePeriod != 0 || pod.ControlledBy() == nil {
		s.Errorf("got %+v", pod)
	}
	s.assertNoError("DeletePod", s.API.DeletePod(ctx, pod.Ref(), nil))
}

func testDryRunOfPodCreation(s *suite) {
	q, manifest := s.newPodManifest()

	s.assertNoError("CreateObject", s.API.DryRun().CreateObject(s.Context(), q, manifest))

	if pods := s.listPods(s.ownPodsQuery()).Pods; len(pods) > 0 {
		s.Errorf("a dry run created the pod: %+v", pods)
	}
}
