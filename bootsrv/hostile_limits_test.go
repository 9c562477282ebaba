package bootsrv_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/test/level"
)

// TestHostileBody sends an endless body. The server responds after reading a limited part.
func TestHostileBody(t *testing.T) {
	cfg := headConfig(t, writeContentTree(t, headFiles()))
	cfg.Password = func(context.Context, lifecycle.Secret) (bool, error) { return false, nil }
	srv := startLiveServer(t, cfg)

	for _, target := range []string{"/install/password", "/kickstart/ks.cfg"} {
		t.Run(target, func(t *testing.T) {
			conn, err := net.Dial("tcp", srv.addr)
			require.NoError(t, err)
			require.NoError(t, conn.SetDeadline(time.Now().Add(time.Minute)))
			_, err = fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n", target)
			require.NoError(t, err)

			chunk := "10000\r\n" + strings.Repeat("x", 1<<16) + "\r\n"
			sent := 0
			for ; sent < 512<<20; sent += 1 << 16 {
				if _, err := io.WriteString(conn, chunk); err != nil {
					break
				}
			}

			require.Less(t, sent, 64<<20, "the server continued reading %s", target)
			_ = conn.Close()
		})
	}
}

// TestHostileSlowHeaders opens connections that never finish their request. They must not occupy a
// slot.
func TestHostileSlowHeaders(t *testing.T) {
	cfg := headConfig(t, writeContentTree(t, headFiles()))
	cfg.Limits.Concurrent, cfg.Limits.PerClient = 4, 4
	srv := startLiveServer(t, cfg)
	for range 2*cfg.Limits.PerClient - 1 { // one more is allowed
		conn, err := net.Dial("tcp", srv.addr)
		require.NoError(t, err)
		defer conn.Close()
		_, err = io.WriteString(conn, "GET /kickstart/ks.cfg HTTP/1.1\r\nHost: h\r\nX-A: ")
		require.NoError(t, err)
	}

	require.Equal(t, 200, srv.get(t, "/kickstart/ks.cfg").status)
}

// TestHostileSlowBody sends the password one byte at a time. The server times out, and serves other
// clients meanwhile.
func TestHostileSlowBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := headConfig(t, writeContentTree(t, headFiles()))
		cfg.Password = func(context.Context, lifecycle.Secret) (bool, error) { return true, nil }
		cfg.Limits.WriteTimeout = time.Second
		send := serveInMemory(t, cfg)

		began := time.Now()
		slow := send("POST /install/password HTTP/1.1\r\nHost: h\r\nContent-Length: 100\r\n\r\n{")
		other := send(formatRawRequest("GET", "/kickstart/ks.cfg", ""))

		require.Equal(t, 200, readResponse(t, other, "GET").status)
		require.Zero(t, time.Since(began))

		resp := readResponse(t, slow, "GET")
		require.Equal(t, time.Second, time.Since(began))
		require.GreaterOrEqual(t, resp.status, 400)
		require.NotContains(t, resp.body, `"success":true`)
	})
}

// TestHostileUnsentBody announces a body that is never sent. Such a request occupies no slot, and
// is handled normally.
func TestHostileUnsentBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := headConfig(t, writeContentTree(t, headFiles()))
		cfg.Limits = bootsrv.Limits{Concurrent: 4, Transfers: 4, PerClient: 32}
		send := serveInMemory(t, cfg)
		began := time.Now()

		targets := []string{
			"/kickstart/ks.cfg", "/ztp/script", "/ignition/uid-1", "/ignition/bin", "/kickstart/none",
		}
		for _, target := range targets {
			for range 8 {
				conn := send("GET " + target + " HTTP/1.1\r\nHost: h\r\nContent-Length: 100\r\n\r\n{")
				require.NotEqual(t, 503, readResponse(t, conn, "GET").status, target)
				synctest.Wait()
			}
		}

		conn := send(formatRawRequest("GET", "/kickstart/ks.cfg", ""))
		require.Equal(t, 200, readResponse(t, conn, "GET").status)
		require.Zero(t, time.Since(began))
	})
}

// TestHostileSlowReaders fills all transfer slots with clients that do not read. Other clients are
// told to retry, small files are still served, and the slots are freed when the slow clients time
// out.
func TestHostileSlowReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root := writeContentTree(t, headFiles())
		require.NoError(t, os.Truncate(filepath.Join(root, "clientpkgs/rpm/tool.rpm"), 256<<20))
		const large = "/install/client/download/rpm/tool.rpm"
		cfg := headConfig(t, root)
		cfg.Limits.Transfers = 4
		send := serveInMemory(t, cfg)
		get := func(target string, header ...string) rawResponse {
			synctest.Wait()
			return readResponse(t, send(formatRawRequest("GET", target, "", header...)), "GET")
		}

		for range cfg.Limits.Transfers {
			_, err := io.ReadFull(send(formatRawRequest("GET", large, "")), make([]byte, 1000))
			require.NoError(t, err)
		}

		time.Sleep(time.Minute - time.Nanosecond) // just before the default WriteTimeout
		resp := get(large, "Range: bytes=0-9")
		require.Equal(t, 503, resp.status)
		require.NotEmpty(t, resp.header.Get("Retry-After"))
		require.Equal(t, 200, get("/kickstart/ks.cfg").status)

		time.Sleep(time.Nanosecond)
		require.Equal(t, 206, get(large, "Range: bytes=0-9").status)
	})
}

// TestHostileClientLimit lets one address reach its limit. Another address is still served.
func TestHostileClientLimit(t *testing.T) {
	root := writeContentTree(t, headFiles())
	require.NoError(t, os.Truncate(filepath.Join(root, "clientpkgs/rpm/tool.rpm"), 256<<20))
	cfg := headConfig(t, root)
	cfg.Limits.PerClient = 2
	cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	srv := startLiveServer(t, cfg)
	const target = "/install/client/download/rpm/tool.rpm"
	for range cfg.Limits.PerClient {
		conn, err := net.Dial("tcp", srv.addr)
		require.NoError(t, err)
		defer conn.Close()
		_, err = io.WriteString(conn, formatRawRequest("GET", target, "", "X-Forwarded-For: 10.0.0.66"))
		require.NoError(t, err)
		_, err = io.ReadFull(conn, make([]byte, 1000))
		require.NoError(t, err)
	}

	require.Equal(t, 503, srv.get(t, target, "X-Forwarded-For: 10.0.0.66", "Range: bytes=0-9").status)
	require.Equal(t, 206, srv.get(t, target, "X-Forwarded-For: 10.0.0.2", "Range: bytes=0-9").status)
}

// TestHostileGuessing guesses the password from one address, from many addresses, and from forged
// addresses.
func TestHostileGuessing(t *testing.T) {
	level.SkipIfQuick(t, "sends thousands of requests")

	tests := []struct {
		name      string
		viaProxy  bool
		from      func(i int) string
		maxChecks int32 // password checks per minute
	}{
		{name: "one address", viaProxy: true, from: func(int) string { return "10.0.0.66" }, maxChecks: 5},
		{
			name:      "many addresses",
			viaProxy:  true,
			from:      func(i int) string { return fmt.Sprintf("10.1.%d.%d", i/250, i%250) },
			maxChecks: 60,
		},
		{
			name:      "forged addresses",
			from:      func(i int) string { return fmt.Sprintf("10.1.%d.%d", i/250, i%250) },
			maxChecks: 5,
		},
		{
			name:     "forged addresses before the real one",
			viaProxy: true,
			from: func(i int) string {
				return fmt.Sprintf("10.1.%d.%d, 10.0.0.66", i/250, i%250)
			},
			maxChecks: 5,
		},
		{
			name:      "IPv6 addresses of one host",
			viaProxy:  true,
			from:      func(i int) string { return fmt.Sprintf("2001:db8::%x", i) },
			maxChecks: 5,
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			cfg := headConfig(t, writeContentTree(t, headFiles()))
			var checked atomic.Int32
			cfg.Password = func(_ context.Context, p lifecycle.Secret) (bool, error) {
				checked.Add(1)
				return p.Reveal() == "right", nil
			}
			if tt.viaProxy {
				cfg.Proxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
			}
			srv := startLiveServer(t, cfg)

			const guesses = 300
			began := time.Now()
			var mu sync.Mutex
			count := map[int]int{}
			var wg sync.WaitGroup
			for worker := range 10 {
				wg.Go(func() {
					for i := worker; i < guesses; i += 10 {
						resp := srv.postBody(t, "/install/password", fmt.Sprintf(`{"admin_pass":"guess%d"}`, i),
							"X-Forwarded-For: "+tt.from(i))
						mu.Lock()
						count[resp.status]++
						mu.Unlock()
						if resp.status == 429 && resp.header.Get("Retry-After") == "" {
							t.Error("429 without Retry-After")
						}
					}
				})
			}
			wg.Wait()

			refilled := int32(float64(tt.maxChecks) * time.Since(began).Minutes())
			require.LessOrEqual(t, checked.Load(), tt.maxChecks+refilled+1, "the limit is %d a minute", tt.maxChecks)
			require.Positive(t, checked.Load())
			require.Equal(t, guesses, count[401]+count[429], "%v", count)
		})
	}
}
