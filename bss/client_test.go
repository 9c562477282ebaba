package bss_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/bss/bsstest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// recordingTB records failures of the suite, to test that the suite finds faults.
type recordingTB struct {
	bsstest.TB
	said []string
}

func (rt *recordingTB) Errorf(format string, args ...any) {
	rt.said = append(rt.said, fmt.Sprintf(format, args...))
}

func (rt *recordingTB) Fatalf(format string, args ...any) {
	rt.Errorf(format, args...)
	runtime.Goexit()
}

// runSuite returns the failures of the conformance suite.
func runSuite(t *testing.T, open func() bss.API) (said string) {
	synctest.Test(t, func(t *testing.T) {
		f := &recordingTB{TB: t}
		var wg sync.WaitGroup
		wg.Go(func() { bsstest.Run(f, func() bsstest.Harness { return bsstest.Harness{API: open()} }) })
		wg.Wait()
		said = strings.Join(f.said, "\n")
	})
	return said
}

// clearingService is a faulty API that clears a field for an empty string.
type clearingService struct{ *fakeService }

func (c clearingService) Patch(ctx context.Context, p bss.Patch) error {
	if err := c.fakeService.Patch(ctx, p); err != nil {
		return err
	}
	e := c.storedEntry(p.Host)
	e.Params = p.Params
	return c.Put(ctx, e)
}

func TestConformanceFindsAWrongFake(t *testing.T) {
	said := runSuite(t, func() bss.API { return clearingService{newFakeService()} })
	require.Contains(t, said, "patch does not clear: ")
}

// cloudInitDroppingService drops cloud-init data on PUT, as some versions of OpenCHAMI/bss do.
type cloudInitDroppingService struct{ *fakeService }

func (s cloudInitDroppingService) Put(ctx context.Context, e bss.Entry) error {
	e.CloudInit = bss.CloudInit{}
	return s.fakeService.Put(ctx, e)
}

func TestConformanceFailsWithoutCloudInitData(t *testing.T) {
	said := runSuite(t, func() bss.API { return cloudInitDroppingService{newFakeService()} })
	require.Contains(t, said, "put creates Global and nodes: ")
	require.NotContains(t, said, "put needs exactly one host: ")
}

// fixedEntryHandler responds to GET with a fixed entry until the first PATCH, and then with the
// patched entry.
type fixedEntryHandler struct {
	mu      sync.Mutex
	body    string
	patches []string
}

func (h *fixedEntryHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h.mu.Lock()
	defer h.mu.Unlock()
	w.Header().Set("Content-Type", "application/json; charset=UTF-8")
	if r.Method == http.MethodPatch {
		b, _ := io.ReadAll(r.Body)
		h.patches = append(h.patches, string(b))
		h.body = strings.Replace(h.body, `"big"`, `"new":"v","big"`, 1)
		return
	}
	_, _ = io.WriteString(w, "["+h.body+"]\n")
}

type recordingTokenSource struct {
	mu    sync.Mutex
	calls []bool
}

func (t *recordingTokenSource) Token(_ context.Context, fresh bool) (lifecycle.Secret, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.calls = append(t.calls, fresh)
	if fresh {
		return lifecycle.NewSecret("canary-fresh"), nil
	}
	return lifecycle.NewSecret("canary-stale"), nil
}

func TestClientErrorKinds(t *testing.T) {
	get := func(ctx context.Context, c bss.API) error { _, err := c.Get(ctx, xname); return err }
	patch := func(ctx context.Context, c bss.API) error {
		return c.Patch(ctx, bss.Patch{Host: xname, Params: "a=b"})
	}
	put := func(ctx context.Context, c bss.API) error { return c.Put(ctx, bss.Entry{Hosts: []string{xname}}) }
	fetch := func(ctx context.Context, c bss.API) error {
		_, err := c.LastFetchTime(ctx, xname, bss.BootScript)
		return err
	}
	body := func(status int, kind, text string) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", kind)
			w.WriteHeader(status)
			_, _ = io.WriteString(w, text)
		}
	}
	const js, pj = "application/json; charset=UTF-8", "application/problem+json"
	for _, tc := range []struct {
		name   string
		h      http.Handler
		do     func(context.Context, bss.API) error
		kind   lifecycle.Kind
		phrase string
	}{
		{"null", body(200, js, "null\n"), get, lifecycle.NotFound, "xname"},
		{"empty list", body(200, js, "[]\n"), get, lifecycle.NotFound, ""},
		{"somebody else's", body(200, js, `[{"hosts":["x9000c0s0b0n0"],"params":"a"}]`), get, lifecycle.NotFound, ""},
		{
			"unknown host", body(404, pj, `{"detail":"Cannot find boot parameters for requested Hosts"}`), get,
			lifecycle.NotFound, "Cannot find",
		},
		{"hello", body(200, "text/plain", "Hello World!\n"), get, lifecycle.Invalid, "URL"},
		{"hello to a patch", body(200, "text/plain", "Hello World!\n"), patch, lifecycle.Invalid, "URL"},
		{"hello to a put", body(200, "text/plain", "Hello World!\n"), put, lifecycle.Invalid, "URL"},
		{"hello to a history", body(200, "text/plain", "Hello World!\n"), fetch, lifecycle.Invalid, "URL"},
		{"a login page", body(200, "text/html", "<html>"), get, lifecycle.Invalid, "URL"},
		{"denied", body(403, "text/plain", "RBAC: access denied"), get, lifecycle.Denied, "RBAC"},
		{"unauthenticated", body(401, "text/plain", "Jwt is expired"), get, lifecycle.Unauthenticated, "secret"},
		{
			"bad request", body(400, pj, `{"detail":"Bad Request: unexpected EOF"}`), put, lifecycle.Invalid,
			"unexpected EOF",
		},
		{
			"exists", body(400, pj, `{"detail":"Bad Request: Already exists: x"}`), put, lifecycle.Conflict,
			"Already exists",
		},
		{"broken", body(500, pj, `{"detail":"store"}`), patch, lifecycle.Unavailable, "store"},
		{"a gateway", body(504, "text/plain", "upstream request timeout"), patch, lifecycle.Unknown, "took effect"},
		{"absent", body(404, pj, `{"detail":"Key /params/x does not exist"}`), patch, lifecycle.NotFound, ""},
		{"too large", body(200, js, "["+strings.Repeat(" ", 9<<20)+"]"), get, lifecycle.Invalid, "size limit"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				err := tc.do(t.Context(), newClientForHandler(tc.h))
				require.Equal(t, tc.kind, lifecycle.KindOf(err), "%v", err)
				require.ErrorContains(t, err, tc.phrase)
			})
		})
	}
}

func TestClientValidatesBeforeSending(t *testing.T) {
	c := newClientForHandler(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("asked") }))
	_, err := c.Get(t.Context(), "a\nb")
	require.ErrorIs(t, err, lifecycle.Invalid)
	require.NotContains(t, err.Error(), "\n")
	require.ErrorIs(t, c.Patch(t.Context(), bss.Patch{Host: "a,b"}), lifecycle.Invalid)
	require.ErrorIs(t, c.Put(t.Context(), bss.Entry{MACs: []string{"98:03:9b:bb:a9:94"}, Kernel: "k"}),
		lifecycle.Invalid)
	_, err = c.LastFetchTime(t.Context(), xname, "zzz")
	require.ErrorIs(t, err, lifecycle.Invalid)
	_, err = bss.New(bss.Config{}).Get(t.Context(), xname)
	require.ErrorIs(t, err, lifecycle.Invalid)
	require.ErrorContains(t, err, "configuration")
}

func TestClientRefreshesItsTokenOnce(t *testing.T) {
	service := newFakeService(newWorkerEntry())
	var mu sync.Mutex
	var asked []string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		asked = append(asked, r.Method+" "+r.Header.Get("Authorization"))
		mu.Unlock()
		if r.Header.Get("Authorization") != "Bearer canary-fresh" {
			http.Error(w, "the token canary-stale has expired", http.StatusUnauthorized)
			return
		}
		service.newHandler().ServeHTTP(w, r)
	}))
	defer server.Close()
	source := &recordingTokenSource{}
	c := bss.New(bss.Config{URL: server.URL + "/apis/bss/", HTTP: server.Client(), Tokens: source})
	require.NoError(t, c.Patch(t.Context(), bss.Patch{Host: xname, Kernel: "k"}))
	mu.Lock()
	defer mu.Unlock()
	require.Equal(t, []string{"PATCH Bearer canary-stale", "PATCH Bearer canary-fresh"}, asked)
	require.Equal(t, []bool{false, true}, source.calls)
	require.Equal(t, 1, service.countPatches())
}

// When the connection breaks after a write was sent, the write is not sent again.
func TestClientDoesNotRepeatAWrite(t *testing.T) {
	service := newFakeService(newWorkerEntry())
	var drop atomic.Int32
	drop.Store(1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPatch || drop.Add(-1) < 0 {
			service.newHandler().ServeHTTP(w, r)
			return
		}
		service.newHandler().ServeHTTP(httptest.NewRecorder(), r)
		conn, _, err := w.(http.Hijacker).Hijack()
		if err == nil {
			_ = conn.Close()
		}
	}))
	defer server.Close()
	c := bss.New(bss.Config{URL: server.URL + "/apis/bss", HTTP: server.Client()})
	err := c.Patch(t.Context(), bss.Patch{Host: xname, Params: "a=b"})
	require.Equal(t, lifecycle.Unknown, lifecycle.KindOf(err), "%v", err)
	require.Equal(t, 1, service.countPatches())
	drop.Store(1)
	require.NoError(t, bss.Update(t.Context(), c, xname, func(e *bss.Entry) error { e.Params = "c=d"; return nil }))
	require.Equal(t, 2, service.countPatches(), "Update looked and found it")
}

func TestClientIsUnavailableWhenNothingWasSent(t *testing.T) {
	dials := 0
	hc := &http.Client{Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		dials++
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: errors.New("connection refused")}
	}}}
	synctest.Test(t, func(t *testing.T) {
		c := bss.New(bss.Config{URL: "http://user:canary-pw@gw.test/apis/bss", HTTP: hc})
		err := c.Patch(t.Context(), bss.Patch{Host: xname, Params: "a=b"})
		require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err))
		require.NotContains(t, err.Error(), "canary")
		require.Greater(t, dials, 1, "what was never sent is tried again")
	})
}
