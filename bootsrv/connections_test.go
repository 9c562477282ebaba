package bootsrv_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/bootsrv"
)

// dialFromAddr opens a connection from an address, and reports whether the server keeps it.
func dialFromAddr(t *testing.T, l *pipeListener, addr string) (conn net.Conn, kept bool) {
	t.Helper()
	near := l.dialFrom(addr)
	t.Cleanup(func() { _ = near.Close() })
	synctest.Wait()
	_, err := io.WriteString(near, "GET /kickstart/raw.ks HTTP/1.1\r\nHost: head\r\n")
	return near, err == nil
}

// Connections that send only half a request are limited per client and in total, except for those
// of trusted proxies.
func TestConnectionsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		srv := newCoreServer(t, func(cfg *bootsrv.Config) {
			cfg.Limits = bootsrv.Limits{PerClient: 4, Connections: 20}
			cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("192.0.2.1/32")}
			cfg.Log = slog.New(slog.NewTextHandler(&log, nil))
		})
		l := serveOnPipes(t, srv.HTTPServer(""))
		open := func(addr string, n int) (kept int) {
			for range n {
				if _, ok := dialFromAddr(t, l, addr); ok {
					kept++
				}
			}
			return kept
		}

		require.Equal(t, 8, open("10.0.0.66:1", 100), "a client may open twice PerClient connections")

		conn, kept := dialFromAddr(t, l, "10.0.0.1:1")
		require.True(t, kept, "one client must not lock out the others")
		_, err := io.WriteString(conn, "\r\n")
		require.NoError(t, err)
		require.Equal(t, 200, readResponse(t, conn, "GET").status)

		require.Equal(t, 8, open("[2001:db8::1]:1", 4)+open("[2001:db8::2]:1", 10), "an IPv6 /64 is one client")
		require.Equal(t, 3, open("10.0.0.67:1", 9), "17 of the 20 connections are in use")
		require.Equal(t, 50, open("192.0.2.1:1", 50))
		require.Equal(t, 1, strings.Count(log.String(), "too many open connections"), log.String())

		time.Sleep(time.Minute)
		synctest.Wait()
		require.Equal(t, 8, open("10.0.0.66:1", 9), "the stalled connections have timed out")
	})
}

// blockingCloseConn is a connection whose Close waits until the gate is open.
type blockingCloseConn struct {
	net.Conn
	gate chan struct{}
}

func (c blockingCloseConn) Close() error { <-c.gate; return c.Conn.Close() }

// A request on a connection above the limits gets no response, even if the server reads the request
// before the connection is closed.
func TestRefusedConnectionIsNotAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fetches := 0
		srv := newCoreServer(t, func(cfg *bootsrv.Config) {
			cfg.Limits = bootsrv.Limits{PerClient: 1}
			cfg.Audit = func(bootsrv.FetchRecord) { fetches++ }
		})
		l := serveOnPipes(t, srv.HTTPServer(""))
		for range 2 {
			_, kept := dialFromAddr(t, l, "10.0.0.66:1")
			require.True(t, kept)
		}

		near, far := net.Pipe()
		gate := make(chan struct{})
		l.conns <- blockingCloseConn{connFromAddr{far, "10.0.0.66:1"}, gate}
		_, err := io.WriteString(near, "GET /kickstart/raw.ks HTTP/1.1\r\nHost: head\r\n\r\n")
		require.NoError(t, err)
		synctest.Wait()
		close(gate)

		response, err := io.ReadAll(near)
		require.NoError(t, err)
		require.Empty(t, response)
		require.NoError(t, srv.Close(t.Context()))
		require.Zero(t, fetches)
	})
}

// blockedWriter simulates a client that does not read its response.
type blockedWriter struct {
	http.ResponseWriter
	gate chan struct{}
}

func (w blockedWriter) Write(p []byte) (int, error) { <-w.gate; return len(p), nil }

// A host with its own IPv6 network cannot use up the slots of other clients. Known nodes, which may
// share a network, are counted separately.
func TestOneNetworkIsOneClient(t *testing.T) {
	tests := map[string]struct {
		known bool
		want  int
	}{
		"unknown addresses share one client's slots": {known: false, want: 200},
		"known nodes can fill all slots":             {known: true, want: 503},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var nodes []bootsrv.Node
				for i := range 16 {
					if test.known {
						nodes = append(nodes, bootsrv.Node{
							Name:  fmt.Sprintf("n%d", i),
							Addrs: []netip.Addr{netip.MustParseAddr(fmt.Sprintf("2001:db8::%x", i+1))},
						})
					}
				}
				index, err := bootsrv.NewIndex(nodes)
				require.NoError(t, err)
				srv := newCoreServer(t, func(cfg *bootsrv.Config) { cfg.Nodes = index })
				get := func(w http.ResponseWriter, from string) {
					r := httptest.NewRequest(http.MethodGet, "/ignition/bin?arch=x86_64", nil)
					r.RemoteAddr = from
					srv.ServeHTTP(w, r)
				}

				// By default, 16 clients with 64 requests each fill the 1024 transfer slots.
				gate := make(chan struct{})
				for i := range 16 * 64 {
					go get(blockedWriter{httptest.NewRecorder(), gate}, fmt.Sprintf("[2001:db8::%x]:1", i/64+1))
				}
				synctest.Wait()

				w := httptest.NewRecorder()
				get(w, "10.0.0.1:1")
				close(gate)
				synctest.Wait()

				require.Equal(t, test.want, w.Code)
			})
		})
	}
}

// Clients outside Config.Allow cannot take the connections of nodes, however many addresses they
// have.
func TestForbiddenClientsAreOneClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv := newCoreServer(t, func(cfg *bootsrv.Config) {
			cfg.Limits = bootsrv.Limits{PerClient: 4, Connections: 20}
			cfg.Allow = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
		})
		l := serveOnPipes(t, srv.HTTPServer(""))

		for i := range 30 {
			_, kept := dialFromAddr(t, l, fmt.Sprintf("192.0.2.%d:1", i))
			require.Equal(t, i < 8, kept, "connection %d", i)
		}

		_, kept := dialFromAddr(t, l, "10.0.0.1:1")
		require.True(t, kept)
	})
}

// net/http responds to some requests without the handler, and then waits for their bodies.
func TestRequestsThatBypassTheHandlerHoldNoConnection(t *testing.T) {
	tests := map[string]string{
		"OPTIONS":             "OPTIONS * HTTP/1.1",
		"unknown expectation": "GET /kickstart/raw.ks HTTP/1.1\r\nExpect: x",
	}
	for name, head := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := serveOnPipes(t, newCoreServer(t, nil).HTTPServer(""))
				conn := l.dial()
				defer conn.Close()
				require.NoError(t, conn.SetDeadline(time.Now().Add(2*time.Minute)))

				_, err := io.WriteString(conn, head+"\r\nHost: head\r\nContent-Length: 5\r\n\r\n")
				require.NoError(t, err)

				_, err = io.ReadAll(conn)
				require.NoError(t, err, "the server must close the connection before the client's deadline")
			})
		})
	}
}

func TestServeEndsWithItsContextOrListener(t *testing.T) {
	// serveOneRequest starts a server, sends it a request, and leaves it running.
	serveOneRequest := func(ctx context.Context, t *testing.T, audit *auditLog) (net.Listener, <-chan error) {
		s := bootsrv.New(bootsrv.Config{Content: coreFiles(), Audit: audit.recordFetch})
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		ended := make(chan error)
		go func() { ended <- s.Serve(ctx, listener) }()

		client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
		resp, err := client.Get("http://" + listener.Addr().String() + "/kickstart/raw.ks")
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		return listener, ended
	}

	t.Run("context ends", func(t *testing.T) {
		var audit auditLog
		ctx, cancel := context.WithCancel(t.Context())
		listener, ended := serveOneRequest(ctx, t, &audit)

		cancel()

		require.NoError(t, <-ended)
		require.ErrorIs(t, listener.Close(), net.ErrClosed, "Serve has closed it")
		require.Len(t, audit.recordedFetches(), 1, "the audit is complete")
	})

	t.Run("listener fails", func(t *testing.T) {
		var audit auditLog
		listener, ended := serveOneRequest(t.Context(), t, &audit)

		require.NoError(t, listener.Close())

		require.ErrorIs(t, <-ended, net.ErrClosed)
		require.Len(t, audit.recordedFetches(), 1, "the audit is complete")
	})
}
