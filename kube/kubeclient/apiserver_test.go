package kubeclient_test

import (
	"encoding/pem"
	"io"
	"log"
	"net"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/fakes/fakekube"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// An apiServer is the API server of a fake cluster, over TLS, with HTTP/2 as the real one has.
type apiServer struct {
	cfg     fakekube.Config
	address string
	handler *fakekube.Handler
	server  *httptest.Server
}

func startAPIServer(t *testing.T, cfg fakekube.Config) *apiServer {
	t.Helper()
	cfg.Token = lifecycle.NewSecret("t0k3n")
	s := &apiServer{cfg: cfg, address: "127.0.0.1:0"}
	s.startListening(t)
	t.Cleanup(func() { s.shutDown() })
	return s
}

// startListening starts the server. A restart uses the same address.
func (s *apiServer) startListening(t *testing.T) {
	t.Helper()
	l, err := net.Listen("tcp", s.address)
	require.NoError(t, err)
	s.address, s.handler = l.Addr().String(), fakekube.New(s.cfg)
	s.server = httptest.NewUnstartedServer(s.handler)
	require.NoError(t, s.server.Listener.Close())
	s.server.Listener, s.server.EnableHTTP2 = l, true
	s.server.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.server.StartTLS()
}

// killConnections stops the server abruptly, including running requests.
func (s *apiServer) killConnections() {
	_ = s.server.Listener.Close()
	s.server.CloseClientConnections()
	s.shutDown()
}

func (s *apiServer) shutDown() {
	s.handler.Close()
	s.server.Close()
}

// restConfig is what client-go needs to reach the server. The transport is client-go's own.
func (s *apiServer) restConfig(t *testing.T) *rest.Config {
	t.Helper()
	cfg := &rest.Config{Host: "https://" + s.address, BearerToken: "t0k3n", QPS: -1}
	cfg.CAData = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.server.Certificate().Raw})
	return cfg
}

func (s *apiServer) newClient(t *testing.T) *kubeclient.Client {
	t.Helper()
	clientset, err := kubernetes.NewForConfig(s.restConfig(t))
	require.NoError(t, err)
	t.Cleanup(func() {
		client := clientset.CoreV1().RESTClient().(*rest.RESTClient).Client
		utilnet.CloseIdleConnectionsFor(client.Transport)
	})
	return kubeclient.New(clientset)
}

func newTestCluster(t *testing.T, layout fakes.Layout) (*fakes.Cluster, *apiServer, *kubeclient.Client) {
	t.Helper()
	world := fakes.NewCluster(t, layout)
	s := startAPIServer(t, fakekube.Config{Cluster: world})
	return world, s, s.newClient(t)
}
