package itest_test

import (
	"os"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	appsv1 "k8s.io/api/apps/v1"
	authorizationv1 "k8s.io/api/authorization/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/yaml"

	"github.com/ncnkit/lifecycle/internal/workload"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// applyServerManifest creates the objects of the REST server's manifest. Its pod must pass the
// namespace's restricted Pod Security level, and its account must have only the permissions that it
// needs.
func (s *apiServer) applyServerManifest(t *testing.T) {
	text, err := os.ReadFile("../../../cmd/lifecycle-server/deploy/kubernetes.yaml")
	require.NoError(t, err)
	roles := strings.Split(kubeclient.ClusterRoleYAML(), "\n---\n")
	documents := []string{
		`{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "services"}}`,
		roles[1], roles[3], roles[4], // createBaseObjects has made the others
	}

	for _, document := range append(documents, strings.Split(string(text), "\n---\n")...) {
		s.applyDocument(t, document)
	}

	s.checkServerPermissions(t)

	probe := workload.Probe{API: s.newClient(t, "admin"), Node: "ncn-w001"}
	require.NoError(t, probe.CheckAllowed(t.Context()), "the probe pod passes its namespace's Pod Security level")
}

// applyDocument creates the object in a YAML document, with strict field validation. For a
// Deployment, it also checks that the pod would be admitted.
func (s *apiServer) applyDocument(t *testing.T, document string) {
	body, err := yaml.ToJSON([]byte(document))
	require.NoError(t, err)
	var object metav1.PartialObjectMetadata
	require.NoError(t, yaml.Unmarshal(body, &object))

	url := path.Join("/apis", object.APIVersion)
	if object.APIVersion == "v1" {
		url = "/api/v1"
	}
	if object.Namespace != "" {
		url += "/namespaces/" + object.Namespace
	}
	post := s.admin.RESTClient().Post().AbsPath(url, strings.ToLower(object.Kind)+"s").
		Param("fieldValidation", "Strict").SetHeader("Content-Type", "application/json")
	require.NoError(t, post.Body(body).Do(t.Context()).Error(), document)

	if object.Kind == "Deployment" {
		var d appsv1.Deployment
		require.NoError(t, yaml.Unmarshal(body, &d))
		pod := &corev1.Pod{ObjectMeta: d.ObjectMeta, Spec: d.Spec.Template.Spec}
		_, err := s.admin.CoreV1().Pods(d.Namespace).Create(t.Context(), pod,
			metav1.CreateOptions{DryRun: []string{"All"}})
		require.NoError(t, err)
	}
}

func (s *apiServer) checkServerPermissions(t *testing.T) {
	type request = authorizationv1.ResourceAttributes
	isAllowed := func(r request) bool {
		review, err := s.admin.AuthorizationV1().SubjectAccessReviews().Create(t.Context(),
			&authorizationv1.SubjectAccessReview{
				Spec: authorizationv1.SubjectAccessReviewSpec{
					User: "system:serviceaccount:lifecycle:lifecycle", ResourceAttributes: &r,
				},
			}, metav1.CreateOptions{})
		return assert.NoError(t, err) && review.Status.Allowed
	}

	allowed := []request{
		{Verb: "patch", Resource: "nodes"},
		{Verb: "create", Resource: "configmaps", Namespace: "kube-system"},
		{Verb: "update", Resource: "configmaps", Namespace: "kube-system", Name: "lifecycle-maintenance-locks"},
		{Verb: "create", Resource: "endpoints", Namespace: "services"},
		{Verb: "create", Resource: "pods", Namespace: "lifecycle-probe"},
		{Verb: "get", Resource: "secrets", Namespace: "default", Name: "admin-client-auth"},
		{Verb: "get", Resource: "secrets", Namespace: "kube-system", Name: "kube-etcdbackup-etcd"},
		{Verb: "get", Resource: "secrets", Namespace: "lifecycle", Name: "journal-etcd"},
	}
	for _, r := range allowed {
		// The authorizer learns of new bindings by a watch.
		require.Eventually(t, func() bool { return isAllowed(r) }, 2*time.Minute, 50*time.Millisecond, "%+v", r)
	}

	denied := []request{
		{Verb: "list", Resource: "secrets", Namespace: "default"},
		{Verb: "get", Resource: "secrets", Namespace: "kube-system", Name: "other"},
		{Verb: "create", Resource: "configmaps", Namespace: "default"},
		{Verb: "update", Resource: "configmaps", Namespace: "kube-system", Name: "coredns"},
		{Verb: "delete", Resource: "configmaps", Namespace: "kube-system", Name: "lifecycle-maintenance-locks"},
		{Verb: "delete", Group: "coordination.k8s.io", Resource: "leases", Namespace: "kube-system"},
		{Verb: "create", Resource: "pods", Namespace: "lifecycle"},
	}
	for _, r := range denied {
		assert.False(t, isAllowed(r), "%+v", r)
	}
}
