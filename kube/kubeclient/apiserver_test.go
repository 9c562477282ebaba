package kubeclient_test

import (
	"context"
	"encoding/pem"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/rest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// An apiServer is the API server of a fake cluster, over TLS, with HTTP/2 as the real one has. Its
// connections are in memory.
type apiServer struct {
	cfg     fakekube.Config
	handler *fakekube.Handler
	server  atomic.Pointer[httptest.Server] // a restart replaces it while clients dial
}

func startAPIServer(t *testing.T, cfg fakekube.Config) *apiServer {
	t.Helper()
	cfg.Token = lifecycle.NewSecret("t0k3n")
	s := &apiServer{cfg: cfg}
	s.startListening()
	t.Cleanup(func() { s.shutDown() })
	return s
}

// startListening starts or restarts the server.
func (s *apiServer) startListening() {
	s.handler = fakekube.New(s.cfg)
	s.server.Store(startMemoryServer(s.handler, overHTTP2))
}

func (s *apiServer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	return s.server.Load().Client().Transport.(*http.Transport).DialContext(ctx, network, address)
}

// killConnections stops the server abruptly, including running requests.
func (s *apiServer) killConnections() {
	_ = s.server.Load().Listener.Close()
	s.server.Load().CloseClientConnections()
	s.shutDown()
}

func (s *apiServer) shutDown() {
	s.handler.Close()
	s.server.Load().Close()
}

// restConfig is what client-go needs to reach the server. The transport is client-go's own.
func (s *apiServer) restConfig(t *testing.T) *rest.Config {
	t.Helper()
	cfg := &rest.Config{Host: memoryURL, Dial: s.dial, BearerToken: "t0k3n", QPS: -1}
	cfg.CAData = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.server.Load().Certificate().Raw})
	return cfg
}

func (s *apiServer) newClient(t *testing.T) kube.API {
	t.Helper()
	cfg := s.restConfig(t)
	cfg.Wrap(func(transport http.RoundTripper) http.RoundTripper {
		t.Cleanup(func() { utilnet.CloseIdleConnectionsFor(transport) })
		return transport
	})
	return kubeclient.NewFromConfig(kubeclient.Config{REST: cfg})
}

func newTestCluster(t *testing.T, layout fakes.Layout) (*fakes.Cluster, *apiServer, kube.API) {
	t.Helper()
	cluster := fakes.NewCluster(t, layout)
	server := startAPIServer(t, fakekube.Config{Cluster: cluster})
	return cluster, server, server.newClient(t)
}
