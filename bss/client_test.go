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
	lifecycle.TB
	failures []string
}

func (rt *recordingTB) Errorf(format string, args ...any) {
	rt.failures = append(rt.failures, fmt.Sprintf(format, args...))
}

func (rt *recordingTB) Fatalf(format string, args ...any) {
	rt.Errorf(format, args...)
	runtime.Goexit()
}

// runSuite returns the failures of the conformance suite.
func runSuite(t *testing.T, open func() bss.API) (failures string) {
	synctest.Test(t, func(t *testing.T) {
		f := &recordingTB{TB: t}
		var wg sync.WaitGroup
		wg.Go(func() { bsstest.Run(f, func() bsstest.Harness { return bsstest.Harness{API: open()} }) })
		wg.Wait()
		failures = strings.Join(f.failures, "\n")
	})
	return failures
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
	failures := runSuite(t, func() bss.API { return clearingService{newFakeService()} })

	require.Contains(t, failures, "patch does not clear: ")
}

// cloudInitDroppingService drops cloud-init data on PUT, as some versions of OpenCHAMI/bss do.
type cloudInitDroppingService struct{ *fakeService }

func (s cloudInitDroppingService) Put(ctx context.Context, e bss.Entry) error {
	e.CloudInit = bss.CloudInit{}
	return s.fakeService.Put(ctx, e)
}

func TestConformanceFailsWithoutCloudInitData(t *testing.T) {
	failures := runSuite(t, func() bss.API { return cloudInitDroppingService{newFakeService()} })

	require.Contains(t, failures, "put creates Global and nodes: ")
	require.NotContains(t, failures, "put needs exactly one host: ")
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

// recordingTokenSource returns a stale token unless a fresh one is requested.
type recordingTokenSource struct {
	mu    sync.Mutex
	calls []bool // the argument fresh of each call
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

	respond := func(status int, kind, text string) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", kind)
			w.WriteHeader(status)
			_, _ = io.WriteString(w, text)
		}
	}
	const jsonType, problemType = "application/json; charset=UTF-8", "application/problem+json"
	tests := []struct {
		name    string
		handler http.Handler
		do      func(context.Context, bss.API) error
		kind    lifecycle.Kind
		phrase  string
	}{
		{name: "null", handler: respond(200, jsonType, "null\n"), do: get, kind: lifecycle.NotFound, phrase: "xname"},
		{name: "empty list", handler: respond(200, jsonType, "[]\n"), do: get, kind: lifecycle.NotFound},
		{
			name:    "entry of another host",
			handler: respond(200, jsonType, `[{"hosts":["x9000c0s0b0n0"],"params":"a"}]`),
			do:      get,
			kind:    lifecycle.NotFound,
		},
		{
			name:    "unknown host",
			handler: respond(404, problemType, `{"detail":"Cannot find boot parameters for requested Hosts"}`),
			do:      get,
			kind:    lifecycle.NotFound,
			phrase:  "Cannot find",
		},
		{
			name:    "hello",
			handler: respond(200, "text/plain", "Hello World!\n"),
			do:      get,
			kind:    lifecycle.Invalid,
			phrase:  "URL",
		},
		{
			name:    "hello to a patch",
			handler: respond(200, "text/plain", "Hello World!\n"),
			do:      patch,
			kind:    lifecycle.Invalid,
			phrase:  "URL",
		},
		{
			name:    "hello to a put",
			handler: respond(200, "text/plain", "Hello World!\n"),
			do:      put,
			kind:    lifecycle.Invalid,
			phrase:  "URL",
		},
		{
			name:    "hello to a history",
			handler: respond(200, "text/plain", "Hello World!\n"),
			do:      fetch,
			kind:    lifecycle.Invalid,
			phrase:  "URL",
		},
		{
			name:    "a login page",
			handler: respond(200, "text/html", "<html>"),
			do:      get,
			kind:    lifecycle.Invalid,
			phrase:  "URL",
		},
		{
			name:    "denied",
			handler: respond(403, "text/plain", "RBAC: access denied"),
			do:      get,
			kind:    lifecycle.Denied,
			phrase:  "RBAC",
		},
		{
			name:    "unauthenticated",
			handler: respond(401, "text/plain", "Jwt is expired"),
			do:      get,
			kind:    lifecycle.Unauthenticated,
			phrase:  "secret",
		},
		{
			name:    "bad request",
			handler: respond(400, problemType, `{"detail":"Bad Request: unexpected EOF"}`),
			do:      put,
			kind:    lifecycle.Invalid,
			phrase:  "unexpected EOF",
		},
		{
			name:    "exists",
			handler: respond(400, problemType, `{"detail":"Bad Request: Already exists: x"}`),
			do:      put,
			kind:    lifecycle.Conflict,
			phrase:  "Already exists",
		},
		{
			name:    "broken",
			handler: respond(500, problemType, `{"detail":"store"}`),
			do:      patch,
			kind:    lifecycle.Unavailable,
			phrase:  "store",
		},
		{
			name:    "a gateway",
			handler: respond(504, "text/plain", "upstream request timeout"),
			do:      patch,
			kind:    lifecycle.Unknown,
			phrase:  "took effect",
		},
		{
			name:    "absent",
			handler: respond(404, problemType, `{"detail":"Key /params/x does not exist"}`),
			do:      patch,
			kind:    lifecycle.NotFound,
		},
		{
			name:    "too large",
			handler: respond(200, jsonType, "["+strings.Repeat(" ", 9<<20)+"]"),
			do:      get,
			kind:    lifecycle.Invalid,
			phrase:  "size limit",
		},
	}
	for _, tt := range tests {
		runInSynctest(t, tt.name, func(t *testing.T) {
			err := tt.do(t.Context(), newClientForHandler(tt.handler))

			require.Equal(t, tt.kind, lifecycle.KindOf(err), "%v", err)
			require.ErrorContains(t, err, tt.phrase)
		})
	}
}

func TestClientValidatesBeforeSending(t *testing.T) {
	c := newClientForHandler(
		http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("a request was sent") }),
	)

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
	var requests []string
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		requests = append(requests, r.Method+" "+r.Header.Get("Authorization"))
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
	require.Equal(t, []string{"PATCH Bearer canary-stale", "PATCH Bearer canary-fresh"}, requests)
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
	require.Equal(t, 2, service.countPatches(), "Update reads the change back instead of sending it again")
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
		require.Greater(t, dials, 1, "a request that was never sent is retried")
	})
}
