package kubeclient_test

import (
	"context"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc/test/bufconn"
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

// memoryURL is the address of every server in memory. The certificate of httptest is valid for it.
const memoryURL = "https://127.0.0.1"

// startMemoryServer starts a TLS server without a socket, for tests in a synctest bubble.
func startMemoryServer(handler http.Handler, isHTTP2 bool) *httptest.Server {
	srv := &httptest.Server{
		Listener:    bufconn.Listen(16 << 10),
		Config:      &http.Server{Handler: handler, ErrorLog: log.New(io.Discard, "", 0)},
		EnableHTTP2: isHTTP2,
	}
	listener := srv.Listener.(*bufconn.Listener)
	srv.StartTLS()
	srv.Client().Transport.(*http.Transport).DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return listener.DialContext(ctx)
	}
	return srv
}

const overHTTP2 = true

// serveInBubble runs f in a synctest bubble, with a client configuration for a server in memory.
func serveInBubble(t *testing.T, handler http.HandlerFunc, isHTTP2 bool, f func(*testing.T, kubeclient.Config)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		srv := startMemoryServer(handler, isHTTP2)
		defer srv.Close()
		f(t, kubeclient.Config{REST: &rest.Config{Host: memoryURL, Transport: srv.Client().Transport}})
	})
}

func newTestTransport(t *testing.T) *http.Transport {
	t.Helper()
	tr := &http.Transport{}
	t.Cleanup(tr.CloseIdleConnections)
	return tr
}

var webPodRef = kube.PodRef{Namespace: "default", Name: "web-0", UID: "u-1"}

var zeroGrace = new(time.Duration(0))
