package kubeclient_test

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

const oidcKubeconfig = `
apiVersion: v1
kind: Config
current-context: prod
contexts: [{name: prod, context: {cluster: prod, user: alice}}]
clusters: [{name: prod, cluster: {server: %q, insecure-skip-tls-verify: true}}]
users:
  - name: alice
    user:
      auth-provider:
        name: oidc
        config: {client-id: %q, idp-issuer-url: %q, id-token: %q, refresh-token: %q}
  - name: bob
    user: {tokenFile: bob.token}
`

func newIDToken(validFor time.Duration) string {
	claims := fmt.Sprintf(`{"exp": %d}`, time.Now().Add(validFor).Unix())
	return "e30." + base64.RawURLEncoding.EncodeToString([]byte(claims)) + ".c2ln"
}

// singleSignOn is an API server that accepts one ID token, and an issuer that gives this token and
// the refresh token "second" in exchange for the refresh token "first", once.
type singleSignOn struct {
	server, issuer string
	validToken     string
	isFirstUsed    atomic.Bool
}

func startSingleSignOn(t *testing.T) *singleSignOn {
	sso := &singleSignOn{validToken: newIDToken(time.Hour)}
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer "+sso.validToken {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		textHandler(200, `{"kind":"Node","apiVersion":"v1","metadata":{"name":"w1"}}`)(w, r)
	}))
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch {
		case r.URL.Path == "/.well-known/openid-configuration":
			fmt.Fprintf(w, `{"token_endpoint": "http://%s/token"}`, r.Host)
		case r.FormValue("refresh_token") == "first" && !sso.isFirstUsed.Swap(true):
			fmt.Fprintf(w, `{"access_token": "a", "id_token": %q, "refresh_token": "second"}`, sso.validToken)
		default:
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprint(w, `{"error": "invalid_grant"}`)
		}
	}))
	t.Cleanup(server.Close)
	t.Cleanup(issuer.Close)

	sso.server, sso.issuer = server.URL, issuer.URL
	return sso
}

// writeKubeconfig uses the path as the client ID, because client-go caches tokens by that ID.
func (sso *singleSignOn) writeKubeconfig(t *testing.T, idToken, refreshToken string) string {
	path := filepath.Join(t.TempDir(), "kubeconfig")
	text := fmt.Appendf(nil, oidcKubeconfig, sso.server, path, sso.issuer, idToken, refreshToken)
	require.NoError(t, os.WriteFile(path, text, 0o600))
	return path
}

// kubectl accepts this kind of user, which single sign-on portals hand out.
func TestKubeconfigWithTheOIDCProviderWorks(t *testing.T) {
	sso := startSingleSignOn(t)
	path := sso.writeKubeconfig(t, sso.validToken, "")

	err := getNode(t.Context(), kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: path}))

	require.NoError(t, err)
}

func TestRefreshedOIDCTokensAreSavedInTheKubeconfig(t *testing.T) {
	sso := startSingleSignOn(t)
	path := sso.writeKubeconfig(t, newIDToken(-time.Hour), "first")

	err := getNode(t.Context(), kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: path}))

	require.NoError(t, err)
	saved, err := clientcmd.LoadFromFile(path)
	require.NoError(t, err)
	require.Equal(t, sso.validToken, saved.AuthInfos["alice"].AuthProvider.Config["id-token"])
	require.Equal(t, "second", saved.AuthInfos["alice"].AuthProvider.Config["refresh-token"])
	require.Equal(t, "bob.token", saved.AuthInfos["bob"].TokenFile, "a relative path stays relative")
}

func TestExpiredOIDCLoginIsUnauthenticated(t *testing.T) {
	for name, refreshToken := range map[string]string{"no refresh token": "", "revoked refresh token": "revoked"} {
		t.Run(name, func(t *testing.T) {
			path := startSingleSignOn(t).writeKubeconfig(t, newIDToken(-time.Hour), refreshToken)

			err := getNode(t.Context(), kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: path}))

			require.ErrorIs(t, err, lifecycle.Unauthenticated)
		})
	}
}

func TestReadOnlyKubeconfigKeepsItsRefreshToken(t *testing.T) {
	if os.Geteuid() == 0 {
		t.Skip("root can write every file")
	}
	sso := startSingleSignOn(t)
	valid := sso.writeKubeconfig(t, sso.validToken, "first")
	expired := sso.writeKubeconfig(t, newIDToken(-time.Hour), "first")
	require.NoError(t, os.Chmod(valid, 0o400))
	require.NoError(t, os.Chmod(expired, 0o400))

	validErr := getNode(t.Context(), kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: valid}))
	expiredErr := getNode(t.Context(), kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: expired}))

	require.NoError(t, validErr)
	require.ErrorIs(t, expiredErr, lifecycle.Unauthenticated)
	require.False(t, sso.isFirstUsed.Load(), "its successor could not have been saved")
}
