package kubeclient_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/kube"
)

// SecretCredentials need only the right to get the single Secrets, which the cluster role does not
// include, and use a rotated password at once.
func TestSecretCredentials(t *testing.T) {
	for _, r := range append(rolePermissions(t, 0), rolePermissions(t, 1)...) {
		require.NotContains(t, r, "secrets")
	}
	cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1})
	put := func(namespace, password string) {
		t.Helper()
		require.NoError(t, cluster.Kubernetes().SetObject(
			kube.Object{JSON: []byte(`{"apiVersion":"v1","kind":"Secret","type":"Opaque",` +
				`"metadata":{"name":"login","namespace":"` + namespace +
				`"},"data":{"username":"cm9vdA==","password":"` +
				password + `"}}`)}))
	}
	s := startAPIServer(t,
		fakekube.Config{Cluster: cluster, Allow: func(verb, group, resource, subresource, namespace string) bool {
			return verb == "get" && group == "" && resource == "secrets" && subresource == "" && namespace == "default"
		}})
	creds := kube.NewSecretCredentials(s.newClient(t), map[string]kube.SecretRef{
		"ours":   {Namespace: "default", Name: "login"},
		"absent": {Namespace: "default", Name: "none"},
		"theirs": {Namespace: "vault", Name: "login"},
	})
	put("vault", "Y2FuYXJ5")
	for password, want := range map[string]string{"b25l": "one", "dHdv": "two"} {
		put("default", password)
		cred, err := creds.Credential(t.Context(), "ours")
		require.NoError(t, err)
		require.Equal(t, lifecycle.Credential{Username: "root", Password: lifecycle.NewSecret(want)}, cred)
	}
	_, err := creds.Credential(t.Context(), "absent")
	require.ErrorIs(t, err, lifecycle.NotFound)
	_, err = creds.Credential(t.Context(), "theirs")
	require.ErrorIs(t, err, lifecycle.Denied)
	require.ErrorContains(t, err, "with a Role in its namespace")
	require.NotContains(t, err.Error(), "canary")
	require.NotContains(t, err.Error(), "Y2FuYXJ5")
}
