package kubeclient_test

import (
	"crypto/sha256"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"k8s.io/client-go/rest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// startCountingServer returns an API server and the number of requests that it has received.
func startCountingServer(t *testing.T) (*httptest.Server, *atomic.Int32) {
	requests := new(atomic.Int32)
	srv := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		textHandler(200, `{"kind":"Node","apiVersion":"v1","metadata":{"name":"w1"}}`)(w, r)
	}))
	t.Cleanup(srv.Close)
	return srv, requests
}

func TestClientConnectsOnlyToTheClusterThatPassedTheCheck(t *testing.T) {
	own, _ := startCountingServer(t)
	other, requestsToOther := startCountingServer(t)
	file := filepath.Join(t.TempDir(), "kubeconfig")
	pointAt := func(url string) { require.NoError(t, os.WriteFile(file, []byte(kubeconfigFor(url)), 0o600)) }
	check := func(id kubeclient.Identity) error {
		if id.Server != own.URL {
			return errors.New("another cluster")
		}
		return nil
	}
	api := kubeclient.NewFromConfig(kubeclient.Config{Kubeconfig: file, CheckIdentity: check})

	pointAt(other.URL)
	require.ErrorIs(t, getNode(t.Context(), api), lifecycle.Invalid)
	pointAt(own.URL)
	require.NoError(t, getNode(t.Context(), api))
	pointAt(other.URL)
	require.NoError(t, getNode(t.Context(), api))

	require.Zero(t, requestsToOther.Load())
}

// InCluster, too, names its CA by a file.
func TestIdentityHasTheCAFingerprintAndNoPassword(t *testing.T) {
	srv, _ := startCountingServer(t)
	ca := srv.Certificate()
	file := filepath.Join(t.TempDir(), "ca.crt")
	require.NoError(t, os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Raw}), 0o600))

	id, err := kubeclient.ReadIdentity(kubeclient.Config{
		REST: &rest.Config{
			Host: "https://me:secret@127.0.0.1:6443/", TLSClientConfig: rest.TLSClientConfig{CAFile: file},
		},
	})

	require.NoError(t, err)
	require.Equal(t, kubeclient.Identity{
		Server:         "https://127.0.0.1:6443",
		CAFingerprints: []string{fmt.Sprintf("sha256:%x", sha256.Sum256(ca.RawSubjectPublicKeyInfo))},
	}, id)
}

// client-go would read the file itself, and again every five minutes.
func TestClientTrustsOnlyTheCAThatPassedTheCheck(t *testing.T) {
	srv, _ := startCountingServer(t)
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw})
	file := filepath.Join(t.TempDir(), "ca.crt")
	require.NoError(t, os.WriteFile(file, ca, 0o600))
	config := &rest.Config{Host: srv.URL, CAFile: file}
	replaceCA := func(kubeclient.Identity) error { return os.WriteFile(file, []byte("another CA"), 0o600) }

	err := getNode(t.Context(), kubeclient.NewFromConfig(kubeclient.Config{REST: config, CheckIdentity: replaceCA}))

	require.NoError(t, err)
	require.Empty(t, config.CAData, "the caller's configuration is unchanged")
}
