package kubeclient_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/kube"
)

// NewSecretCredentials needs only permission to get its own Secrets, which the ClusterRole does not
// grant. A rotated password takes effect at once.
func TestSecretCredentials(t *testing.T) {
	for _, r := range append(rolePermissions(t, clusterWideRole), rolePermissions(t, postgresRole)...) {
		require.NotContains(t, r, "secrets")
	}

	cluster := fakes.NewCluster(t, fakes.Layout{Masters: 1})
	setSecret := func(namespace, password string) {
		t.Helper()
		secret := fmt.Appendf(nil, `{"apiVersion":"v1","kind":"Secret","type":"Opaque",`+
			`"metadata":{"name":"login","namespace":%q},"data":{"username":"cm9vdA==","password":%q}}`,
			namespace, password)
		require.NoError(t, cluster.Kubernetes().SetObject(kube.Object{JSON: secret}))
	}
	server := startAPIServer(t,
		fakekube.Config{Cluster: cluster, Allow: func(verb, group, resource, subresource, namespace string) bool {
			return verb == "get" && group == "" && resource == "secrets" && subresource == "" && namespace == "default"
		}})
	creds := kube.NewSecretCredentials(server.newClient(t), map[string]kube.SecretRef{
		"ours":   {Namespace: "default", Name: "login"},
		"absent": {Namespace: "default", Name: "none"},
		"theirs": {Namespace: "vault", Name: "login"},
	})
	setSecret("vault", "Y2FuYXJ5") // "canary" in base64

	for password, want := range map[string]string{"b25l": "one", "dHdv": "two"} {
		setSecret("default", password)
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
