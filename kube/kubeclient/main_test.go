package kubeclient_test

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"go.uber.org/goleak"
	"k8s.io/client-go/rest"

	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m)
}

// startTestServer returns a server and a client configuration for it. The connections close with
// the server.
func startTestServer(t *testing.T, handler http.HandlerFunc) (*httptest.Server, kubeclient.Config) {
	t.Helper()
	srv := httptest.NewServer(handler)
	t.Cleanup(srv.Close)
	return srv, kubeclient.Config{REST: &rest.Config{Host: srv.URL, Transport: newTestTransport(t)}}
}

func newTestTransport(t *testing.T) *http.Transport {
	t.Helper()
	tr := &http.Transport{}
	t.Cleanup(tr.CloseIdleConnections)
	return tr
}

var webPodRef = kube.PodRef{Namespace: "default", Name: "web-0", UID: "u-1"}

func ptrTo[T any](v T) *T { return &v }

var zeroGrace = ptrTo(time.Duration(0))
