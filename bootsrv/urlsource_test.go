package bootsrv_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bootsrv"
	"github.com/ncnkit/lifecycle/internal/test/errtest"
)

var loopback = []netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}

// configServer serves configs over TLS, as example.com and 127.0.0.1. cfg allows a source to fetch
// from it.
type configServer struct {
	*httptest.Server
	names *fakeDNSServer
	cfg   bootsrv.URLConfig
	port  string
}

func newConfigServer(t *testing.T, handler http.HandlerFunc) *configServer {
	t.Helper()
	srv := httptest.NewUnstartedServer(handler)
	srv.Config.ErrorLog = log.New(io.Discard, "", 0) // many clients here hang up
	srv.StartTLS()
	t.Cleanup(srv.Close)

	pool := x509.NewCertPool()
	pool.AddCert(srv.Certificate())
	names := &fakeDNSServer{responses: []string{"127.0.0.1"}}
	_, port, err := net.SplitHostPort(srv.Listener.Addr().String())
	require.NoError(t, err)
	return &configServer{Server: srv, names: names, port: port, cfg: bootsrv.URLConfig{
		Egress: bootsrv.Egress{
			Hosts: []string{"example.com", ".example.com", "127.0.0.1"}, Private: loopback,
			Resolver: names.newResolver(),
		},
		TLS: &tls.Config{RootCAs: pool},
	}}
}

// urlFor returns a URL of the server, with a host name that its certificate covers.
func (s *configServer) urlFor(path string) string { return "https://example.com:" + s.port + path }

// fetchURL returns the name and content of a config of at most 1000 bytes.
func (s *configServer) fetchURL(t *testing.T, url string) (string, string, error) {
	t.Helper()
	name, data, err := bootsrv.NewURLSource(s.cfg).Fetch(t.Context(), url, 1000)
	return name, string(data), err
}

// requireKind expects an error of the given kind that does not leak the canary.
func requireKind(t *testing.T, kind lifecycle.Kind, err error) {
	t.Helper()
	errtest.RequireKind(t, kind, err)
	require.NotContains(t, err.Error(), canary)
}

func TestURLSource(t *testing.T) {
	s := newConfigServer(t, func(w http.ResponseWriter, r *http.Request) {
		user, password, _ := r.BasicAuth()
		w.Header().Set("Content-Type", "text/html")
		w.Header().Set("Content-Disposition", "attachment; filename=evil.butane")
		_, _ = fmt.Fprintf(w, "%s %s %s %s %s %s", strings.Split(r.Host, ":")[0], r.URL, user, password,
			r.Header["Accept-Encoding"], r.Header["Referer"])
	})
	others := goleak.IgnoreCurrent()

	name, data, err := s.fetchURL(t, strings.Replace(s.urlFor("/a/web.butane?token=t"), "://", "://u:p@", 1))

	require.NoError(t, err)
	require.Equal(t, "web.butane", name)
	require.Equal(t, "example.com /a/web.butane?token=t u p [identity] []", data)
	requireNoGoroutines(t, others)
}

// Copy writes the stored bytes, even if the server declares a compressed file as a content
// encoding.
func TestURLSourceCopy(t *testing.T) {
	s := newConfigServer(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/old":
			http.Redirect(w, r, "/sw.tar.gz", http.StatusFound)
		case "/sw.tar.gz":
			w.Header().Set("Content-Encoding", "x-gzip")
			_, _ = io.WriteString(w, "packed")
		default:
			http.NotFound(w, r)
		}
	})
	source := bootsrv.NewURLSource(s.cfg)

	var got bytes.Buffer
	const size = int64(len("packed"))
	require.NoError(t, source.Copy(t.Context(), s.urlFor("/old"), &got, size))
	require.Equal(t, "packed", got.String())

	requireKind(t, lifecycle.Unavailable, source.Copy(t.Context(), s.urlFor("/old"), io.Discard, size-1))
	requireKind(t, lifecycle.NotFound, source.Copy(t.Context(), s.urlFor("/new"), io.Discard, size))
	requireKind(t, lifecycle.Denied, source.Copy(t.Context(), "https://169.254.169.254/", io.Discard, size))
}

func TestURLSourceRefusesURLs(t *testing.T) {
	s := newConfigServer(t, func(http.ResponseWriter, *http.Request) { t.Error("unexpected request") })
	tests := map[string]lifecycle.Kind{
		"":                                         lifecycle.Invalid,
		"/etc/passwd":                              lifecycle.Invalid,
		"file:///etc/passwd":                       lifecycle.Invalid,
		"file://example.com/etc/passwd":            lifecycle.Invalid,
		"gopher://example.com/":                    lifecycle.Invalid,
		"https:example.com":                        lifecycle.Invalid,
		"https:///x":                               lifecycle.Invalid,
		"http://example.com/" + canary:             lifecycle.Invalid,
		"https://example.com/#" + canary:           lifecycle.Invalid,
		"https://example.com/%zz" + canary:         lifecycle.Invalid,
		"https://example.com:" + canary + "/":      lifecycle.Invalid,
		"https://2130706433/":                      lifecycle.Invalid,
		"https://0x7f000001/":                      lifecycle.Invalid,
		"https://0177.0.0.1/":                      lifecycle.Invalid,
		"https://127.1/":                           lifecycle.Invalid,
		"https://[::1%25lo]/":                      lifecycle.Invalid,
		"https://localhost/":                       lifecycle.Denied,
		"https://[::1]/":                           lifecycle.Denied,
		"https://169.254.169.254/latest":           lifecycle.Denied,
		"https://example.com.evil.test/":           lifecycle.Denied,
		"https://example.com@evil.test/":           lifecycle.Denied,
		"https://x:" + canary + "@evil.test/":      lifecycle.Denied,
		"https://evil.test/?x=" + canary:           lifecycle.Denied,
		"https://example.com\\@evil.test/":         lifecycle.Invalid,
		"https://example.com\r\nX: y/":             lifecycle.Invalid,
		s.urlFor("/" + strings.Repeat("x", 5_000)): lifecycle.Invalid,
	}
	for url, kind := range tests {
		t.Run(fmt.Sprintf("%.60q", url), func(t *testing.T) {
			_, _, err := s.fetchURL(t, url)
			requireKind(t, kind, err)
		})
	}

	t.Run("no allowed hosts", func(t *testing.T) {
		_, _, err := bootsrv.NewURLSource(bootsrv.URLConfig{}).Fetch(t.Context(), s.urlFor("/"), 1)
		requireKind(t, lifecycle.Denied, err)
	})

	t.Run("zero limit", func(t *testing.T) {
		_, _, err := bootsrv.NewURLSource(s.cfg).Fetch(t.Context(), s.urlFor("/"), 0)
		requireKind(t, lifecycle.Invalid, err)
	})
}

// An allowed host name is still denied if its address is not allowed.
func TestURLSourceRefusesAddresses(t *testing.T) {
	s := newConfigServer(t, func(http.ResponseWriter, *http.Request) { t.Error("unexpected request") })
	s.cfg.Egress.Private = nil

	responses := []string{
		"127.0.0.1", "169.254.169.254", "10.0.0.1", "0.0.0.0", "224.0.0.1", "255.255.255.255", "100.100.100.200",
	}
	for _, response := range responses {
		t.Run("name resolves to "+response, func(t *testing.T) {
			s.names = &fakeDNSServer{responses: []string{response}}
			s.cfg.Egress.Resolver = s.names.newResolver()

			_, _, err := s.fetchURL(t, s.urlFor("/"))

			requireKind(t, lifecycle.Denied, err)
			require.ErrorContains(t, err, response)
		})
	}

	s.cfg.Egress.Hosts = []string{"127.0.0.1", "::ffff:7f00:1", "169.254.169.254", "::1"}
	for _, host := range []string{"127.0.0.1", "[::ffff:127.0.0.1]", "[::ffff:7f00:1]", "169.254.169.254", "[::1]"} {
		t.Run("literal "+host, func(t *testing.T) {
			_, _, err := s.fetchURL(t, "https://"+host+":"+s.port+"/")
			requireKind(t, lifecycle.Denied, err)
		})
	}
}

// DNS that changes its response between two fetches, and between a redirect and its target.
func TestURLSourceRebinding(t *testing.T) {
	requests := 0
	s := newConfigServer(t, func(w http.ResponseWriter, r *http.Request) {
		requests++
		if r.URL.Path == "/redirect" {
			http.Redirect(w, r, "/", http.StatusFound)
		}
	})
	s.names.responses = []string{"127.0.0.1", "127.0.0.2"}

	_, _, err := s.fetchURL(t, s.urlFor("/"))
	require.NoError(t, err)
	_, _, err = s.fetchURL(t, s.urlFor("/"))
	requireKind(t, lifecycle.Denied, err)
	require.Equal(t, 1, requests)

	s.names.requests = 0
	_, _, err = s.fetchURL(t, s.urlFor("/redirect"))
	requireKind(t, lifecycle.Denied, err)
	require.Equal(t, 2, requests)
}

func TestURLSourceRedirects(t *testing.T) {
	var to string
	s := newConfigServer(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/end" {
			user, password, _ := r.BasicAuth()
			_, _ = fmt.Fprintf(w, "%s %s %s %s", strings.Split(r.Host, ":")[0], user, password, r.Header["Referer"])
			return
		}

		var n int
		if _, err := fmt.Sscanf(r.URL.Path, "/hop/%d", &n); err == nil && n > 0 {
			to = fmt.Sprintf("/hop/%d", n-1)
		} else if err == nil {
			to = "/end"
		}
		w.Header().Set("Location", to)
		w.WriteHeader([]int{301, 302, 303, 307, 308}[n%5])
	})
	plain := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("unexpected request without TLS")
	}))
	t.Cleanup(plain.Close)
	from := strings.Replace(s.urlFor("/start?token="+canary), "://", "://user:"+canary+"@", 1)

	tests := map[string]string{
		"/end":                                 "example.com user " + canary + " []",
		s.urlFor("/end"):                       "example.com user " + canary + " []",
		"https://127.0.0.1:" + s.port + "/end": "127.0.0.1   []", // another host gets neither password nor referrer
		"https://a.example.com:" + s.port + "/end":         "a.example.com   []",
		"https://evil:evil@127.0.0.1:" + s.port + "/end#x": "127.0.0.1   []",
		"//a.example.com:" + s.port + "/end":               "a.example.com   []",
	}
	for location, want := range tests {
		t.Run("follows "+location, func(t *testing.T) {
			to = location

			name, data, err := s.fetchURL(t, from)

			require.NoError(t, err)
			require.Equal(t, want, data)
			require.Equal(t, "start", name, "the name comes from the original URL")
		})
	}

	refused := []string{
		"", "https://evil.test/", "https://localhost:" + s.port + "/end", "https://[::1]/",
		"https://169.254.169.254/", "https://2130706433/", plain.URL, "http://example.com:" + s.port + "/end",
		"file:///etc/passwd", "ftp://example.com/", "https:/%zz" + canary, "https://evil.test/?" + canary,
		"/" + strings.Repeat("x", 5000), "javascript:alert(1)",
	}
	for _, location := range refused {
		t.Run(fmt.Sprintf("refuses %.60q", location), func(t *testing.T) {
			to = location
			_, _, err := s.fetchURL(t, from)
			requireKind(t, lifecycle.Denied, err)
		})
	}

	t.Run("at most three redirects", func(t *testing.T) {
		_, data, err := s.fetchURL(t, s.urlFor("/hop/2"))
		require.NoError(t, err)
		require.NotEmpty(t, data)

		_, _, err = s.fetchURL(t, s.urlFor("/hop/3"))
		requireKind(t, lifecycle.Denied, err)
		require.ErrorContains(t, err, "more than 3 times")
	})
}

// A redirect from https to http is refused even where plain HTTP is allowed.
func TestURLSourcePlainHTTP(t *testing.T) {
	plain := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte("plain"))
	}))
	t.Cleanup(plain.Close)
	s := newConfigServer(t, func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, plain.URL, http.StatusFound)
	})
	s.cfg.AllowHTTP = true

	_, data, err := s.fetchURL(t, plain.URL)
	require.NoError(t, err)
	require.Equal(t, "plain", data)

	_, _, err = s.fetchURL(t, s.urlFor("/"))
	requireKind(t, lifecycle.Denied, err)
}

func TestURLSourceStatus(t *testing.T) {
	tests := map[int]lifecycle.Kind{
		204: lifecycle.Unavailable,
		206: lifecycle.Unavailable,
		304: lifecycle.Unavailable,
		400: lifecycle.Unavailable,
		401: lifecycle.Denied,
		403: lifecycle.Denied,
		404: lifecycle.NotFound,
		410: lifecycle.NotFound,
		429: lifecycle.Unavailable,
		500: lifecycle.Unavailable,
		503: lifecycle.Unavailable,
	}
	for status, kind := range tests {
		t.Run(http.StatusText(status), func(t *testing.T) {
			s := newConfigServer(t, func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(status)
				if status >= 400 {
					_, _ = w.Write([]byte(canary))
				}
			})

			_, _, err := s.fetchURL(t, s.urlFor("/x?"+canary))

			requireKind(t, kind, err)
		})
	}
}

func gzipBytes(data []byte) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = w.Write(data)
	_ = w.Close()
	return b.Bytes()
}

func TestURLSourceBodies(t *testing.T) {
	full, over := bytes.Repeat([]byte("x"), 1000), bytes.Repeat([]byte("x"), 1001)
	s := newConfigServer(t, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/full":
			_, _ = w.Write(full)
		case "/over":
			_, _ = w.Write(over)
		case "/chunked":
			w.(http.Flusher).Flush()
			_, _ = w.Write(over)
		case "/endless":
			for r.Context().Err() == nil {
				if _, err := w.Write(over); err != nil {
					return
				}
			}
		case "/short":
			w.Header().Set("Content-Length", "1000")
			_, _ = w.Write(full[:10])
		case "/gzip":
			w.Header().Set("Content-Encoding", "gzip")
			_, _ = w.Write(gzipBytes(full))
		case "/bomb":
			w.Header().Set("Content-Encoding", "gzip")
			_, _ = w.Write(gzipBytes(make([]byte, 100_000)))
		case "/nogzip":
			w.Header().Set("Content-Encoding", "gzip")
			_, _ = w.Write(full)
		case "/br":
			w.Header().Set("Content-Encoding", "br")
			_, _ = w.Write(full)
		case "/headers":
			w.Header().Set("X", strings.Repeat("x", 200<<10))
		}
	})

	for _, path := range []string{"/full", "/gzip"} {
		t.Run("accepts "+path, func(t *testing.T) {
			_, data, err := s.fetchURL(t, s.urlFor(path))
			require.NoError(t, err)
			require.Equal(t, string(full), data)
		})
	}

	for _, path := range []string{"/over", "/chunked", "/endless", "/short", "/bomb", "/nogzip", "/br", "/headers"} {
		t.Run("rejects "+path, func(t *testing.T) {
			_, data, err := s.fetchURL(t, s.urlFor(path))
			requireKind(t, lifecycle.Unavailable, err)
			require.Empty(t, data)
		})
	}
}

// A slow or silent server blocks the caller only until the caller's deadline.
func TestURLSourceSlow(t *testing.T) {
	fetch := func(ctx context.Context, path string, onArrival func()) error {
		s := newConfigServer(t, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/body" {
				_, _ = w.Write([]byte("x"))
				w.(http.Flusher).Flush()
			}
			onArrival()
			<-r.Context().Done()
		})
		_, _, err := bootsrv.NewURLSource(s.cfg).Fetch(ctx, s.urlFor(path), 1000)
		return err
	}

	for _, path := range []string{"/header", "/body"} {
		t.Run(path, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			requireKind(t, lifecycle.Timeout, fetch(ctx, path, func() {}))
			cancel()

			ctx, cancel = context.WithCancel(t.Context())
			requireKind(t, lifecycle.Canceled, fetch(ctx, path, cancel))
		})
	}
}

func TestURLSourceCertificate(t *testing.T) {
	s := newConfigServer(t, func(http.ResponseWriter, *http.Request) { t.Error("unexpected request") })
	s.cfg.TLS = nil

	_, _, err := s.fetchURL(t, s.urlFor("/"))

	requireKind(t, lifecycle.Unavailable, err)
	require.ErrorContains(t, err, "add the site's CA bundle")
}

// A proxy from the environment would resolve names itself, and so bypass the address checks.
func TestURLSourceIgnoresProxy(t *testing.T) {
	require.Nil(t, bootsrv.Egress{}.Transport(nil).Proxy)
}

// The digest of a URL is checked over the wire too.
func TestRemoteWithURLSource(t *testing.T) {
	s := newConfigServer(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("one")) })
	get := newRemoteGetter(bootsrv.NewURLSource(s.cfg), bootsrv.Limits{RemoteTimeout: time.Minute})

	_, data, _, err := get(t.Context(),
		s.urlFor("/node.ign")+"#sha256=7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431ed")
	require.NoError(t, err)
	require.Equal(t, "one", string(data))

	_, _, _, err = get(t.Context(),
		s.urlFor("/node.ign")+"#sha256=7692c3ad3540bb803c020b3aee66cd8887123234ea0c6e7143c0add73ff431ee")
	requireKind(t, lifecycle.Precondition, err)
}

func FuzzURLSource(f *testing.F) {
	seeds := []string{
		"https://example.com/a", "https://u:p@example.com/?q", "https://0x7f.1/", "https://[::ffff:127.0.0.1]/",
		"http://a/",
	}
	for _, u := range seeds {
		f.Add(u)
	}

	// The only allowed host has a denied address, so nothing is fetched. The fuzzer looks for any
	// other host that gets as far as the address check.
	e := bootsrv.Egress{Hosts: []string{"192.0.2.1"}}
	f.Fuzz(func(t *testing.T, raw string) {
		_, _, err := bootsrv.NewURLSource(bootsrv.URLConfig{Egress: e}).Fetch(t.Context(), raw, 10)
		if err == nil {
			t.Fatalf("%q was fetched", raw)
		}

		u, _ := url.Parse(raw)
		if strings.Contains(err.Error(), "is not an address of the public internet") && u.Hostname() != "192.0.2.1" {
			a, parsed := netip.ParseAddr(u.Hostname())
			if parsed != nil || a.Unmap().String() != "192.0.2.1" {
				t.Fatalf("%q was connected to: %v", raw, err)
			}
		}
	})
}
