package redfish_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"

	"google.golang.org/grpc/test/bufconn"
)

const (
	bmcAddr    = "127.0.0.1:443" // the fake BMC's certificate is for loopback
	silentAddr = "192.0.2.1:443"
)

// network serves a handler over TLS in memory at bmcAddr, for tests in testing/synctest. Other
// addresses are silent.
//
// An http.Server cannot keep an HTTP/1.1 connection alive over TLS on bufconn. The server
// interrupts a read after each request, and crypto/tls treats bufconn's timeout as permanent.
type network struct {
	listener *bufconn.Listener
	handler  http.Handler

	mu             sync.Mutex
	open, mostOpen int // connections
}

func newNetwork(t *testing.T, cert *tls.Certificate, h http.Handler) *network {
	n := &network{listener: bufconn.Listen(1 << 16), handler: h}
	t.Cleanup(func() { _ = n.listener.Close() })

	go func() {
		for {
			conn, err := n.listener.Accept()
			if err != nil {
				return
			}
			go n.serve(tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{*cert}}))
		}
	}()
	return n
}

// client returns a value for Config.HTTP.
func (n *network) client() *http.Client {
	dial := func(ctx context.Context, _, addr string) (net.Conn, error) {
		if addr == bmcAddr {
			return n.listener.DialContext(ctx)
		}
		near, far := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, far) }()
		return near, nil
	}
	return &http.Client{Transport: &http.Transport{DialContext: dial}}
}

// serve responds to the requests of one connection.
func (n *network) serve(conn net.Conn) {
	n.addOpen(1)
	defer n.addOpen(-1)
	defer conn.Close()

	requests := bufio.NewReader(conn)
	for {
		r, err := http.ReadRequest(requests)
		if err != nil {
			return
		}

		w := hijackableRecorder{httptest.NewRecorder(), conn}
		n.handler.ServeHTTP(w, r)
		_ = r.Body.Close()

		response := w.Result()
		response.ContentLength = int64(w.Body.Len())
		if response.Write(conn) != nil {
			return
		}
	}
}

func (n *network) addOpen(delta int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.open += delta
	n.mostOpen = max(n.mostOpen, n.open)
}

// connectionCounts returns the current and the maximum number of open connections.
func (n *network) connectionCounts() (now, most int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.open, n.mostOpen
}

// hijackableRecorder lets a handler close the connection, or write to it.
type hijackableRecorder struct {
	*httptest.ResponseRecorder
	conn net.Conn
}

func (r hijackableRecorder) Hijack() (net.Conn, *bufio.ReadWriter, error) { return r.conn, nil, nil }
